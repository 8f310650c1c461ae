//! `skep flows --since`: reads the nodes' history, and formats it as a table.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use skep_common::time_format::format_time;
use skep_host::say_error;
use skep_model::{Flow, FlowEnd, FlowHistory, OUTSIDE_CLIENTS, SECOND, Timestamp};

use crate::commands::tables::table;

/// Returns the flows that are at most `age` old, and prints the warnings about missing flows. `stream` is the
/// path of the live flows.
pub async fn fetch(stream: &str, age: Duration) -> anyhow::Result<FlowHistory> {
    let path = format!("{stream}/history?since={}ns", age.as_nanos());
    let history: FlowHistory = skep_client::get_from_nodes(&path).await?;
    for warning in &history.warnings {
        say_error!("warning: {warning}");
    }
    Ok(history)
}

/// Names the service instead of the task, because a flow of the history stands for all tasks.
fn end_name(end: &FlowEnd) -> String {
    let names = [&end.service, &end.task, &end.name, &end.address];
    let name = match names
        .into_iter()
        .find(|name| !name.is_empty())
        .map(String::as_str)
    {
        Some(OUTSIDE_CLIENTS) => "outside",
        name => name.unwrap_or("?"),
    };
    match end.port {
        0 => name.to_string(),
        port if name.contains(':') => format!("[{name}]:{port}"),
        port => format!("{name}:{port}"),
    }
}

/// Formats the flows, newest first. Equal flows of different nodes share a row.
pub fn format(flows: &[Flow], verdict_text: impl Fn(&Flow) -> String) -> String {
    if flows.is_empty() {
        return "no such traffic was recorded".to_string();
    }
    let mut last_seen: BTreeMap<[String; 5], Timestamp> = BTreeMap::new();
    for flow in flows {
        let network = if flow.network.is_empty() {
            "-"
        } else {
            flow.network.as_str()
        };
        let row = [
            end_name(&flow.from),
            end_name(&flow.to),
            flow.protocol.clone(),
            network.to_string(),
            verdict_text(flow),
        ];
        let at = last_seen.entry(row).or_default();
        *at = flow.at.max(*at);
    }
    let mut rows = Vec::from_iter(last_seen);
    rows.sort_by_key(|(_, at)| Reverse(*at));
    let mut output = table(&["FROM", "TO", "PROTOCOL", "NETWORK", "LAST SEEN", "VERDICT"]);
    for ([from, to, protocol, network, verdict], at) in rows {
        output.add_row([from, to, protocol, network, format_time(at / SECOND), verdict]);
    }
    output.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_flows_of_two_nodes_are_one_row() {
        let flow = |node: &str, at| Flow {
            at,
            node: node.to_string(),
            from: FlowEnd {
                address: OUTSIDE_CLIENTS.to_string(),
                ..FlowEnd::default()
            },
            to: FlowEnd {
                service: "web".to_string(),
                port: 80,
                ..FlowEnd::default()
            },
            protocol: "tcp".to_string(),
            ..Flow::default()
        };
        let shown = format(&[flow("n1", 60 * SECOND), flow("n2", SECOND)], |_| {
            "forwarded".to_string()
        });
        let cells: Vec<&str> = shown.lines().skip(1).flat_map(str::split_whitespace).collect();
        assert_eq!(
            cells,
            [
                "outside",
                "web:80",
                "tcp",
                "-",
                "1970-01-01T00:01:00Z",
                "forwarded"
            ]
        );
    }
}
