//! `skep upgrade status` and `finish`. They print the swarm's feature level and the nodes that need a newer
//! Skep. `control/manager/src/leader/upgrade.rs` raises the level automatically.

use clap::Subcommand;
use semver::Version;
use skep_client::output::{Format, Output};
use skep_model::api::upgrade::{NodeLevel, UpgradeStatus};

use super::json;

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the nodes that run an older version of Skep, and the swarm's feature level
    Status(Output),
    /// Raise the swarm to the newest feature level, once every node has the new version. After that, no node
    /// can go back to the old one
    Finish,
}

/// # Errors
/// The agent is unreachable, this node is not a manager, or a node does not support the new level.
pub async fn run(command: UpgradeCommand) -> anyhow::Result<()> {
    let (format, status) = match command {
        UpgradeCommand::Status(output) => (output.format, skep_client::get("/skep/upgrade").await?),
        UpgradeCommand::Finish => (
            Format::Table,
            skep_client::post_empty("/skep/upgrade/finish").await?,
        ),
    };
    format.print(json::Upgrade::from(&status), || format_status(&status))
}

fn format_status(status: &UpgradeStatus) -> String {
    format!("{}\n{}", format_versions(&status.nodes), format_level(status))
}

/// Lists the nodes whose version is older than the swarm's newest. Feature levels cannot tell: most releases
/// bring no new level.
fn format_versions(nodes: &[NodeLevel]) -> String {
    let version = |node: &NodeLevel| Version::parse(&node.version).ok();
    let Some(newest) = nodes.iter().filter_map(version).max() else {
        return "no node has reported its version yet".to_string();
    };
    let older: Vec<String> = nodes
        .iter()
        .filter_map(|node| match version(node) {
            Some(version) if version == newest => None,
            Some(version) => Some(format!("{} ({version})", node.node)),
            None => Some(format!("{} (unknown version)", node.node)),
        })
        .collect();
    if older.is_empty() {
        return format!("every node runs Skep {newest}");
    }
    format!("not yet upgraded to Skep {newest}: {}", older.join(", "))
}

fn format_level(status: &UpgradeStatus) -> String {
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
    if nodes.iter().all(|node| node.max_level <= *level) {
        return format!("{current}, the newest that its nodes know");
    }
    let behind = nodes.iter().filter(|node| node.max_level <= *level);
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
    fn status_lists_older_versions_at_the_same_level() {
        let first_line = |versions: [&str; 3]| {
            let nodes = ["n1", "n2", "n3"].into_iter().zip(versions);
            let nodes =
                nodes.map(|(node, version)| json!({"node": node, "version": version, "max_level": 1}));
            let status = from_json(json!({"level": 1, "common": 1, "nodes": Vec::from_iter(nodes)}));
            format_status(&status).lines().next().unwrap().to_string()
        };
        assert_eq!(first_line(["0.9.0"; 3]), "every node runs Skep 0.9.0");
        assert_eq!(
            first_line(["0.9.0", "0.10.0", "0.10.0-rc.1"]),
            "not yet upgraded to Skep 0.10.0: n1 (0.9.0), n3 (0.10.0-rc.1)"
        );
        assert_eq!(
            first_line(["0.9.0", "", "0.9.0"]),
            "not yet upgraded to Skep 0.9.0: n2 (unknown version)"
        );
        assert_eq!(first_line([""; 3]), "no node has reported its version yet");
    }

    #[test]
    fn status_lists_nodes_blocking_upgrade() {
        let response = |common: u32, second: u32| {
            from_json(
                json!({"level": 1, "common": common, "due": "2026-12-29T00:00:00Z", "nodes": [
                    {"node": "n1", "max_level": 2}, {"node": "n2", "max_level": second},
                ]}),
            )
        };
        assert!(format_status(&response(1, 1)).ends_with("on: n2"));
        assert!(format_status(&response(2, 2)).contains("every node knows level 2"));
        let same = json!({"level": 1, "common": 1, "nodes": [{"node": "n1", "max_level": 1}]});
        assert!(format_status(&from_json(same)).ends_with("the newest that its nodes know"));
    }
}
