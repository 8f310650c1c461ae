//! Tests direct paths on a segment whose switch starts and stops filtering, and on which a machine that is
//! not a node forges packets.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::switch_rules::{COUNT_PATH_TESTS, SwitchRules};
use skep_tests::{client, command};

use crate::direct_paths::expect;
use crate::fixture::{Fixture, MESH_PORT, eventually, words};

/// The file in the first node's task whose existence ends the transfers.
const STOP: &str = "/dev/shm/stop";

/// Leaves direct paths on, so that the later checks use them.
pub fn checks(fixture: &Fixture) -> Result<()> {
    let manager = fixture.cluster.node(1);
    let switch = SwitchRules::add(&fixture.cluster, &[COUNT_PATH_TESTS])?;
    let output = manager.skep(&words("test network --direct-paths"))?;
    ensure!(switch.counts()?[0] > 0, "the switch saw no test packet");
    drop(switch);
    ensure!(
        output
            .matches("test packets passed while direct paths were off")
            .count()
            == 2,
        "{output}"
    );
    manager.skep(&words("net direct on"))?;
    let near = task_address(fixture, 1)?;
    let far = task_address(fixture, 2)?;
    let transfer = transfer(&far);
    let task = fixture.tasks[0].id.as_str();
    manager
        .engine(&["exec", "--detach", task, "sh", "-ec", &transfer])?
        .ok()?;
    filtering_moves_traffic_to_vxlan_and_back(fixture)?;
    forged_packets_reach_no_task(fixture, &near, &far)?;
    a_stateful_firewall_closes_the_paths(fixture)?;
    eventually("the end of the transfer", || {
        let compare = format!(
            "touch {STOP}; cd /dev/shm; [ -s sent ]; cat sent received; [ $(cat sent) = $(cat received) ]"
        );
        fixture.in_task(manager, &compare)?.ok().map(drop)
    })
}

/// The address of a node's task in the unencrypted network.
fn task_address(fixture: &Fixture, node: usize) -> Result<String> {
    let format = "{{.NetworkSettings.Networks.plain.IPAddress}}";
    let arguments = ["inspect", "--format", format, &fixture.tasks[node - 1].id];
    let address = fixture.cluster.node(node).docker_ok(&arguments)?;
    let address: std::net::Ipv4Addr = address.trim().parse().with_context(|| address.clone())?;
    Ok(address.to_string())
}

/// Returns a script that has full-size segments echoed over one connection until [`STOP`] exists. It writes
/// the numbers of sent and received lines to files.
fn transfer(server: &str) -> String {
    format!(
        r#"cd /dev/shm
        {{ echo ECHO; n=0
            while [ ! -e {STOP} ]; do head -c 20000 /dev/zero; echo; n=$((n + 1)); sleep 0.1; done
            echo $n >sent
        }} | busybox nc {server} 80 | {{ read -r name; wc -l >received; }}"#
    )
}

/// Waits for both paths, while a client keeps the routing mesh busy.
fn wait_for_paths(fixture: &Fixture, is_direct: bool) -> Result<()> {
    eventually(&format!("paths with direct = {is_direct}"), || {
        for node in &fixture.cluster.nodes {
            let url = format!("http://{}:{MESH_PORT}/", node.address());
            client::count_by_host(&fixture.cluster.client.get(&url, 10)?)?;
        }
        expect(fixture, "IPv4", is_direct)?;
        expect(fixture, "routing mesh", is_direct)
    })
}

/// Only the second node's port filters, so the first node loses only echoes.
fn filtering_moves_traffic_to_vxlan_and_back(fixture: &Fixture) -> Result<()> {
    wait_for_paths(fixture, true)?;
    fixture.cluster.node(2).filter_sources(true)?;
    wait_for_paths(fixture, false)?;
    fixture.cluster.node(2).filter_sources(false)?;
    wait_for_paths(fixture, true)
}

/// Such a firewall would stall a connection whose two directions take different paths.
fn a_stateful_firewall_closes_the_paths(fixture: &Fixture) -> Result<()> {
    let on_switch = |script: &str| {
        let mut shell = fixture.cluster.switch().command("sh");
        command::run(shell.args(["-ec", script]), Duration::from_secs(30))?.ok()
    };
    on_switch(
        "nft 'table ip stateful { chain forward { type filter hook forward priority 0; ct state invalid drop; }; }'
        sysctl -qw net.bridge.bridge-nf-call-iptables=1",
    )?;
    wait_for_paths(fixture, false)?;
    on_switch("sysctl -qw net.bridge.bridge-nf-call-iptables=0; nft delete table ip stateful")?;
    wait_for_paths(fixture, true)
}

/// The client sends packets with the addresses of the running transfer, but with its own MAC address.
fn forged_packets_reach_no_task(fixture: &Fixture, near: &str, far: &str) -> Result<()> {
    let dropped = || -> Result<u64> {
        let drops = fixture.cluster.node(1).skep(&words("net drops --format json"))?;
        let drops: Value = serde_json::from_str(&drops)?;
        let mut rows = drops["drops"].as_array().context("no list of drops")?.iter();
        let meaning = "to a container's own address from outside of its network";
        let row = rows.find(|row| row["meaning"] == meaning);
        Ok(row.and_then(|row| row["packets"].as_u64()).unwrap_or(0))
    };
    let before = dropped()?;
    fixture.on_client(&format!(
        "ip address add {far}/32 dev lo; ip route add {near}/32 via 192.168.50.1 src {far}"
    ))?;
    eventually("the drop of a forged packet", || {
        let get = format!("get http://{near}/ --timeout-ms 300");
        fixture.cluster.client.testbox(&words(&get))?;
        ensure!(dropped()? > before, "no drop was counted");
        Ok(())
    })?;
    fixture.on_client(&format!(
        "ip route delete {near}/32; ip address delete {far}/32 dev lo"
    ))?;
    Ok(())
}
