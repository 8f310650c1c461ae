//! Checks the data plane across two kernels: the routing mesh, virtual IPs, DNS and kernel WireGuard.

use anyhow::{Result, ensure};
use serde_json::Value;
use skep_tests::client::replies;
use skep_tests::sniffer::Sniffer;

use super::testbed::{EXAMPLE_PORT, PEER, PEER_PORT, Testbed, eventually, in_task};
use crate::step;
use crate::vagrant::guest::on_all;

/// The names of [`PEER`] on its two networks.
pub const PLAIN_NAME: &str = "plain-peer";
pub const ENCRYPTED_NAME: &str = "encrypted-peer";
/// The oldest kernel that Skep supports.
const OLDEST_KERNEL: &str = "6.1.";

pub fn kernels(testbed: &Testbed) -> Result<()> {
    let releases = on_all(testbed.guests, |guest| guest.sh("uname -r"))?;
    step::print_line(&format!("    Linux {}", releases.join(", ")));
    let oldest = releases
        .iter()
        .filter(|release| release.starts_with(OLDEST_KERNEL));
    ensure!(
        (1..releases.len()).contains(&oldest.count()),
        "the swarm needs Linux {OLDEST_KERNEL}x and a newer kernel"
    );
    Ok(())
}

pub fn deploy(testbed: &Testbed) -> Result<()> {
    testbed.first().sh(&format!(
        "docker network create --driver overlay plain
         docker network create --driver overlay --opt encrypted encrypted
         docker service create --detach --no-resolve-image --name {PEER} --mode global --publish {PEER_PORT}:80 \
           --hostname '{{{{.Node.Hostname}}}}' --network name=plain,alias={PLAIN_NAME} \
           --network name=encrypted,alias={ENCRYPTED_NAME} skep-test"
    ))?;
    testbed.wait_for_mesh()
}

/// Each node forwards to the tasks on all nodes, keeps the client's address, and serves the example.
pub fn mesh(testbed: &Testbed) -> Result<()> {
    for guest in testbed.guests {
        testbed.check_mesh_at(guest.address)?;
        let url = format!("http://{}:{EXAMPLE_PORT}/", guest.address);
        let failed = replies(&testbed.host.client.testbox(&["get", &url, "--count", "5"])?)?;
        ensure!(failed.iter().all(|reply| reply.ok), "{url}: {failed:?}");
    }
    Ok(())
}

pub fn overlay(testbed: &Testbed) -> Result<()> {
    testbed.check_overlay(PLAIN_NAME)?;
    on_all(testbed.guests, |guest| {
        let response: Value = serde_json::from_str(&in_task(guest, &format!("resolve tasks.{PEER}"))?.ok()?)?;
        ensure!(
            response["addresses"].as_array().map(Vec::len) == Some(testbed.guests.len()),
            "tasks.{PEER} on {}: {response}",
            guest.name
        );
        Ok(())
    })?;
    Ok(())
}

pub fn wireguard(testbed: &Testbed) -> Result<()> {
    on_all(testbed.guests, |guest| {
        // The devices are in a private network namespace, but each has a kernel thread.
        let has_device = guest.exec(&["pgrep", "wg-cr"])?.success();
        ensure!(has_device, "{} does not use the kernel's WireGuard", guest.name);
        Ok(())
    })?;
    ensure!(
        readable_frames(testbed, PLAIN_NAME)? > 0,
        "the capture does not see the plain network, so it proves nothing"
    );
    eventually("the encrypted network", || testbed.check_overlay(ENCRYPTED_NAME))?;
    let readable = readable_frames(testbed, ENCRYPTED_NAME)?;
    ensure!(
        readable == 0,
        "{readable} frames of the encrypted network were in clear text"
    );
    Ok(())
}

/// Requests [`PEER`] by `name` from each node. Returns the number of frames between the machines in which a
/// response was readable.
pub fn readable_frames(testbed: &Testbed, name: &str) -> Result<u64> {
    let sniffer = Sniffer::on_client(&testbed.host.client)?;
    testbed.check_overlay(name)?;
    Ok(sniffer.stop()?.readable)
}
