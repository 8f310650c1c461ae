//! Reports how many tasks run after a migration, and why the other tasks do not run.
//! Also prints the join command for each host of the old swarm.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use serde_json::Value;
use skep_client::json_accessors::{list, text};
use skep_host::say;
use skep_orchestrator::unmigrated_nodes;

use super::agent_api::get;
use crate::core::swarmkit::{OldSwarm, OldTask};

/// The numbers of services, secrets, configs and running tasks in a swarm.
#[derive(serde::Serialize, serde::Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Counts {
    services: usize,
    secrets: usize,
    configs: usize,
    running: usize,
}

impl Counts {
    /// Counts the old swarm's objects, including those that are not migrated.
    pub fn from_swarm(old: &OldSwarm) -> Counts {
        let count = |kind: &str| {
            old.titles
                .values()
                .filter(|title| title.starts_with(kind))
                .count()
        };
        let runs = |task: &&OldTask| task.is_running() && task.standalone_container.is_none();
        Counts {
            services: count("service "),
            secrets: count("secret "),
            configs: count("config "),
            running: old.tasks.iter().filter(runs).count(),
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Services: {}. Secrets: {}. Configs: {}. Tasks that run: {}.",
            self.services, self.secrets, self.configs, self.running
        )
    }
}

pub async fn show() -> anyhow::Result<()> {
    say!("{}", Report::read().await?);
    Ok(())
}

/// Like [`show`], but first prints the old swarm's counts.
pub async fn show_after(before: &Counts) -> anyhow::Result<()> {
    say!("Before the move:  {before}");
    say!("Now:              {}", Report::read().await?);
    Ok(())
}

/// The state of Skep's swarm after a migration.
#[derive(serde::Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Report {
    counts: Counts,
    /// The tasks that do not run, each with the reason.
    not_running: BTreeSet<String>,
    awaited_hosts: Vec<AwaitedHost>,
}

/// A host of the old swarm that has not joined yet.
#[derive(serde::Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct AwaitedHost {
    name: String,
    role: String,
    node_id: String,
    last_address: String,
    join_command: String,
}

impl Report {
    pub async fn read() -> anyhow::Result<Report> {
        let services = get("/services").await?;
        let tasks = get("/tasks").await?;
        let runs = |task: &&Value| task["Status"]["State"] == "running";
        Ok(Report {
            counts: Counts {
                services: list(&services).len(),
                secrets: list(&get("/secrets").await?).len(),
                configs: list(&get("/configs").await?).len(),
                running: list(&tasks).iter().filter(runs).count(),
            },
            not_running: not_running(&services, &tasks),
            awaited_hosts: awaited_hosts(&get("/swarm").await?, &get("/nodes").await?),
        })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.counts)?;
        if !self.not_running.is_empty() {
            write!(f, "\n\nNot running (`skep explain SERVICE` shows details):")?;
            for line in &self.not_running {
                write!(f, "\n  {line}")?;
            }
        }
        if self.awaited_hosts.is_empty() {
            return Ok(());
        }
        writeln!(
            f,
            "\n\nThese hosts have not joined yet. Each gets its node id, labels and role back by its own line. Run \
             `skep migrate leave` and `skep docker-socket on` there first.\n"
        )?;
        for host in &self.awaited_hosts {
            writeln!(
                f,
                "  {} ({}, node {}, last address {}):\n    {}",
                host.name, host.role, host.node_id, host.last_address, host.join_command
            )?;
        }
        write!(
            f,
            "\nIf a host is lost for good, remove its node with `docker node rm`. Its tasks then start elsewhere, with empty volumes."
        )
    }
}

fn is_waiting(task: &Value) -> bool {
    let is_wanted = matches!(
        task["DesiredState"].as_str(),
        Some("ready" | "running" | "complete")
    );
    is_wanted && !matches!(task["Status"]["State"].as_str(), Some("running" | "complete"))
}

/// Returns a line for each task that should run but does not, and for each task that has failed and has no
/// successor. A task that waits for its restart has no error of its own, so its line shows the error of its
/// predecessor.
fn not_running(services: &Value, tasks: &Value) -> BTreeSet<String> {
    let mut slots: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for task in list(tasks) {
        if let Some(service) = list(services)
            .iter()
            .find(|service| service["ID"] == task["ServiceID"])
        {
            let slot = task.get("Slot").unwrap_or(&task["NodeID"]);
            let name = format!("{}.{}", text(&service["Spec"]["Name"]), text(slot));
            slots.entry(name).or_default().push(task);
        }
    }
    let line = |(name, mut tasks): (String, Vec<&Value>)| {
        tasks.sort_by_key(|task| Reverse(text(&task["CreatedAt"]).parse::<Timestamp>().ok()));
        let newest = tasks.first()?;
        let previous_error = tasks.get(1).and_then(|task| task["Status"].get("Err"));
        let state = text(&newest["Status"]["State"]);
        let reason = match (newest["Status"].get("Err"), previous_error) {
            (Some(error), _) => text(error),
            (None, Some(error)) => format!("{state}; its last task ended with: {}", text(error)),
            (None, None) => state.clone(),
        };
        (is_waiting(newest) || state == "failed" || state == "rejected").then(|| format!("{name}: {reason}"))
    };
    slots.into_iter().filter_map(line).collect()
}

fn awaited_hosts(swarm: &Value, nodes: &Value) -> Vec<AwaitedHost> {
    let leader = list(nodes)
        .iter()
        .find(|node| node["ManagerStatus"]["Leader"] == true);
    let address = leader.map_or("MANAGER".to_string(), |node| text(&node["ManagerStatus"]["Addr"]));
    let host = |node: &Value| {
        let role = node["AwaitedAs"].as_str()?;
        let token =
            unmigrated_nodes::join_token(&text(&swarm["JoinTokens"]["Manager"]), &text(&node["ID"]).into());
        Some(AwaitedHost {
            name: text(&node["Description"]["Hostname"]),
            role: role.to_string(),
            node_id: text(&node["ID"]),
            last_address: text(&node["Status"]["Addr"]),
            join_command: format!("docker swarm join --token {token} {address}"),
        })
    };
    let mut hosts: Vec<AwaitedHost> = list(nodes).iter().filter_map(host).collect();
    hosts.sort_by(|a, b| (&a.name, &a.node_id).cmp(&(&b.name, &b.node_id)));
    hosts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_reason_for_each_non_running_task() {
        let task = |slot: u64, second: u64, desired: &str, status: Value| {
            let created = format!("2026-01-01T00:00:0{second}Z");
            json!({"ServiceID": "s", "Slot": slot, "CreatedAt": created, "DesiredState": desired, "Status": status})
        };
        let failed = || json!({"State": "failed", "Err": "exit (3)"});
        let tasks = json!([
            task(1, 1, "shutdown", failed()),
            task(1, 2, "running", json!({"State": "running"})),
            task(2, 2, "ready", json!({"State": "ready"})),
            task(2, 1, "shutdown", failed()),
            task(3, 1, "shutdown", failed()),
            task(
                4,
                1,
                "running",
                json!({"State": "pending", "Err": "no suitable node"})
            ),
        ]);
        let lines = not_running(&json!([{"ID": "s", "Spec": {"Name": "web"}}]), &tasks);
        let expected = [
            "web.2: ready; its last task ended with: exit (3)",
            "web.3: exit (3)",
            "web.4: no suitable node",
        ];
        assert_eq!(Vec::from_iter(lines), expected);
    }
}
