//! Checks what must hold once all faults have ended: the managers agree, everything runs, and nothing is left
//! over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use skep_tests::{Cluster, Node, client, http, swarm};

use crate::services::{API, FLOATING_IP, PORT, Services, WEB};

const LISTS: [&str; 5] = ["/nodes", "/services", "/tasks", "/configs", "/secrets"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// What a wave needs to know of a healthy cluster. Nodes are named by their numbers.
#[derive(Clone, Debug, Default)]
pub struct Healthy {
    pub leader: usize,
    /// The id of each node's container of the published service.
    pub web: BTreeMap<usize, String>,
}

/// Checks once. The error says what is not right yet.
pub fn check_once(cluster: &Cluster, managers: &[Node], promised: &Services) -> Result<Healthy> {
    let lists = lists(&managers[0])?;
    let [nodes, services, tasks, ..] = &lists;
    let leader = check_nodes(cluster, nodes)?;
    promised.check(&Vec::from_iter(
        services.iter().map(|service| text(&service["Spec"]["Name"])),
    ))?;
    let running = check_tasks(services, tasks, nodes.len())?;
    let mut web = BTreeMap::new();
    for node in &cluster.nodes {
        let id = &listed(nodes, node)?["ID"];
        let own = running.iter().copied().filter(|task| task["NodeID"] == *id);
        web.insert(node.number(), check_containers(node, own.clone(), tasks)?);
        check_leftovers(node, &own.collect::<Vec<_>>(), tasks)?;
        check_findings(node)?;
    }
    for manager in &managers[1..] {
        check_agreement(&lists, manager)?;
    }
    let healthy = Healthy { leader, web };
    check_network(cluster, &healthy)?;
    Ok(healthy)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn lists(manager: &Node) -> Result<[Vec<Value>; 5]> {
    let mut lists: [Vec<Value>; 5] = Default::default();
    for (list, path) in lists.iter_mut().zip(LISTS) {
        *list = serde_json::from_value(http::get(manager, path)?)?;
    }
    Ok(lists)
}

fn listed<'a>(nodes: &'a [Value], node: &Node) -> Result<&'a Value> {
    let found = nodes
        .iter()
        .find(|listed| listed["Description"]["Hostname"] == node.name());
    found.with_context(|| format!("{} is not in the swarm", node.name()))
}

/// Returns the number of the leader.
fn check_nodes(cluster: &Cluster, nodes: &[Value]) -> Result<usize> {
    let mut leaders = Vec::new();
    for node in &cluster.nodes {
        let listed = listed(nodes, node)?;
        let name = node.name();
        let status = &listed["Status"];
        let manager = &listed["ManagerStatus"];
        ensure!(
            status["State"] == "ready" && text(&status["Message"]).is_empty(),
            "{name} is {status}"
        );
        let is_reachable = listed["Spec"]["Role"] == "worker" || manager["Reachability"] == "reachable";
        ensure!(is_reachable, "the manager {name} is {manager}");
        leaders.extend((manager["Leader"] == true).then_some(node.number()));
    }
    ensure!(leaders.len() == 1, "the leaders are {leaders:?}");
    Ok(leaders[0])
}

/// Returns the tasks that run.
fn check_tasks<'a>(services: &[Value], tasks: &'a [Value], nodes: usize) -> Result<Vec<&'a Value>> {
    let mut running = Vec::new();
    for task in tasks {
        let wanted = text(&task["DesiredState"]);
        let status = &task["Status"];
        match (wanted, text(&status["State"])) {
            ("running", "running") => running.push(task),
            ("shutdown", "shutdown" | "failed" | "rejected" | "complete" | "orphaned") => {}
            // A task that was never given to its node stays in the history as it is, as in Swarm.
            ("shutdown", "pending") => {}
            _ => bail!(
                "the task {} on {} should be {wanted}, but is {status}",
                task["ID"],
                task["NodeID"]
            ),
        }
    }
    let mut left = running.len();
    for service in services {
        let spec = &service["Spec"];
        let update = &service["UpdateStatus"];
        let wanted = spec["Mode"]["Replicated"]["Replicas"]
            .as_u64()
            .map_or(nodes, |count| count as usize);
        let own = running.iter().filter(|task| task["ServiceID"] == service["ID"]);
        let versions: Vec<&Value> = own.map(|task| &task["Spec"]["ForceUpdate"]).collect();
        let name = &spec["Name"];
        let count = versions.len();
        ensure!(count == wanted, "{name} has {count} of {wanted} tasks");
        ensure!(
            update.is_null() || update["State"] == "completed",
            "the update of {name} is {update}"
        );
        let is_new = |version: &&Value| **version == spec["TaskTemplate"]["ForceUpdate"];
        ensure!(
            versions.iter().all(is_new),
            "{name} has tasks from before its update"
        );
        left -= count;
    }
    ensure!(left == 0, "{left} tasks of removed services run");
    let attachments = running
        .iter()
        .flat_map(|task| items(&task["NetworksAttachments"]));
    let mut addresses = BTreeSet::new();
    for address in attachments.flat_map(|attachment| items(&attachment["Addresses"])) {
        ensure!(
            addresses.insert(text(address)),
            "two tasks have the address {address}"
        );
    }
    Ok(running)
}

