//! `skep upgrade status` and `finish`. They print the swarm's level (the version of its rules) and the nodes that need a newer Skep.
//! `control/src/leader/upgrade.rs` raises the level automatically.

use clap::Subcommand;
use hyper::Method;
use serde_json::Value;
use skep_client::{ask, tell};
use skep_host::say;

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the swarm's feature level, and the newest level that each node knows
    Status,
    /// Raise the swarm to the newest feature level, once every node has the new version. After that, no node can go back to the old one
    Finish,
}

/// # Errors
/// When the agent cannot be reached, this node is no manager, or a node holds the level back.
pub async fn run(command: UpgradeCommand) -> anyhow::Result<()> {
    let answer = match command {
        UpgradeCommand::Status => ask("upgrade").await?,
        UpgradeCommand::Finish => tell(Method::POST, "upgrade/finish", None).await?,
    };
    say!("{}", shown(&answer));
    Ok(())
}

fn shown(answer: &Value) -> String {
    let (level, common) = (&answer["level"], &answer["common"]);
    let newest = |node: &&Value| node["knows"].as_u64() > level.as_u64();
    let nodes = answer["nodes"].as_array().map_or(&[][..], Vec::as_slice);
    let ahead = nodes.iter().filter(newest).count();
    let works = format!("the swarm is at feature level {level}");
    if common.as_u64() > level.as_u64() {
        let due = answer["due"].as_str().unwrap_or("a week from now");
        return format!(
            "{works}; every node knows level {common}: 'skep upgrade finish' takes it, else it is taken at {due}"
        );
    }
    if ahead == 0 {
        return format!("{works}, the newest that its nodes know");
    }
    let behind = nodes.iter().filter(|node| !newest(node));
    let names: Vec<&str> = behind.filter_map(|node| node["node"].as_str()).collect();
    format!(
        "{works}; a later level needs a newer version of Skep on: {}",
        names.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_holds_a_level_back_is_named() {
        let answer = |common: u32, second: u32| {
            json!({"level": 1, "common": common, "due": "2026-12-29T00:00:00Z", "nodes": [
                {"node": "n1", "knows": 2}, {"node": "n2", "knows": second},
            ]})
        };
        assert!(shown(&answer(1, 1)).ends_with("on: n2"));
        assert!(shown(&answer(2, 2)).contains("every node knows level 2"));
        let same = json!({"level": 1, "common": 1, "nodes": [{"node": "n1", "knows": 1}]});
        assert!(shown(&same).ends_with("the newest that its nodes know"));
    }
}
