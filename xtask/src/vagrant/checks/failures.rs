//! Checks that the swarm survives a power cut, a rolling update while the machine boots, and a reboot.

use std::net::Ipv4Addr;

use anyhow::{Result, bail, ensure};
use serde_json::Value;
use skep_tests::swarm::{self, Docker};

use super::services::ENCRYPTED_NAME;
use super::testbed::{EXAMPLE, EXAMPLE_PORT, PEER_PORT, Testbed, eventually};
use crate::step;
use crate::vagrant::guest::{on_all, private_address};

const FLOATING_IP: Ipv4Addr = private_address(100);
/// From `examples/whoami.yml`.
const EXAMPLE_REPLICAS: usize = 3;

/// Cuts the power of the last machine while it holds the floating IP, and leaves it off.
pub fn power_cut(testbed: &Testbed) -> Result<()> {
    let (first, last) = (testbed.first(), testbed.last());
    // With two managers, the survivor would have no majority, and could not replace the lost tasks.
    if testbed.guests.len() == 2 {
        first.docker_ok(&["node", "demote", &last.name])?;
    }
    first.sh(&format!("skep floating-ip add {FLOATING_IP}/24"))?;
    eventually("the floating IP", || testbed.check_mesh_at(FLOATING_IP))?;
    first.sh(&format!("skep floating-ip move {FLOATING_IP} --to {}", last.name))?;
    eventually("the move of the floating IP", || {
        let list: Value = serde_json::from_str(&first.sh("skep floating-ip ls --format json")?)?;
        ensure!(list[0]["active_node"] == last.name.as_str(), "{list}");
        testbed.check_mesh_at(FLOATING_IP)
    })?;

    let requests = testbed.start_requests(FLOATING_IP, PEER_PORT)?;
    last.cut_power()?;
    eventually("the failover", || {
        let url = format!("http://{FLOATING_IP}:{PEER_PORT}/");
        skep_tests::client::count_by_host(&testbed.host.client.get(&url, 20)?)
    })?;
    eventually("the managers to notice", || {
        let nodes = swarm::nodes(first)?;
        let is_down = nodes
            .iter()
            .any(|[name, status, _]| *name == last.name && status == "Down");
        ensure!(is_down, "{nodes:?}");
        Ok(())
    })?;
    testbed.wait_for_replicas(EXAMPLE, EXAMPLE_REPLICAS)?;
    let replies = requests.stop()?;
    let failed = replies.iter().filter(|reply| !reply.ok).count();
    let slowest = replies.iter().map(|reply| reply.ms).fold(0.0, f64::max);
    step::print_line(&format!(
        "    {failed} of {} requests failed, and the slowest took {slowest:.0} ms",
        replies.len()
    ));
    Ok(())
}

/// Boots the machine that [`power_cut`] has left off. Meanwhile no request may fail, and no node may
/// advise opening a port.
pub fn update_during_boot(testbed: &Testbed) -> Result<()> {
    let first = testbed.first();
    let tasks = || {
        first.docker_ok(&[
            "service",
            "ps",
            "--quiet",
            "--filter",
            "desired-state=running",
            EXAMPLE,
        ])
    };
    let old_tasks = tasks()?;
    let started = first.sh("date +%s")?;
    let requests = testbed.start_requests(first.address, EXAMPLE_PORT)?;
    let update = || {
        let arguments = [
            "service",
            "update",
            "--quiet",
            "--force",
            "--no-resolve-image",
            EXAMPLE,
        ];
        step::with_progress("docker service update", || first.docker_ok(&arguments).map(drop))
    };
    step::run_parallel(vec![Box::new(update), Box::new(|| testbed.last().boot())])?;
    let new_tasks = tasks()?;
    ensure!(
        old_tasks.lines().all(|task| !new_tasks.contains(task)),
        "the update has not replaced all tasks"
    );
    testbed.wait_for_mesh()?;
    let journalctl = format!("journalctl --no-pager --unit skep --since @{started}");
    let journal = on_all(testbed.guests, |guest| guest.sh(&journalctl))?.join("\n");
    if let Some(line) = journal.lines().find(|line| line.contains("advice=open UDP")) {
        bail!("a firewall is blamed for a node that starts: {line}");
    }
    let replies = requests.stop()?;
    let failed: Vec<_> = replies.iter().filter(|reply| !reply.ok).collect();
    step::print_line(&format!(
        "    {} of {} requests failed",
        failed.len(),
        replies.len()
    ));
    ensure!(
        failed.is_empty(),
        "the first failures: {:?}",
        &failed[..failed.len().min(5)]
    );
    Ok(())
}

/// Makes the last machine a manager again, if [`power_cut`] has demoted it. The Vagrantfile's provisioners need
/// that after `--keep`.
pub fn restore_managers(testbed: &Testbed) -> Result<()> {
    let last = testbed.last();
    testbed.first().docker_ok(&["node", "promote", &last.name])?;
    eventually("the promotion", || last.docker_ok(&["node", "ls"]).map(drop))
}

/// Reboots the first manager. In a swarm of two, it is the only one.
pub fn reboot(testbed: &Testbed) -> Result<()> {
    let first = testbed.first();
    let boot_id = || first.sh("cat /proc/sys/kernel/random/boot_id");
    let before = boot_id()?;
    first.reboot()?;
    ensure!(boot_id()? != before, "{} has not rebooted", first.name);
    testbed.wait_for_mesh()?;
    eventually("the floating IP", || testbed.check_mesh_at(FLOATING_IP))?;
    eventually("the encrypted network", || testbed.check_overlay(ENCRYPTED_NAME))?;
    testbed.wait_for_replicas(EXAMPLE, EXAMPLE_REPLICAS)
}
