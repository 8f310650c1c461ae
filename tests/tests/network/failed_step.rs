//! Makes one step of the network reconciler fail in the kernel, and checks what goes on, what waits, and what
//! the node reports. `agent/network/src/reconciler/io/runner/tests.rs` fails every step with a script.

use anyhow::{Result, ensure};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::{Fixture, inside};

const FAILURE: &str = "cannot update Skep's interfaces: VXLAN device squatter holds UDP port 4789";

pub fn failed_step_leaves_no_other_step_stale(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    fixture.run("app", "10.0.1.10", "first")?;
    // The agent cannot create its VXLAN device again while another device has the port.
    fixture.sh("ip link add squatter type vxlan id 9 dstport 4789 && ip link del skep-vx")?;
    let during_failure = check_during_failure(fixture);
    // The agent itself removes a device that Docker Swarm left behind.
    fixture.sh("ip link set squatter name vx-001000-abcde")?;
    during_failure?;

    until("the index is applied", DEFAULT_TIMEOUT, || {
        Ok((fixture.request("applied")? == "true").then_some(()))
    })?;
    let problems = fixture.request("problems")?;
    ensure!(!problems.contains("cannot update"), "{problems}");
    fixture.sh("ip link show skep-vx")?;
    fixture.run("app", "10.0.1.11", "second")?;
    inside(fixture.node(), "second", "ping -c 1 -W 10 10.0.1.10")?.ok()?;
    for key in ["published/late", "service/app/late", "endpoint/app/task10"] {
        fixture.request(&format!("remove {key}"))?;
    }
    fixture.node().docker_ok(&["rm", "-f", "first", "second"])?;
    Ok(())
}

fn check_during_failure(fixture: &Fixture) -> Result<()> {
    let node = fixture.node();
    until("the failure is reported", DEFAULT_TIMEOUT, || {
        Ok(fixture.request("problems")?.contains(FAILURE).then_some(()))
    })?;
    fixture.request("send endpoint task10 app late 10.0.1.10 1 -")?;
    fixture.request("send service late app 10.0.1.2")?;
    fixture.request("send published late 8181 80")?;
    until("the firewall has the new port", DEFAULT_TIMEOUT, || {
        Ok(fixture
            .sh("nft list table inet skep")?
            .contains("8181")
            .then_some(()))
    })?;
    // The request needs the new name in DNS, and the new virtual IP in the eBPF maps.
    let response = inside(node, "first", "skep-testbox get http://late/")?.stdout;
    ensure!(response.contains("hostname"), "{response}");

    ensure!(fixture.request("applied")? == "false");
    let refused = node.docker(&[
        "run",
        "--rm",
        "--network",
        "app",
        "--ip",
        "10.0.1.11",
        "busybox",
        "true",
    ])?;
    ensure!(refused.stderr.contains(FAILURE), "{}", refused.stderr);
    Ok(())
}
