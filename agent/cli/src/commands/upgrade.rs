//! `skep upgrade status` and `finish`. They print the swarm's feature level and the nodes that need a newer
//! Skep. `control/manager/src/leader/upgrade.rs` raises the level automatically.

use clap::Subcommand;
use skep_host::say;
use skep_model::api::upgrade::UpgradeStatus;

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the swarm's feature level, and the newest level that each node knows
    Status,
    /// Raise the swarm to the newest feature level, once every node has the new version. After that, no node
    /// can go back to the old one
    Finish,
}

/// # Errors
/// The agent is unreachable, this node is not a manager, or a node does not support the new level.
pub async fn run(command: UpgradeCommand) -> anyhow::Result<()> {
    let response = match command {
        UpgradeCommand::Status => skep_client::get("/skep/upgrade").await?,
        UpgradeCommand::Finish => skep_client::post_empty("/skep/upgrade/finish").await?,
    };
    say!("{}", format_status(&response));
    Ok(())
}

fn format_status(status: &UpgradeStatus) -> String {
    let UpgradeStatus {
        level,
        common,
        due,
        nodes,
    } = status;
    let current = format!("the swarm is at feature level {level}");
    if common > level {
        let due = due.as_deref().unwrap_or("a week from now");
        return format!(
            "{current}; every node knows level {common}: 'skep upgrade finish' switches to it now, otherwise the swarm switches at {due}"
        );
    }
    if nodes.iter().all(|node| node.knows <= *level) {
        return format!("{current}, the newest that its nodes know");
    }
    let behind = nodes.iter().filter(|node| node.knows <= *level);
    let names: Vec<&str> = behind.map(|node| node.node.as_str()).collect();
    format!(
        "{current}; a later level needs a newer version of Skep on: {}",
        names.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn status_lists_nodes_blocking_upgrade() {
        let response = |common: u32, second: u32| {
            from_json(
                json!({"level": 1, "common": common, "due": "2026-12-29T00:00:00Z", "nodes": [
                    {"node": "n1", "knows": 2}, {"node": "n2", "knows": second},
                ]}),
            )
        };
        assert!(format_status(&response(1, 1)).ends_with("on: n2"));
        assert!(format_status(&response(2, 2)).contains("every node knows level 2"));
        let same = json!({"level": 1, "common": 1, "nodes": [{"node": "n1", "knows": 1}]});
        assert!(format_status(&from_json(same)).ends_with("the newest that its nodes know"));
    }
}
