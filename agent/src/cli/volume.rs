//! `skep volume`: lists, inspects, moves and removes volumes on all nodes. `docker volume` covers only one node.

mod moving;
mod words;

use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};

use super::Output;
use super::ask::{ask, escape, tell};
use super::show::{list, rows_of, text};
use super::stats::bytes;

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes of all nodes: their sizes, their services, and why they cannot be moved
    Ls(Output),
    /// Describe a volume as Docker does, on each node that has one of this name
    Inspect { volume: String },
    /// Remove a volume with its data
    Rm {
        volume: String,
        /// Name or id of the node; needed if several have a volume of this name
        #[arg(long)]
        node: Option<String>,
    },
    /// Move a volume and its tasks to another node, or move all volumes off a node. The tasks stop only for the last changes
    Move(moving::MoveOptions),
    /// List the moves that are under way, and the last ones
    Moves(Output),
    /// End a move. The data and its tasks stay where they were
    Cancel {
        #[arg(required_unless_present = "all")]
        volume: Option<String>,
        /// End all moves
        #[arg(long, conflicts_with = "volume")]
        all: bool,
    },
    /// Forget where a volume is, so that new services may use its name on any node. No data is removed
    Forget { volume: String },
}

/// # Errors
/// When the agent cannot be reached, or refuses.
pub async fn run(command: VolumeCommand) -> anyhow::Result<()> {
    match command {
        VolumeCommand::Ls(output) => {
            let volumes = ask("volumes").await?;
            output.output.print(volumes, table)?;
        }
        VolumeCommand::Inspect { volume } => {
            let found = ask(&format!("volumes/{}", escape(&volume))).await?;
            say!("{}", serde_json::to_string_pretty(&found)?);
        }
        VolumeCommand::Rm { volume, node } => {
            let at = node.map(|node| format!("?node={}", escape(&node)));
            let path = format!("volumes/{}{}", escape(&volume), at.unwrap_or_default());
            let removed = tell(Method::DELETE, &path, None).await?;
            say!("{volume} was removed from {}", text(&removed["node"]));
        }
        VolumeCommand::Move(options) => moving::start(options).await?,
        VolumeCommand::Moves(output) => output.output.print(moving::all().await?, words::moves)?,
        VolumeCommand::Cancel { volume, .. } => moving::cancel(volume.as_deref()).await?,
        VolumeCommand::Forget { volume } => {
            let path = format!("volumes/{}?forget=1", escape(volume.trim_end_matches('/')));
            let forgotten = tell(Method::DELETE, &path, None).await?;
            say!(
                "new services no longer look for {volume} on {}",
                text(&forgotten["node"])
            );
        }
    }
    Ok(())
}

fn table(mut answer: Value) -> String {
    for row in answer["volumes"].as_array_mut().into_iter().flatten() {
        let services: Vec<String> = list(&row["services"]).iter().map(text).collect();
        row["services"] = json!(if services.is_empty() {
            "-".to_string()
        } else {
            services.join(", ")
        });
        row["size"] = json!(row["bytes"].as_u64().map_or("-".to_string(), bytes));
        row["note"] = json!(match (row["moving_to"].as_str(), row["obstacle"].as_str()) {
            (Some(node), _) => format!("moving to {node}"),
            (None, Some(reason)) => format!("cannot move: {reason}"),
            (None, None) if row["is_kept_aside"] == true => "old data, kept aside by a move".to_string(),
            (None, None) => String::new(),
        });
    }
    let header = ["NODE", "VOLUME", "DRIVER", "SIZE", "USED BY", "NOTE"];
    let keys = ["node", "name", "driver", "size", "services", "note"];
    let shown = rows_of(&answer["volumes"], &header, &keys);
    let shown = shown.unwrap_or_else(|| "no node has a volume".to_string());
    let silent: Vec<String> = list(&answer["silent"]).iter().map(text).collect();
    match silent.as_slice() {
        [] => shown,
        silent => format!("{shown}\n\nno answer from {}", silent.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_uses_a_volume_and_who_is_silent() {
        let volume = json!({"node": "n1", "name": "data", "driver": "local", "created": "2026", "services": ["db", "web"]});
        let shown = table(json!({"volumes": [volume], "silent": ["n3"]}));
        assert!(
            shown.contains("db, web") && shown.ends_with("no answer from n3"),
            "{shown}"
        );
        assert_eq!(
            table(json!({"volumes": [], "silent": []})),
            "no node has a volume"
        );
    }
}
