//! `skep volume`: lists, inspects, moves, copies, saves, restores and removes volumes on all nodes.
//! `docker volume` covers only one node.

pub mod backups;
mod choose_data;
mod jobs;
mod move_format;
mod moves;
mod replication;
pub mod repository;
mod unpack;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use serde_json::Value;
use skep_client::escape;
use skep_client::output::Output;
use skep_client::prompt::confirm;
use skep_host::say;
use skep_model::api::volumes::{ReplicationInfo, VolumeInfo, VolumeList, VolumeRemoved};
use skep_model::{SECOND, VolumeJobKind};
use skep_volume::freezer;
use skep_volume::leases::watchdog;

pub use self::replication::ReplicationCommand;
use super::json;
use super::stats::format_bytes;
use super::suggestions::Kind;
use super::tables::{join_or, render_table, text_or};

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes of all nodes: their sizes, their services, the age of their standby copies and
    /// backups, and why they have none or cannot be moved
    Ls(Output),
    /// Describe a volume as Docker does, on each node that has one of this name
    Inspect {
        volume: String,
        /// The output is always JSON
        #[arg(long, value_parser = ["json"], default_value = "json")]
        format: String,
    },
    /// Remove a volume with its data. Its backups stay, and are not restored automatically
    Rm {
        volume: String,
        /// Name or id of the node; needed if several have a volume of this name, or if a node is unreachable
        #[arg(long)]
        node: Option<String>,
    },
    /// Move a volume and its tasks to another node, or move all volumes off a node. The tasks stop only while
    /// the last changes are copied
    Move(moves::MoveOptions),
    /// Start the tasks of a node that is down on the standby nodes of their volumes. The newest writes are
    /// lost
    Failover(replication::FailoverOptions),
    /// Replace a volume's data with a backup or a recovery point, and restart its tasks. The current data is
    /// kept under a new name
    Restore {
        #[command(flatten)]
        which: backups::VolumeSelector,
        #[command(flatten)]
        choice: backups::BackupSelector,
        /// Restore only this volume, and not the other volumes of its tasks
        #[arg(long)]
        only: bool,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Choose the data for a volume whose tasks wait: that of a node, the standby copy, a backup, or none
    Choose(choose_data::ChooseOptions),
    /// Forget where a volume is and which backups it has, so that services get a new volume of that name. No
    /// data is removed
    Forget {
        /// The volume's name
        volume: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Back up volumes to S3 or to a directory
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Replicate each volume to a standby node
    Replication {
        #[command(subcommand)]
        command: ReplicationCommand,
    },
    /// List and cancel moves, backups, restores and tests
    Job {
        #[command(subcommand)]
        command: JobCommand,
    },
    /// Renew the leases of volumes, and freeze tasks whose lease has expired; started by the agent
    #[command(hide = true)]
    Watchdog { state_dir: PathBuf, run_dir: PathBuf },
    /// Freeze containers for a backup or a copy; started by the agent
    #[command(hide = true)]
    Freeze {
        milliseconds: u64,
        freezer_files: Vec<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up the volumes of all services to a repository on a schedule, or change the settings
    On(repository::RepositoryOptions),
    /// Stop backups, and forget the repository's keys. The backups stay where they are
    Off,
    /// Show where backups go, and their schedule
    Status(Output),
    /// Back up a volume now, together with the other volumes of its tasks
    Create(backups::VolumeSelector),
    /// List the backups in the repository
    Ls {
        volume: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Check a backup: start the service's image on a copy of it, without a network. The service is not
    /// touched
    Test {
        #[command(flatten)]
        which: backups::VolumeSelector,
        #[command(flatten)]
        choice: backups::BackupSelector,
    },
    /// Remove old backups now. Skep also does that once a day
    Prune,
    /// Manage the password that opens the backups without the swarm
    Password {
        #[command(subcommand)]
        command: repository::PasswordCommand,
    },
}

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// List the current and the recent moves, backups, restores and tests
    Ls(Output),
    /// Cancel a move, a backup, a restore or a test. The data and its tasks stay where they were
    Cancel {
        #[arg(required_unless_present = "all")]
        volume: Option<String>,
        /// Cancel all moves and jobs
        #[arg(long, conflicts_with = "volume")]
        all: bool,
    },
}

impl VolumeCommand {
    /// The volume that the command names.
    fn volume(&self) -> Option<&str> {
        match self {
            Self::Inspect { volume, .. } | Self::Rm { volume, .. } | Self::Forget { volume, .. } => {
                Some(volume)
            }
            Self::Move(options) => options.volume.as_deref(),
            Self::Failover(options) => options.volume.as_deref(),
            Self::Choose(options) => Some(&options.volume),
            Self::Restore { which, .. }
            | Self::Backup {
                command: BackupCommand::Create(which) | BackupCommand::Test { which, .. },
            } => Some(which.volume()),
            _ => None,
        }
    }
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: VolumeCommand) -> anyhow::Result<()> {
    // The suggestions are for names, not for directories.
    let volume = command
        .volume()
        .filter(|name| !name.starts_with('/'))
        .map(String::from);
    let result = execute(command).await;
    match volume {
        Some(volume) => Kind::Volume.suggest(&volume, result).await,
        None => result,
    }
}

async fn execute(command: VolumeCommand) -> anyhow::Result<()> {
    match command {
        VolumeCommand::Ls(output) => {
            let volumes: VolumeList = skep_client::get_from_nodes("/skep/volumes").await?;
            output
                .format
                .print(json::Volumes::from(&volumes), || table(volumes))?;
        }
        VolumeCommand::Inspect { volume, .. } => {
            let found: Value =
                skep_client::get_from_nodes(&format!("/skep/volumes/{}", escape(&volume))).await?;
            say!("{}", serde_json::to_string_pretty(&found)?);
        }
        VolumeCommand::Rm { volume, node } => {
            let at = node.map(|node| format!("?node={}", escape(&node)));
            let path = format!("/skep/volumes/{}{}", escape(&volume), at.unwrap_or_default());
            let VolumeRemoved { node } = skep_client::delete_on_nodes(&path).await?;
            say!("{volume} was removed from {node}");
        }
        VolumeCommand::Move(options) => moves::start(options).await?,
        VolumeCommand::Job { command } => job(command).await?,
        VolumeCommand::Choose(options) => choose_data::run(options).await?,
        VolumeCommand::Replication { command } => replication::run(command).await?,
        VolumeCommand::Failover(options) => replication::fail_over(options).await?,
        VolumeCommand::Watchdog { state_dir, run_dir } => watchdog::run(&state_dir, &run_dir).await?,
        VolumeCommand::Backup { command } => backup(command).await?,
        VolumeCommand::Restore {
            which,
            choice,
            only,
            yes,
        } => backups::restore(which, choice, only, yes).await?,
        VolumeCommand::Freeze {
            milliseconds,
            freezer_files,
        } => freezer::guard(Duration::from_millis(milliseconds), &freezer_files).await?,
        VolumeCommand::Forget { volume, yes } => {
            say!(
                "Services that mount {volume} may then start empty on another node. Its backups will not be restored."
            );
            confirm(yes, "Forget the volume?")?;
            let path = format!("/skep/volumes/{}?forget=1", escape(volume.trim_end_matches('/')));
            let VolumeRemoved { node } = skep_client::delete(&path).await?;
            say!("new services no longer expect {volume} on {node}");
        }
    }
    Ok(())
}

async fn backup(command: BackupCommand) -> anyhow::Result<()> {
    match command {
        BackupCommand::On(options) => repository::on(options).await,
        BackupCommand::Off => repository::off().await,
        BackupCommand::Status(output) => repository::show(output.format).await,
        BackupCommand::Create(which) => backups::save(which).await,
        BackupCommand::Ls { volume, output } => {
            let backups = backups::fetch_all(volume.as_deref()).await?;
            let document: Vec<json::Backup> = json::list(&backups);
            output.format.print(document, || backups::format_backups(backups))
        }
        BackupCommand::Test { which, choice } => backups::test(which, choice).await,
        BackupCommand::Prune => {
            jobs::run(VolumeJobKind::Prune, None, jobs::DataSource::default(), false).await
        }
        BackupCommand::Password { command } => repository::password(command).await,
    }
}

async fn job(command: JobCommand) -> anyhow::Result<()> {
    match command {
        JobCommand::Ls(output) => {
            let (moves, jobs) = (moves::fetch_all().await?, jobs::fetch_all().await?);
            let document = json::VolumeJobs {
                moves: json::list(&moves),
                jobs: json::list(&jobs),
            };
            output.format.print(document, || {
                let tables = [move_format::moves(moves), jobs::format_jobs(jobs)];
                let tables = Vec::from_iter(tables.into_iter().flatten());
                text_or(
                    Some(&tables.join("\n\n")),
                    "no volume has been moved, saved or restored",
                )
            })
        }
        JobCommand::Cancel { volume, .. } => {
            let volume = volume.as_deref().map(|volume| volume.trim_end_matches('/'));
            // Cancel the moves first, so that they are cancelled even if cancelling a job fails.
            let has_moves = moves::cancel(volume).await?;
            let has_jobs = jobs::cancel(volume).await?;
            anyhow::ensure!(
                has_moves || has_jobs,
                "no such move or job is under way: see 'skep volume job ls'"
            );
            Ok(())
        }
    }
}

fn notes(row: &VolumeInfo) -> Vec<String> {
    let moving = match (&row.moving_to, &row.failed_precondition) {
        (Some(node), _) => Some(format!("moving to {node}")),
        (None, reason) => reason.as_ref().map(|reason| format!("cannot move: {reason}")),
    };
    let saving = match (&row.no_backup_reason, &row.backup_error) {
        _ if row.is_retained => Some("data that a move, a fail-over or a restore has retained".to_string()),
        (Some(reason), _) => Some(format!("no backups: {reason}")),
        (None, error) => error
            .as_ref()
            .map(|error| format!("the last backup failed: {error}")),
    };
    let copying = row.replication.as_ref().and_then(replication_note);
    moving.into_iter().chain(copying).chain(saving).collect()
}

fn replication_note(info: &ReplicationInfo) -> Option<String> {
    match info {
        ReplicationInfo::NoStandby { problem } => Some(format!("no standby: {problem}")),
        ReplicationInfo::Standby {
            at,
            interval,
            actual_interval,
            problem,
            ..
        } => match problem {
            Some(problem) if at.is_none() => Some(format!("no standby: {problem}")),
            Some(problem) => Some(problem.clone()),
            None => replication::lag_note(*interval, *actual_interval),
        },
    }
}

fn table(response: VolumeList) -> String {
    let age = |at: i64| format!("{} ago", backups::since(at.saturating_mul(SECOND)));
    let rows = response.volumes.iter().map(|row| {
        let copied = match &row.replication {
            Some(ReplicationInfo::Standby {
                node, at: Some(at), ..
            }) => format!("{} on {node}", age(*at)),
            _ => "-".to_string(),
        };
        [
            row.node.clone(),
            row.name.clone(),
            row.driver.clone().unwrap_or_default(),
            row.bytes.map_or("-".to_string(), format_bytes),
            join_or(&row.services, "-"),
            copied,
            row.backup_at.map_or("-".to_string(), age),
            notes(row).join("; "),
        ]
    });
    let header = [
        "NODE", "VOLUME", "DRIVER", "SIZE", "USED BY", "STANDBY", "BACKUP", "NOTE",
    ];
    let rendered = render_table(&header, rows).unwrap_or_else(|| "no node has a volume".to_string());
    match response.unreachable.as_slice() {
        [] => rendered,
        unreachable => format!("{rendered}\n\nno response from {}", unreachable.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::commands::from_json;

    use super::*;

    #[test]
    fn table_shows_services_and_unreachable_nodes() {
        let volume = json!({"node": "n1", "name": "data", "driver": "local", "created": "2026", "services": ["db", "web"]});
        let shown = table(from_json(json!({"volumes": [volume], "unreachable": ["n3"]})));
        assert!(
            shown.contains("db, web") && shown.ends_with("no response from n3"),
            "{shown}"
        );
        assert_eq!(
            table(from_json(json!({"volumes": [], "unreachable": []}))),
            "no node has a volume"
        );
    }
}
