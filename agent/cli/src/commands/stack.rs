//! `skep stack deploy`, `rollback` and `export`. `agent/compose` deploys a project, and
//! `agent/compose/src/core/export.rs` builds the exported file.

use anyhow::Context;
use clap::Subcommand;
use serde_json::Value;
use skep_client::get;
use skep_compose::export;
use skep_host::{say, say_error};

use super::suggestions::Kind;

#[derive(Debug, Subcommand)]
pub enum StackCommand {
    /// Build and deploy a Compose project, and wait until it runs
    Deploy(skep_compose::Options),
    /// Undo the last `skep stack deploy` of a stack. Restores no data
    Rollback(skep_compose::RollbackOptions),
    /// Print a stack file for the services of a stack. Secrets and configs are only named
    Export {
        /// The stack's name, as `docker stack ls` shows it
        stack: String,
    },
}

/// # Errors
/// Fails if the agent is unreachable or rejects a request, if a deployment or a rollback fails, or if the stack to export
/// does not exist.
pub async fn run(command: StackCommand) -> anyhow::Result<()> {
    match command {
        StackCommand::Deploy(options) => skep_compose::run(&options).await,
        StackCommand::Rollback(options) => skep_compose::roll_back(&options).await,
        StackCommand::Export { stack } => Kind::Stack.suggest(&stack, print_export(&stack).await).await,
    }
}

async fn print_export(stack: &str) -> anyhow::Result<()> {
    let (services, networks): (Vec<Value>, Vec<Value>) = (get("/services").await?, get("/networks").await?);
    let exported = export(stack, &services, &networks);
    let exported =
        exported.with_context(|| format!("there is no stack {stack}: `docker stack ls` lists the stacks"))?;
    exported.notes.iter().for_each(|note| say_error!("{note}"));
    say!("{}", exported.file);
    Ok(())
}
