//! `skep volume`: lists, inspects and removes volumes on all nodes. `docker volume` covers only one node.

use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};

use super::Output;
use super::ask::{ask, escape, tell};
use super::show::{list, rows_of, text};

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes of all nodes, and the services whose tasks use them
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
    }
    let header = ["NODE", "VOLUME", "DRIVER", "CREATED", "USED BY"];
    let keys = ["node", "name", "driver", "created", "services"];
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
