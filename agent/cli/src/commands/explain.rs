//! `skep explain`: prints, node by node, why a task is pending or has failed, with advice.
//! `control/orchestrator/src/explain.rs` has the texts.

use skep_client::escape;
use skep_client::output::Output;
use skep_orchestrator::explain::Explanation;

use super::json;
use super::service_lookup::Services;

const MAX_NODES_SHOWN: usize = 10;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// A stack, a service, or a task such as web.3
    #[arg(value_name = "STACK|SERVICE|TASK")]
    reference: String,
    #[command(flatten)]
    output: Output,
}

/// # Errors
/// Fails if the agent is unreachable, or if there is no such stack, service or task.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let reference = &options.reference;
    let services = Services::fetch().await?;
    let mut references = services.in_stack(reference);
    if references.is_empty() {
        references.insert(reference.clone());
    }
    let mut findings = Vec::new();
    for reference in &references {
        let found =
            skep_client::get::<Vec<Explanation>>(&format!("/skep/explain/{}", escape(reference))).await;
        findings.extend(found.map_err(|error| services.suggest(reference, error))?);
    }
    let document: Vec<json::Explanation> = json::list(&findings);
    options
        .output
        .format
        .print(document, || format_explanations(&findings))
}

fn format_explanations(findings: &[Explanation]) -> String {
    let mut lines = Vec::new();
    for finding in findings {
        lines.push(finding.text.clone());
        lines.extend(finding.advice.lines("    "));
        let nodes = &finding.nodes;
        // Show fixes only for the nodes with the fewest problems. Those nodes are listed first.
        let fewest = nodes.first().map_or(0, |node| node.reasons.len());
        for node in nodes.iter().take(MAX_NODES_SHOWN) {
            let reasons = &node.reasons;
            for reason in reasons {
                lines.push(format!("    {}: {}", node.node, reason.text));
                lines.extend(fix_line(&reason.remedy, "        ").filter(|_| reasons.len() == fewest));
            }
        }
        if let Some(more @ 1..) = nodes.len().checked_sub(MAX_NODES_SHOWN) {
            lines.push(format!("    and {more} more nodes: --format json shows them"));
        }
    }
    lines.join("\n")
}

fn fix_line(remedy: &str, indent: &str) -> Option<String> {
    (!remedy.is_empty()).then(|| format!("{indent}fix: {remedy}"))
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn reasons_are_grouped_by_node() {
        let reason = json!({"text": "it is drained", "remedy": "docker node update"});
        let response =
            json!([{"text": "web.1 waits:", "advice": {}, "nodes": [{"node": "n1", "reasons": [reason]}]}]);
        assert_eq!(
            format_explanations(&from_json::<Vec<_>>(response.clone())),
            "web.1 waits:\n    n1: it is drained\n        fix: docker node update"
        );
        let node = response[0]["nodes"][0].clone();
        let many = format_explanations(&from_json::<Vec<_>>(
            json!([{"text": "web.1 waits:", "advice": {}, "nodes": vec![node; 12]}]),
        ));
        assert!(
            many.ends_with("and 2 more nodes: --format json shows them"),
            "{many}"
        );
    }
}
