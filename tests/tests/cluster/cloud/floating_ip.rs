//! Runs the packaged hooks against an imitated provider that delays, reorders and rejects requests.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::session::Sessions;
use skep_tests::suite::{Test, slow};
use skep_tests::{SessionKind, wait};

use super::fixture::{Cloud, FLOATING_IP};
use crate::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cloud>] = &[
    slow(
        "cloud_hooks_assign_addresses_and_report_errors",
        hooks_assign_addresses_and_report_errors,
    ),
    slow(
        "cloud_floating_ip_moves_despite_the_provider",
        floating_ip_moves_despite_the_provider,
    )
    .destructive(),
];

fn hooks_assign_addresses_and_report_errors(cloud: &Cloud) -> Result<()> {
    let aws = |node, operation| {
        cloud
            .cluster
            .node(node)
            .exec(&["/run/aws", operation, "10.1.0.9"])
    };
    cloud.control("throttle/1")?;
    let error = aws(2, "assign")?.refused()?;
    ensure!(error.contains("RequestLimitExceeded"), "{error}");
    aws(2, "assign")?.ok()?;
    for (node, expected) in [(2, "here"), (3, "elsewhere eni-2")] {
        let status = aws(node, "status")?.ok()?;
        ensure!(status.trim() == expected, "{status}");
    }
    let status = |hook, address| cloud.cluster.node(2).exec(&[hook, "status", address]);
    for address in ["192.0.2.9", "2001:db8:0:1::9"] {
        let error = status("/run/hetzner", address)?.refused()?;
        ensure!(
            error.contains(&format!("{address} is not a floating IP")),
            "{error}"
        );
    }
    let found = status("/run/hetzner", "2001:db8::1:0:0:9")?.ok()?;
    ensure!(found.trim() == "elsewhere unassigned", "{found}");
    let error = status("/run/aws", "2001:db8::9")?.refused()?;
    ensure!(error.contains("cannot move the IPv6 address"), "{error}");
    Ok(())
}

fn floating_ip_moves_despite_the_provider(cloud: &Cloud) -> Result<()> {
    let manager = cloud.cluster.node(1);
    cloud.control("throttle/1000")?;
    manager.skep(&[
        "floating-ip",
        "add",
        &format!("{FLOATING_IP}/32"),
        "--nodes=node.role==worker",
    ])?;
    eventually("the error in the list and in the status", || {
        for command in [&["floating-ip", "ls"][..], &["status"]] {
            let text = manager.skep_output(command)?.stdout;
            ensure!(text.contains("responded with 429"), "{text}");
        }
        Ok(())
    })?;
    let repair = || {
        cloud.control("throttle/0")?;
        manager.skep(&["floating-ip", "move", FLOATING_IP, "--to", "node2"])?;
        wait_until_assigned(cloud, 2)
    };
    let not_moved = format!("the provider has not moved floating IP {FLOATING_IP}");
    check_fault_among_others(manager, &not_moved, Repair::By(&repair))?;
    let idle = open(cloud, SessionKind::Idle)?;
    manager.skep(&["floating-ip", "move", FLOATING_IP, "--to", "node3"])?;
    wait_until_assigned(cloud, 3)?;

    // The old active node carries requests and replies until the provider acts.
    let busy = open(cloud, SessionKind::Echo)?;
    cloud.control("stall/1")?;
    manager.skep(&["floating-ip", "move", "--detach", FLOATING_IP, "--to", "node2"])?;
    eventually("a stalled request", || {
        let row = row(cloud)?;
        ensure!(
            row["active_node"] == "node2" && row["provider"]["detail"] == "server 3",
            "{row}"
        );
        ensure!(cloud.control("show")?["stalled"] != 0);
        Ok(())
    })?;
    cloud.wait_for_response(FLOATING_IP)?;
    close(busy)?;

    // The request of node2 takes effect after node2 has died and node3 has verified the address.
    cloud.control("stall/0")?;
    cloud.cluster.node(2).kill_now()?;
    wait_until_assigned(cloud, 3)?;
    cloud.control("throttle/2")?;
    let provider = cloud.control("release")?;
    ensure!(provider["server"] == 2, "{provider}");
    wait_until_assigned(cloud, 3)?;
    close(idle)
}

fn eventually(what: &str, check: impl Fn() -> Result<()>) -> Result<()> {
    wait::every(Duration::from_millis(250), what, DEFAULT_TIMEOUT * 2, || {
        check().map(Some)
    })
    .map(drop)
}

fn row(cloud: &Cloud) -> Result<Value> {
    let text = cloud
        .cluster
        .node(1)
        .skep(&["floating-ip", "ls", "--format", "json"])?;
    Ok(serde_json::from_str::<Value>(&text)?[0].take())
}

fn wait_until_assigned(cloud: &Cloud, node: usize) -> Result<()> {
    eventually(&format!("the address on node{node}"), || {
        let provider = cloud.control("show")?;
        ensure!(provider["server"] == node, "{provider}");
        let row = row(cloud)?;
        ensure!(
            row["active_node"] == format!("node{node}") && row["provider"]["state"] == "assigned",
            "{row}"
        );
        Ok(())
    })?;
    cloud.wait_for_response(FLOATING_IP)
}

fn open(cloud: &Cloud, kind: SessionKind) -> Result<Sessions> {
    let target = format!("{FLOATING_IP}:8080");
    cloud.cluster.client.start_sessions(
        &target,
        kind,
        10,
        DEFAULT_TIMEOUT * 10,
        Duration::from_millis(100),
    )
}

fn close(sessions: Sessions) -> Result<()> {
    let sessions = sessions.stop()?;
    ensure!(
        sessions.len() == 10 && sessions.iter().all(|session| session.ok),
        "{sessions:?}"
    );
    Ok(())
}
