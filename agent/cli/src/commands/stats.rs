//! `skep stats`: shows CPU, memory and traffic of the tasks on all nodes, as `docker stats` does for one
//! node. Sets the refresh interval. `control/model/src/resource_usage.rs` defines the metrics.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use bytesize::ByteSize;
use skep_client::output::Format;
use skep_model::NodeUsageStats;
use skep_model::api::containers::ContainerInfo;

use super::json::Usage;
use super::service_lookup::fetch_containers;
use super::tables::render_table;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Show only the tasks of these services or stacks
    #[arg(value_name = "SERVICE|STACK")]
    references: Vec<String>,
    /// Print the statistics once, and exit
    #[arg(long)]
    no_stream: bool,
    /// Print a table, or one JSON document
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The usage statistics of each node, by node id.
type NodeStats = BTreeMap<String, NodeUsageStats>;

/// Runs `skep stats`. On a terminal, refreshes the output until interrupted.
///
/// # Errors
/// Fails if the agent is unreachable, or if this node is not a manager.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let is_once = options.no_stream || options.format == Format::Json || !std::io::stdout().is_terminal();
    let mut before = skep_client::get("/skep/stats").await?;
    loop {
        tokio::time::sleep(REFRESH_INTERVAL).await;
        let current = skep_client::get("/skep/stats").await?;
        let containers = fetch_containers("/skep/containers", &options.references).await?;
        let rows = rows(&containers, &before, &current);
        if is_once {
            return options.format.print(&rows, || table(&rows));
        }
        skep_host::terminal::redraw(&table(&rows));
        before = current;
    }
}

fn rows(containers: &[ContainerInfo], before: &NodeStats, current: &NodeStats) -> Vec<Usage> {
    let rows = containers.iter().filter_map(|container| {
        let (name, task_id) = container.name.rsplit_once('.')?;
        let (node_id, usage) = current
            .iter()
            .find(|(_, node)| node.tasks.contains_key(task_id))?;
        let task = usage.tasks.get(task_id)?;
        let earlier = before.get(node_id);
        let cpu = earlier.and_then(|earlier| {
            let elapsed = usage.at.checked_sub(earlier.at).filter(|elapsed| *elapsed > 0)?;
            let busy = task.cpu?.checked_sub(earlier.tasks.get(task_id)?.cpu?)?;
            Some(busy as f64 / elapsed as f64)
        });
        Some(Usage {
            name: name.to_string(),
            node: container.node.clone().unwrap_or_default(),
            cpu,
            memory: task.memory,
            memory_limit: task.memory_limit,
            received: task.received,
            sent: task.sent,
            read: task.read,
            written: task.written,
        })
    });
    rows.collect()
}

fn table(rows: &[Usage]) -> String {
    let size = |count: Option<u64>| count.map_or("-".to_string(), format_bytes);
    let rows = rows.iter().map(|row| {
        let limit = row
            .memory_limit
            .map(|limit| format!(" / {}", format_bytes(limit)));
        [
            row.name.clone(),
            row.node.clone(),
            row.cpu
                .map_or("-".to_string(), |cpu| format!("{:.1} %", 100.0 * cpu)),
            size(row.memory) + &limit.unwrap_or_default(),
            format!("{} / {}", size(row.received), size(row.sent)),
            format!("{} / {}", size(row.read), size(row.written)),
        ]
    });
    let header = [
        "NAME",
        "NODE",
        "CPU",
        "MEMORY",
        "RECEIVED / SENT",
        "READ / WRITTEN",
    ];
    render_table(&header, rows).unwrap_or_else(|| "no task runs".to_string())
}

pub(super) fn format_bytes(count: u64) -> String {
    ByteSize(count).display().iec().to_string()
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;
    use skep_model::TaskUsageStats;

    use super::*;

    fn fetch_stats(at: i64, cpu: u64) -> NodeStats {
        let task = TaskUsageStats {
            cpu: Some(cpu),
            memory: Some(3 << 20),
            ..TaskUsageStats::default()
        };
        let measure = NodeUsageStats {
            at,
            tasks: BTreeMap::from([("id".to_string(), task)]),
            ..NodeUsageStats::default()
        };
        BTreeMap::from([("node".to_string(), measure)])
    }

    #[test]
    fn cpu_is_delta_since_last_sample() {
        let containers = json!([{"name": "web.1.id", "node": "n1"}, {"name": "web.2.other", "node": "n2"}]);
        let rows = rows(
            &from_json::<Vec<_>>(containers),
            &fetch_stats(0, 100),
            &fetch_stats(1000, 350),
        );
        assert_eq!(rows.len(), 1);
        let shown = table(&rows);
        assert!(
            shown.contains("25.0 %") && shown.contains("3.0 MiB") && shown.contains("web.1 "),
            "{shown}"
        );
    }

    #[test]
    fn sizes_are_short() {
        assert_eq!(format_bytes(1023), "1023 B");
        assert_eq!(format_bytes(1536), "1.5 KiB");
        assert_eq!(format_bytes(5 << 40), "5.0 TiB");
    }
}
