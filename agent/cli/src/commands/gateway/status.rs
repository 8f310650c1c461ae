//! `skep gateway status`: whether the gateway is on, its ports, its tasks, and the state of its routes.

use std::collections::BTreeSet;

use skep_client::docker_api::Task;
use skep_client::json_accessors::list;
use skep_client::output::Output;
use skep_model::TaskState;
use skep_routing::label_problem::Severity;
use skep_routing::table::Table;

use super::routes::fetch_config;
use super::service::{fetch_all_tasks, find_service};
use crate::commands::json::GatewayStatus as Status;
use crate::commands::tables::render_table;

/// Prints the gateway's status.
pub async fn show(output: &Output) -> anyhow::Result<()> {
    let Some(service) = find_service().await? else {
        return print(output, Status::default());
    };
    let tasks = fetch_all_tasks().await?;
    let report = Table::new(&fetch_config().await?.feed, None).report();
    let ports = list(&service["Spec"]["EndpointSpec"]["Ports"]).iter();
    let status = Status {
        on: true,
        ports: ports.filter_map(|port| port["PublishedPort"].as_u64()).collect(),
        routers_served: report.routers.iter().filter(|router| router.is_served()).count(),
        label_errors: report
            .problems
            .iter()
            .filter(|problem| problem.severity == Severity::Error)
            .count(),
        ..summarize(&tasks)
    };
    print(output, status)
}

fn print(output: &Output, status: Status) -> anyhow::Result<()> {
    output.format.print(&status, || format_status(&status))
}

/// Fills in the fields about tasks. Each node counts once, also while its task waits for a restart.
fn summarize(tasks: &[Task]) -> Status {
    let current = || {
        tasks
            .iter()
            .filter(|task| task.desired_state <= TaskState::Running)
    };
    let desired = BTreeSet::from_iter(current().map(|task| &task.node_id));
    let running = current().filter(|task| task.status.state == TaskState::Running);
    let running = BTreeSet::from_iter(running.map(|task| &task.node_id));
    let errors = desired.difference(&running).filter_map(|node_id| {
        let failed = tasks
            .iter()
            .filter(|task| task.node_id == **node_id && !task.status.err.is_empty());
        Some(failed.max_by_key(|task| task.version.index)?.status.err.clone())
    });
    Status {
        tasks_running: running.len(),
        tasks_desired: desired.len(),
        task_errors: errors.collect(),
        ..Status::default()
    }
}

fn format_status(status: &Status) -> String {
    if !status.on {
        return "the gateway is off: 'skep gateway on' starts it".to_string();
    }
    let ports: Vec<String> = status.ports.iter().map(u64::to_string).collect();
    let mut tasks = format!("{} of {} running", status.tasks_running, status.tasks_desired);
    tasks.extend(status.task_errors.iter().map(|error| format!("; {error}")));
    let mut routers = format!("{} served", status.routers_served);
    if status.label_errors > 0 {
        routers.push_str("; some labels have errors: see 'skep gateway ls'");
    }
    let rows = [
        ["gateway", "on"],
        ["ports", &ports.join(", ")],
        ["tasks", &tasks],
        ["routers", &routers],
    ];
    render_table(&[], rows).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::from_json;

    #[test]
    fn a_gateway_that_waits_for_its_restart_counts_and_shows_its_last_error() {
        let tasks = [
            ("a", 1, "shutdown", "failed", "repaired since"),
            ("a", 2, "running", "running", ""),
            ("b", 4, "shutdown", "rejected", "not installed"),
            ("b", 3, "shutdown", "failed", "older"),
            ("b", 5, "ready", "assigned", ""),
            ("drained", 6, "shutdown", "failed", "irrelevant"),
        ];
        let tasks = tasks.map(|(node, index, desired, state, error)| {
            from_json::<Task>(json!({
                "NodeID": node, "Version": {"Index": index}, "DesiredState": desired,
                "Status": {"State": state, "Err": error},
            }))
        });
        let status = summarize(&tasks);
        assert_eq!((status.tasks_running, status.tasks_desired), (1, 2));
        assert_eq!(Vec::from_iter(status.task_errors), ["not installed"]);
    }
}