/// Queries the Engine directly. Exactly the `running` tasks must have a running container, and each other
/// container must belong to one of `tasks`. Returns the id of the published service's container.
fn check_containers<'a>(
    node: &Node,
    running: impl Iterator<Item = &'a Value>,
    tasks: &[Value],
) -> Result<String> {
    let name = node.name();
    let containers = http::request_at(
        &node.engine_host(),
        "GET",
        "/containers/json?all=1",
        None,
        REQUEST_TIMEOUT,
    )?
    .json()?;
    let mut missing: BTreeSet<&str> = running.map(|task| text(&task["ID"])).collect();
    let mut web = None;
    for container in items(&containers) {
        let labels = &container["Labels"];
        let state = &container["State"];
        let task = text(&labels["com.docker.swarm.task.id"]);
        let is_expected = match text(state) {
            "running" => missing.remove(task),
            _ => tasks.iter().any(|known| known["ID"] == task),
        };
        ensure!(
            is_expected,
            "{name} has an orphan container: {} {} is {state}",
            container["Id"],
            container["Names"]
        );
        if state == "running" && labels["com.docker.swarm.service.name"] == WEB {
            web = Some(text(&container["Id"]).to_string());
        }
    }
    ensure!(
        missing.is_empty(),
        "{name} runs no container for the tasks {missing:?}"
    );
    web.with_context(|| format!("{name} has no task of {WEB}"))
}

/// Only running tasks may have interfaces and secrets on the node, and only known tasks may have files.
fn check_leftovers(node: &Node, running: &[&Value], tasks: &[Value]) -> Result<()> {
    let name = node.name();
    let found = node
        .exec(&[
            "sh",
            "-c",
            "echo /sys/class/net/skep?????????? /run/skep/tasks/* /var/lib/skep/tasks/*",
        ])?
        .ok()?;
    let under = |dir: &'static str| found.split(' ').filter_map(move |path| path.strip_prefix(dir));
    let interfaces = under("/sys/class/net/").count();
    let attachments = running
        .iter()
        .flat_map(|task| items(&task["NetworksAttachments"]))
        .count();
    ensure!(
        interfaces == attachments,
        "{name} has {interfaces} interfaces for {attachments} attachments"
    );
    for id in under("/run/skep/tasks/") {
        ensure!(
            running.iter().any(|task| task["ID"] == id),
            "{name} has secrets of the ended task {id}"
        );
    }
    for id in under("/var/lib/skep/tasks/") {
        ensure!(
            tasks.iter().any(|task| task["ID"] == id),
            "{name} has files of the unknown task {id}"
        );
    }
    Ok(())
}

/// `skep status` must not go on complaining.
fn check_findings(node: &Node) -> Result<()> {
    let findings = &http::get(node, "/skep/findings")?["findings"];
    ensure!(
        items(findings).next().is_none(),
        "{} reports {findings}",
        node.name()
    );
    Ok(())
}

fn check_agreement(first: &[Vec<Value>; 5], manager: &Node) -> Result<()> {
    let name = manager.name();
    for ((expected, actual), path) in first.iter().zip(lists(manager)?).zip(LISTS) {
        ensure!(
            expected.len() == actual.len(),
            "node1 and {name} list different numbers of {path}"
        );
        for (expected, actual) in expected.iter().zip(&actual) {
            ensure!(
                expected == actual,
                "node1 and {name} disagree on {path}:\n{expected}\n{actual}"
            );
        }
    }
    Ok(())
}

/// The published port responds on all addresses. On each node, a container finds another service by its name,
/// and reaches it.
fn check_network(cluster: &Cluster, healthy: &Healthy) -> Result<()> {
    let addresses = cluster.nodes.iter().map(|node| node.address().to_string());
    for address in addresses.chain([FLOATING_IP.to_string()]) {
        let replies = cluster.client.get(&format!("http://{address}:{PORT}/"), 12)?;
        client::count_by_host(&replies).with_context(|| format!("the published port on {address}"))?;
    }
    for (number, container) in &healthy.web {
        swarm::responding_hosts(cluster.node(*number), container, &format!("http://{API}/"), 8)
            .with_context(|| format!("the overlay network on node{number}"))?;
    }
    Ok(())
}
