//! `skep stack export`: prints a stack file for the services of a running stack.
//! `agent/migrate/src/core/export.rs` builds the file.

use anyhow::Context;
use clap::Subcommand;
use serde_json::Value;
use skep_client::get;
use skep_host::{say, say_error};
use skep_migrate::core::export::export;

#[derive(Debug, Subcommand)]
pub enum StackCommand {
    /// Print a stack file for the services of a stack. Secrets and configs are only named
    Export {
        /// The stack's name, as `docker stack ls` shows it
        stack: String,
    },
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request, or if there is no such stack.
pub async fn run(command: StackCommand) -> anyhow::Result<()> {
    let StackCommand::Export { stack } = command;
    let (services, networks): (Vec<Value>, Vec<Value>) = (get("/services").await?, get("/networks").await?);
    let exported = export(&stack, &services, &networks);
    let exported =
        exported.with_context(|| format!("there is no stack {stack}: `docker stack ls` lists the stacks"))?;
    exported.notes.iter().for_each(|note| say_error!("{note}"));
    say!("{}", exported.file);
    Ok(())
}
