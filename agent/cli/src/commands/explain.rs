//! `skep explain`: prints, node by node, why a task is pending or has failed, with advice. `swarm/src/core/explain.rs` has the texts.

use serde_json::Value;
use skep_client::json::{list, text};
use skep_client::output::Output;
use skep_client::{ask, escape};

/// Nodes that are shown.
const NODES: usize = 10;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// A service, or a task such as web.3
    #[arg(value_name = "SERVICE|TASK")]
    reference: String,
    #[command(flatten)]
    output: Output,
}

/// # Errors
/// When the agent cannot be reached, or there is no such service or task.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let answer = ask(&format!("explain/{}", escape(&options.reference))).await?;
    options.output.output.print(&answer, page)
}

fn page(answer: &Value) -> String {
    let mut lines = Vec::new();
    for told in list(answer) {
        lines.push(text(&told["text"]));
        lines.extend(fix(told, "    "));
        let nodes = list(&told["nodes"]);
        // The first node lacks least. What has more wrong with it is not worth mending.
        let least = nodes.first().map_or(0, |node| list(&node["reasons"]).len());
        for node in nodes.iter().take(NODES) {
            let reasons = list(&node["reasons"]);
            for reason in reasons {
                lines.push(format!("    {}: {}", text(&node["node"]), text(&reason["text"])));
                lines.extend(fix(reason, "        ").filter(|_| reasons.len() == least));
            }
        }
        if let Some(more @ 1..) = nodes.len().checked_sub(NODES) {
            lines.push(format!("    and {more} more nodes: --output json shows them"));
        }
    }
    lines.join("\n")
}

fn fix(told: &Value, indent: &str) -> Option<String> {
    let remedy = text(&told["remedy"]);
    (!remedy.is_empty()).then(|| format!("{indent}fix: {remedy}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_reason_stands_under_its_node() {
        let reason = json!({"text": "it is drained", "remedy": "docker node update"});
        let answer =
            json!([{"text": "web.1 waits:", "remedy": "", "nodes": [{"node": "n1", "reasons": [reason]}]}]);
        assert_eq!(
            page(&answer),
            "web.1 waits:\n    n1: it is drained\n        fix: docker node update"
        );
        let node = answer[0]["nodes"][0].clone();
        let many = page(&json!([{"text": "web.1 waits:", "remedy": "", "nodes": vec![node; 12]}]));
        assert!(
            many.ends_with("and 2 more nodes: --output json shows them"),
            "{many}"
        );
    }
}
