//! `skep stats`: shows CPU, memory and traffic of the tasks on all nodes, as `docker stats` does for one node. Sets the refresh
//! interval. `swarm/src/model/measure.rs` defines the figures.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};
use skep_client::ask;
use skep_client::json::{list, text};
use skep_client::output::Format;
use skep_host::say;
use skep_model::{Measure, TaskMeasure};

use super::show::rows_of;

const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Print the figures once, and end
    #[arg(long)]
    no_stream: bool,
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

/// By node id.
type Measures = BTreeMap<String, Measure>;

/// Goes on until it is interrupted, if a person looks.
///
/// # Errors
/// When the agent cannot be reached, or this node is no manager.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let is_once = options.no_stream || options.output == Format::Json || !std::io::stdout().is_terminal();
    let mut before = measures().await?;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = measures().await?;
        let rows = rows(&ask("containers").await?, &before, &now);
        match options.output {
            Format::Json => say!("{}", serde_json::to_string_pretty(&rows)?),
            Format::Table if is_once => say!("{}", table(&rows)),
            Format::Table => skep_host::say::screen(&table(&rows)),
        }
        if is_once {
            return Ok(());
        }
        before = now;
    }
}

async fn measures() -> anyhow::Result<Measures> {
    let answer = ask("measures").await?;
    serde_json::from_value(answer).context("read the agent's answer")
}

fn rows(containers: &Value, before: &Measures, now: &Measures) -> Vec<Value> {
    let rows = list(containers).iter().filter_map(|container| {
        let name = text(&container["name"]);
        let (place, task_id) = name.rsplit_once('.')?;
        let (node_id, measure) = now.iter().find(|(_, node)| node.tasks.contains_key(task_id))?;
        let task = measure.tasks.get(task_id)?;
        let earlier = before.get(node_id);
        let cpu = earlier.and_then(|earlier| {
            let seconds = measure.at.checked_sub(earlier.at).filter(|passed| *passed > 0)?;
            let busy = task.cpu?.checked_sub(earlier.tasks.get(task_id)?.cpu?)?;
            Some(busy as f64 / seconds as f64)
        });
        Some(row(place, &text(&container["node"]), cpu, task))
    });
    rows.collect()
}

/// `cpu`: processors in use.
fn row(name: &str, node: &str, cpu: Option<f64>, task: &TaskMeasure) -> Value {
    json!({
        "name": name,
        "node": node,
        "cpu": cpu,
        "memory": task.memory,
        "memory_limit": task.memory_limit,
        "received": task.received,
        "sent": task.sent,
        "read": task.read,
        "written": task.written,
    })
}

fn table(rows: &[Value]) -> String {
    let shown = rows.iter().map(|row| {
        let size = |key: &str| row[key].as_u64().map_or("-".to_string(), bytes);
        let limit = row["memory_limit"]
            .as_u64()
            .map(|limit| format!(" / {}", bytes(limit)));
        json!({
            "name": row["name"],
            "node": row["node"],
            "cpu": row["cpu"].as_f64().map_or("-".to_string(), |cpu| format!("{:.1} %", 100.0 * cpu)),
            "memory": size("memory") + &limit.unwrap_or_default(),
            "net": format!("{} / {}", size("received"), size("sent")),
            "block": format!("{} / {}", size("read"), size("written")),
        })
    });
    let header = [
        "NAME",
        "NODE",
        "CPU",
        "MEMORY",
        "RECEIVED / SENT",
        "READ / WRITTEN",
    ];
    let keys = ["name", "node", "cpu", "memory", "net", "block"];
    let shown = rows_of(&Value::from(shown.collect::<Vec<_>>()), &header, &keys);
    shown.unwrap_or_else(|| "no task runs".to_string())
}

pub(super) fn bytes(count: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let mut size = count as f64;
    let mut unit = "B";
    for larger in units {
        if size < 1024.0 {
            break;
        }
        (size, unit) = (size / 1024.0, larger);
    }
    match unit {
        "B" => format!("{count} B"),
        _ => format!("{size:.1} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measures(at: i64, cpu: u64) -> Measures {
        let task = TaskMeasure {
            cpu: Some(cpu),
            memory: Some(3 << 20),
            ..TaskMeasure::default()
        };
        let measure = Measure {
            at,
            tasks: BTreeMap::from([("id".to_string(), task)]),
            ..Measure::default()
        };
        BTreeMap::from([("node".to_string(), measure)])
    }

    #[test]
    fn cpu_is_what_was_used_since_the_last_look() {
        let containers = json!([{"name": "web.1.id", "node": "n1"}, {"name": "web.2.other", "node": "n2"}]);
        let rows = rows(&containers, &measures(0, 100), &measures(1000, 350));
        assert_eq!(rows.len(), 1);
        let shown = table(&rows);
        assert!(
            shown.contains("25.0 %") && shown.contains("3.0 MiB") && shown.contains("web.1 "),
            "{shown}"
        );
    }

    #[test]
    fn sizes_are_short() {
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(5 << 40), "5.0 TiB");
    }
}
