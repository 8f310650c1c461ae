//! Tests that containers cannot reach anything in another network. This must hold even without the node's
//! firewall rules, and after a restart of dockerd.

use std::net::Ipv4Addr;
use std::thread;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] =
    &[gate("networks_do_not_see_each_other", networks_do_not_see_each_other).destructive()];

/// Name, subnet without its last number, options.
const NETWORKS: [(&str, &str, &[&str]); 3] = [
    ("red", "10.71.0", &[]),
    ("blue", "10.72.0", &["--opt", "encrypted"]),
    ("green", "10.73.0", &["--internal"]),
];
/// A request without a response after this many ms counts as dropped.
const DROP_TIMEOUT_MS: &str = "400";

/// A service with a task on every node, which serves port 80 and publishes nothing.
struct Tenant {
    name: &'static str,
    gateway: String,
    vip: Ipv4Addr,
    tasks: Vec<TaskContainer>,
    addresses: Vec<Ipv4Addr>,
}

impl Tenant {
    fn discover(fixture: &Fixture, (name, prefix, _): (&'static str, &str, &[&str])) -> Result<Self> {
        let all = fixture.cluster.nodes.len();
        swarm::wait_for_replicas(fixture.node(1), name, &format!("{all}/{all}"), DEFAULT_TIMEOUT)?;
        let tasks = swarm::containers(&fixture.cluster, name)?;
        let first = tasks.first().context("no task")?;
        let (addresses, _) = until("the addresses of all tasks", DEFAULT_TIMEOUT, || {
            let found = swarm::resolve(fixture.node(first.node), &first.id, &format!("tasks.{name}"))?;
            ensure!(found.len() == all, "{found:?}");
            Ok(Some(found))
        })?;
        Ok(Self {
            name,
            gateway: format!("{prefix}.1"),
            vip: swarm::virtual_ip(fixture.node(1), name, name)?,
            tasks,
            addresses: addresses.into_iter().collect(),
        })
    }

    /// Returns all names and addresses through which the service might be reached.
    fn targets(&self) -> Vec<String> {
        let mut targets = vec![
            self.name.to_string(),
            format!("tasks.{}", self.name),
            self.gateway.clone(),
            self.vip.to_string(),
        ];
        targets.extend(self.addresses.iter().map(ToString::to_string));
        targets
    }
}

/// Returns the targets from which the container got a response.
fn reachable_targets(fixture: &Fixture, from: &TaskContainer, targets: &[String]) -> Result<Vec<String>> {
    // All targets are tried at once, because a dropped request takes the full timeout. An unknown name also
    // counts as unreachable.
    let line = format!(
        "for target in {}; do \
         (skep-testbox get http://$target/ --timeout-ms {DROP_TIMEOUT_MS} 2>/dev/null | grep -q '\"ok\":true' && echo $target) & \
         done; wait",
        targets.join(" ")
    );
    let output = fixture
        .node(from.node)
        .docker(&["exec", &from.id, "sh", "-c", &line])?
        .ok()?;
    Ok(output.lines().map(String::from).collect())
}

/// Every task of every network tries all targets of the other networks. Its own VIP is the control.
fn check(fixture: &Fixture, tenants: &[Tenant], when: &str) -> Result<()> {
    thread::scope(|scope| {
        let tries: Vec<_> = tenants
            .iter()
            .flat_map(|own| own.tasks.iter().map(move |task| (own, task)))
            .map(|(own, task)| scope.spawn(move || check_one(fixture, tenants, own, task)))
            .collect();
        tries.into_iter().try_for_each(|one| {
            one.join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                .with_context(|| when.to_string())
        })
    })
}

fn check_one(fixture: &Fixture, tenants: &[Tenant], own: &Tenant, task: &TaskContainer) -> Result<()> {
    let others = tenants.iter().filter(|other| other.name != own.name);
    let mut targets: Vec<String> = others.flat_map(Tenant::targets).collect();
    // Ports that are not published, on the nodes themselves.
    targets.extend(
        fixture
            .cluster
            .nodes
            .iter()
            .map(|node| node.address().to_string()),
    );
    let own_vip = own.vip.to_string();
    targets.push(own_vip.clone());
    // On a busy machine, an attempt in which even the task's own VIP times out proves nothing.
    let (open, _) = until("a reachable target", DEFAULT_TIMEOUT, || {
        let open = reachable_targets(fixture, task, &targets)?;
        Ok((!open.is_empty()).then_some(open))
    })?;
    ensure!(open == [own_vip], "{} got through {open:?}", task.short_name());
    Ok(())
}

fn networks_do_not_see_each_other(fixture: &Fixture) -> Result<()> {
    for (name, prefix, options) in NETWORKS {
        let subnet = format!("{prefix}.0/24");
        let create = ["network", "create", "--driver", "overlay", "--subnet", &subnet];
        fixture.docker(&[&create[..], options, &[name]].concat())?;
        fixture.create(name, &["--mode", "global", "--network", name], "3/3")?;
    }
    let tenants = || -> Result<Vec<Tenant>> {
        let tenants = NETWORKS.iter().map(|network| Tenant::discover(fixture, *network));
        tenants.collect()
    };
    let before = tenants()?;
    check(fixture, &before, "at first")?;
    for node in &fixture.cluster.nodes {
        node.exec(&["nft", "flush", "ruleset"])?.ok()?;
    }
    check(fixture, &before, "without a firewall")?;
    for node in &fixture.cluster.nodes {
        until("the node's own rules again", DEFAULT_TIMEOUT, || {
            let listed = node.exec(&["nft", "list", "table", "inet", "skep"])?;
            Ok(listed.ok().is_ok().then_some(()))
        })?;
    }
    fixture.node(2).restart_dockerd()?;
    until(
        "tasks on the node whose dockerd was restarted",
        DEFAULT_TIMEOUT,
        || {
            let tasks = swarm::containers(&fixture.cluster, "red")?;
            Ok(tasks.iter().any(|task| task.node == 2).then_some(()))
        },
    )?;
    check(fixture, &tenants()?, "after a restart of dockerd")?;
    let names = NETWORKS.map(|(name, _, _)| name);
    fixture.remove(&names)?;
    fixture.docker(&[&["network", "rm"], &names[..]].concat())?;
    Ok(())
}
