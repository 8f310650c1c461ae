//! Provokes each alert, and waits until both Prometheus and `skep alert` report it. No alert may fire before
//! the first fault, and all alerts must have ended when the test ends. The faults are in
//! `alert_rules/faults.rs`, and the rules are in `packaging/prometheus/skep.rules.yml`.
//!
//! The test uses the shipped rules, but shortens their durations from minutes to seconds
//! (`alert_rules/collector.rs`). With the real durations, harmless events such as a deploy or a reboot must
//! fire no rule. `promtool` checks that with `alert_rules/quiet.yml`.

mod collector;
mod faults;

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use skep_tests::health::{Repair, check_fault_among_others, wait_for_fault};
use skep_tests::small_disk::on_a_small_disk;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Cluster, Node, command, swarm, until, workspace};

use super::DEFAULT_TIMEOUT;
use collector::AlertCollector;

pub const TESTS: &[Test<Cluster>] = &[slow(
    "each_alert_fires_on_its_fault",
    each_alert_fires_on_its_fault,
)];

pub const WITHOUT_CLUSTER: &[Test<()>] = &[gate(
    "healthy_swarm_fires_no_alerts",
    healthy_swarm_fires_no_alerts,
)];

/// The size of the disk that is filled. The gateway's program is on it, too.
const DISK_SIZE_MB: usize = 512;
const ADDRESS: &str = "192.168.50.100";

fn healthy_swarm_fires_no_alerts(_: &()) -> Result<()> {
    let cases = workspace().join("tests/tests/cluster/alert_rules/quiet.yml");
    let mut promtool = std::process::Command::new("promtool");
    promtool.args(["test", "rules"]).arg(cases);
    command::run(&mut promtool, DEFAULT_TIMEOUT)?.ok().map(drop)
}

/// The role of each node. Commands go to the first node.
#[derive(Clone, Copy)]
struct Roles<'a> {
    first: &'a Node,
    /// Its disk is filled, and it loses its Docker Engine.
    full: &'a Node,
    /// It reaches no manager any more.
    cut: &'a Node,
}

fn assign_roles(cluster: &Cluster) -> Result<Roles<'_>> {
    let first = cluster.node(1);
    let nodes = swarm::nodes(first)?;
    let leads = |node: &&Node| {
        nodes
            .iter()
            .any(|[name, _, role]| name == node.name() && role == "Leader")
    };
    let (cut, full) = match leads(&cluster.node(3)) {
        true => (cluster.node(2), cluster.node(3)),
        false => (cluster.node(3), cluster.node(2)),
    };
    Ok(Roles { first, full, cut })
}

fn each_alert_fires_on_its_fault(cluster: &Cluster) -> Result<()> {
    let parts = assign_roles(cluster)?;
    let first = parts.first;
    first.skep(&["metrics", "on"])?;
    let gateway = first.start_skep(&["gateway", "on"])?;
    first.skep(&["floating-ip", "add", &format!("{ADDRESS}/24")])?;
    faults::healthy_services(first)?;
    let processors = faults::fake_cpu_stats(first)?;
    gateway.output()?;
    swarm::wait_for_replicas(first, "skep-gateway", "3/3", DEFAULT_TIMEOUT)?;
    faults::short_lived_certificate(parts)?;
    let watch = AlertCollector::start(cluster)?;
    watch.is_silent()?;
    on_a_small_disk(parts.full, DISK_SIZE_MB, || {
        swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
        with_a_leader(cluster, parts, &watch)?;
        without_a_leader(cluster, parts, &watch)?;
        watch.ensure_each_rule_fired()
    })?;
    drop(processors);
    faults::clean(cluster, first)
}

/// Injects all faults at once, because each alert takes some time to fire.
fn with_a_leader(cluster: &Cluster, parts: Roles, watch: &AlertCollector) -> Result<()> {
    let Roles { first, full, cut } = parts;
    faults::move_address(parts)?;
    faults::cut_off(parts)?;
    let filled = faults::fill_slowly(full)?;
    let packets = faults::send_dropped_packets(cluster, first)?;
    faults::fake_host_load(first)?;
    faults::bad_services(first)?;
    faults::certificate(cluster, first)?;
    let cut = cut.name();
    let full = full.name();
    let node_down = format!("node {cut} is down");
    let no_engine = format!("node {full} reports: the Docker Engine of this node does not respond");
    let disk_full = format!("the disk of /var/lib/skep on node {full} is nearly full");
    parts.full.without_dockerd(|| {
        watch.wait_for_alerts(
            &[
                "SkepServiceReplicasMismatch stuck",
                "SkepServiceCrashLooping failing",
                "SkepUpdateFailed paused",
                "SkepUpdateFailed undone",
                "SkepCronJobFailed broken",
                "SkepCertificateExpiring short.example.com",
                "SkepPacketsDropped node1",
                "SkepMemoryNearlyFull node1",
                "SkepHighCpuUsage node1",
                "SkepQuorumAtRisk",
                "SkepHealthIssue",
                &format!("SkepFloatingIpMoved {ADDRESS}"),
                &format!("SkepNodeDown {cut}"),
                &format!("SkepNodeCertificateExpiring {cut}"),
                &format!("SkepNodeDegraded {full}"),
                &format!("SkepDiskNearlyFull {full}"),
                &format!("SkepDiskFullSoon {full}"),
            ],
            &[
                "service stuck runs 0 of 1 tasks",
                "service failing runs 0 of 1 tasks",
                "the update of service paused is paused",
                "the update of service undone failed and was rolled back",
                "the last run of service broken failed",
                "the certificate for short.example.com expires in 2 days",
                "2 of 3 managers are reachable",
                &node_down,
                &no_engine,
                &disk_full,
            ],
        )?;
        wait_for_fault(first, &no_engine)?;
        wait_for_fault(first, &disk_full).map(drop)
    })?;
    drop((filled, packets));
    check_fault_among_others(first, &node_down, Repair::By(&|| faults::repair(parts)))?;
    watch.has_ended()
}

/// The managers fail one after the other, and a schedule is due while nobody leads.
fn without_a_leader(cluster: &Cluster, parts: Roles, watch: &AlertCollector) -> Result<()> {
    let Roles { first, full, cut } = parts;
    let due = faults::due_in(first, Duration::from_secs(8))?;
    for node in [cut, full] {
        node.stop_agent(Signal::SIGKILL)?;
    }
    watch.wait_for_alerts(&["SkepNoLeader"], &[])?;
    wait_for_fault(first, "the swarm has no leader")?;
    first.stop_agent(Signal::SIGKILL)?;
    watch.wait_for_alerts(&["SkepNoManager"], &[])?;
    until("a run that is too late", DEFAULT_TIMEOUT, || {
        Ok((due.elapsed()? > Duration::from_secs(2)).then_some(()))
    })?;
    for node in &cluster.nodes {
        node.start_agent()?;
    }
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    watch.wait_for_alerts(&["SkepCronJobFailed late"], &["service late missed its last run"])?;
    first.skep(&["cron", "run", "late"])?;
    watch.has_ended()
}
