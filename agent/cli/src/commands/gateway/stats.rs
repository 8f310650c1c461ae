//! `skep gateway stats`: shows what this node's gateway served in the last minute.
//! `agent/network/src/gateway/core/stats.rs` does the counting.

use bytesize::ByteSize;
use skep_client::output::Output;
use skep_model::api::Fallible;
use skep_model::api::gateway::RouterStats;

use crate::commands::json;
use crate::commands::tables::table;

pub async fn show(output: &Output) -> anyhow::Result<()> {
    let response: Fallible<Vec<RouterStats>> = skep_client::get("/skep/gateway/stats").await?;
    let rows = response.into_result()?;
    let document: Vec<json::RouterStats> = json::list(&rows);
    output.format.print(document, || format_stats(rows))
}

fn format_stats(rows: Vec<RouterStats>) -> String {
    if rows.is_empty() {
        return "the gateway of this node has had no request".to_string();
    }
    let mut output = table(&[
        "SERVICE",
        "ROUTER",
        "REQUESTS",
        "PER SECOND",
        "ERRORS",
        "UNANSWERED",
        "HALF WITHIN",
        "99% WITHIN",
        "RECEIVED",
        "SENT",
    ]);
    for row in rows {
        let name = |name: String| if name.is_empty() { "-".to_string() } else { name };
        output.add_row([
            name(row.service),
            name(row.router),
            row.requests.to_string(),
            format!("{:.1}", row.requests_per_second),
            format!("{:.1}%", row.errors * 100.0),
            format!("{:.1}%", row.unanswered * 100.0),
            format_duration(row.p50),
            format_duration(row.p99),
            format_size(row.received_bytes),
            format_size(row.sent_bytes),
        ]);
    }
    format!("{output}\n\nREQUESTS are all since the agent started, the other columns cover the last minute")
}

fn format_duration(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".to_string(),
        Some(seconds) if seconds < 1.0 => format!("{:.1} ms", seconds * 1000.0),
        Some(seconds) => format!("{seconds:.1} s"),
    }
}

fn format_size(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_have_units() {
        let row = json!({"service": "shop", "router": "web", "requests": 90, "requests_per_second": 1.5, "errors": 0.02, "unanswered": 0.5, "p50": 0.0015, "p99": 2.25, "sent_bytes": 1_234_567});
        let text = format_stats(from_json(json!([row, {"requests": 1}])));
        let words: Vec<Vec<&str>> = text
            .lines()
            .map(|line| {
                line.split("  ")
                    .map(str::trim)
                    .filter(|word| !word.is_empty())
                    .collect()
            })
            .collect();
        assert_eq!(
            words[1],
            [
                "shop", "web", "90", "1.5", "2.0%", "50.0%", "1.5 ms", "2.2 s", "0 B", "1.2 MB"
            ]
        );
        assert_eq!(words[2][..4], ["-", "-", "1", "0.0"]);
        assert!(format_stats(from_json(json!([]))).contains("no request"));
    }
}
