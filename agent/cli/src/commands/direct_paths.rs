//! `skep net direct`: lets packets go without VXLAN, and shows how they go between each pair of nodes.

use std::collections::BTreeMap;

use clap::Subcommand;
use skep_client::output::Output;
use skep_host::say;
use skep_model::api::EmptyResponse;
use skep_model::api::net::{DirectPaths, SetDirectPaths};

use super::json;
use super::tables::render_table;

const ENDPOINT: &str = "/skep/swarm/direct";
const NOT_TESTED: &str = "direct paths are off, and were not tested. --direct-paths tests them with foreign \
                          source addresses, which some providers treat as abuse";

#[derive(Debug, Subcommand)]
pub enum DirectCommand {
    /// Use direct paths wherever their test packets pass. The network then sees containers' addresses
    On,
    /// Use VXLAN between all nodes
    Off,
    /// Show how packets go between each pair of nodes, and why
    Status(Output),
}

/// # Errors
/// Fails if the agent is unreachable or rejects the request.
pub async fn run(command: DirectCommand) -> anyhow::Result<()> {
    let on = match command {
        DirectCommand::On => true,
        DirectCommand::Off => false,
        DirectCommand::Status(Output { format }) => {
            let status: DirectPaths = skep_client::get_from_nodes(ENDPOINT).await?;
            return format.print(json::DirectPaths::from(&status), || format_paths(&status));
        }
    };
    skep_client::post::<EmptyResponse>(ENDPOINT, &SetDirectPaths { on }).await?;
    say!("{}", format_switch(on));
    Ok(())
}

/// Tests the paths between all nodes, and formats the results. A failure is part of the text, because the
/// swarm works without direct paths. While they are off, the test runs only with `force`.
pub async fn test(force: bool) -> String {
    let path = format!("{ENDPOINT}/test?force={force}");
    match skep_client::post_to_nodes::<DirectPaths>(&path, &EmptyResponse {}).await {
        Ok(results) if !results.on && !force => NOT_TESTED.to_string(),
        Ok(results) => format_paths(&results),
        Err(error) => format!("direct paths were not tested: {error:#}"),
    }
}

fn format_switch(on: bool) -> &'static str {
    if on {
        "direct paths are on: a pair of nodes uses one while it has traffic and test packets pass"
    } else {
        "direct paths are off: all packets between nodes use VXLAN"
    }
}

/// A node's paths share a row if they differ only in their destination.
fn format_paths(status: &DirectPaths) -> String {
    let mut groups: BTreeMap<[&str; 4], Vec<&str>> = BTreeMap::new();
    for path in &status.paths {
        let form = if path.direct { "direct" } else { "VXLAN" };
        let key = [
            path.from.as_str(),
            path.traffic.as_str(),
            form,
            path.reason.as_str(),
        ];
        groups.entry(key).or_default().push(&path.to);
    }
    let rows = groups.into_iter().map(|([from, traffic, form, reason], to)| {
        [from, to.join(", ").as_str(), traffic, form, reason].map(String::from)
    });
    let mut parts = vec![format_switch(status.on).to_string()];
    parts.extend(render_table(&["FROM", "TO", "TRAFFIC", "PATH", "REASON"], rows));
    parts.extend(status.warnings.iter().cloned());
    parts.join("\n")
}

#[cfg(test)]
mod tests {
    use skep_model::api::net::PathInfo;

    use super::*;

    #[test]
    fn equal_paths_of_a_node_share_a_row() {
        let path = |to: &str, direct| PathInfo {
            from: "a".into(),
            to: to.into(),
            direct,
            ..PathInfo::default()
        };
        let text = format_paths(&DirectPaths {
            on: true,
            paths: vec![path("b", true), path("c", false), path("d", true)],
            warnings: vec!["node e: missing".into()],
        });
        let shared = text.lines().find(|line| line.contains("b, d"));
        assert!(shared.is_some_and(|line| line.contains("direct")), "{text}");
        assert_eq!(text.matches("VXLAN").count(), 1, "{text}");
        assert!(text.ends_with("node e: missing"), "{text}");
    }
}
