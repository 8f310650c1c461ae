//! Defines `skep secret update`, `revoke` and `version`, which manage the contents of secrets and configs.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use skep_client::escape;
use skep_client::output::Output;
use skep_host::say;
use skep_model::api::secrets::{ContentRequest, ContentResponse, ContentVersion};
use skep_orchestrator::duration_format::format_age;

use super::json;
use super::suggestions::Kind;
use super::tables::{join_or, render_table};

#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Replace the content, and start a rolling update of the services that use it
    Update {
        #[command(flatten)]
        target: Target,
        /// File with the new content, or - for standard input
        file: PathBuf,
        /// Also delete the old contents, so that no rollback restores them
        #[arg(long)]
        revoke: bool,
    },
    /// Delete the old contents, and update the services that still use one
    Revoke(Target),
    /// Inspect the current and the old contents
    Version {
        #[command(subcommand)]
        command: VersionCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum VersionCommand {
    /// List the current and the old contents, with the services that use them
    Ls {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Debug, Args)]
pub struct Target {
    /// Name or id of the secret
    name: String,
    /// NAME is a config, not a secret
    #[arg(long)]
    config: bool,
}

impl Target {
    fn path(&self) -> String {
        let collection = if self.config { "configs" } else { "secrets" };
        format!("/skep/{collection}/{}", escape(&self.name))
    }

    async fn suggest<T>(&self, result: anyhow::Result<T>) -> anyhow::Result<T> {
        let kind = if self.config { Kind::Config } else { Kind::Secret };
        kind.suggest(&self.name, result).await
    }
}

/// # Errors
/// Fails if the file cannot be read, or if the agent is unreachable or rejects the request.
pub async fn run(command: SecretCommand) -> anyhow::Result<()> {
    match command {
        SecretCommand::Update { target, file, revoke } => update(&target, read(&file)?, revoke).await,
        SecretCommand::Revoke(target) => update(&target, Vec::new(), true).await,
        SecretCommand::Version { command } => {
            let VersionCommand::Ls { target, output } = command;
            let versions: Vec<ContentVersion> =
                target.suggest(skep_client::get(&target.path()).await).await?;
            let document: Vec<json::ContentVersion> = json::list(&versions);
            output.format.print(document, || format_versions(&versions))
        }
    }
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let mut data = Vec::new();
    if file == Path::new("-") {
        std::io::stdin()
            .read_to_end(&mut data)
            .context("read standard input")?;
    } else {
        data = std::fs::read(file).with_context(|| format!("read {}", file.display()))?;
    }
    ensure!(!data.is_empty(), "the new content is empty");
    Ok(data)
}

async fn update(target: &Target, data: Vec<u8>, revoke: bool) -> anyhow::Result<()> {
    let request = ContentRequest {
        data: data.into(),
        dry_run: false,
        roll_out: true,
        revoke,
    };
    let response = skep_client::post::<ContentResponse>(&target.path(), &request).await;
    let response = target.suggest(response).await?;
    let name = &target.name;
    match response.changed {
        true => say!("{name} has the new content"),
        false => say!("the content of {name} is unchanged"),
    }
    if revoke {
        say!("its old contents are deleted");
    }
    for service in &response.services {
        say!("updating {service}: 'docker service ps {service}' shows the progress");
    }
    Ok(())
}

fn format_versions(versions: &[ContentVersion]) -> String {
    let rows = versions.iter().map(|version| {
        let content = match version.replaced_seconds_ago {
            Some(seconds) => format!("replaced {} ago", format_age(seconds)),
            None => "current".to_string(),
        };
        [
            content,
            join_or(&version.services, "-"),
            join_or(&version.rollbacks, "-"),
        ]
    });
    render_table(&["CONTENT", "SERVICES", "AFTER A ROLLBACK"], rows).unwrap_or_default()
}
