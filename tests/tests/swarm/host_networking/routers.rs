//! Tests containers that route for other networks without masquerading (`skep.network.sources`).

use anyhow::{Result, ensure};
use skep_tests::Node;

use super::{docker, expect_closed, request, run, served, words};
use crate::fixture::Fixture;

const ADMIN: &str = "--network apps --cap-add NET_ADMIN";
const SOURCES: &str = "--label skep.network.sources";

fn ip(node: &Node, container: &str, command: &str) -> Result<String> {
    docker(node, &format!("exec {container} ip {command}"))
}

pub fn route_for_listed_networks(fixture: &Fixture) -> Result<()> {
    let one = fixture.node(1);
    let two = fixture.node(2);
    for (value, reason) in [
        ("10.81.0.128/25", "network apps"),
        (&two.address().to_string(), "node node2"),
        ("0.0.0.0/0", "reserved"),
        ("fd00::/64", "IPv4"),
    ] {
        for command in ["create", "service create -d --no-resolve-image"] {
            let error = fixture.refused(&words(&format!("{command} {ADMIN} {SOURCES}={value} skep-test")))?;
            ensure!(error.contains(reason), "{error}");
        }
    }
    let options = format!("{ADMIN} {SOURCES}=172.27.1.0/24 --constraint node.hostname==node1");
    let vpn = &fixture.create("vpn", &words(&options), "1/1")?[0].id;
    let router = docker(
        one,
        &format!("inspect -f {{{{.NetworkSettings.Networks.apps.IPAddress}}}} {vpn}"),
    )?;
    run(one, "near", &format!("{ADMIN} --ip 10.81.0.101"))?;
    run(
        two,
        "far",
        &format!("{ADMIN} --ip 10.81.0.102 {SOURCES}=172.27.2.0/24"),
    )?;
    one.wait_until_all_applied()?;
    // These addresses stand for clients behind the routers. No label lists 172.27.3.5.
    ip(one, vpn, "address add 172.27.1.5/32 dev lo")?;
    ip(one, vpn, "address add 172.27.3.5/32 dev lo")?;
    ip(two, "far", "address add 172.27.2.5/32 dev lo")?;
    // The label alone attracts no traffic.
    expect_closed(one, "near", "172.27.1.5")?;
    for (node, peer, address) in [(one, "near", "10.81.0.101"), (two, "far", "10.81.0.102")] {
        ip(node, peer, &format!("route add 172.27.0.0/16 via {router}"))?;
        ip(one, vpn, &format!("route add {address} dev eth0 src 172.27.1.5"))?;
        let seen = served(|| request(one, vpn, &format!("get http://{address}/")))?;
        ensure!(seen.client == "172.27.1.5", "{seen:?}");
    }
    ip(one, vpn, "route add 172.27.2.0/24 via 10.81.0.102 src 172.27.1.5")?;
    served(|| request(one, vpn, "get http://172.27.2.5/"))?;
    ip(one, vpn, "route replace 10.81.0.101 dev eth0 src 172.27.3.5")?;
    expect_closed(one, vpn, "10.81.0.101")?;
    let drops = one.skep(&["net", "drops"])?;
    ensure!(drops.contains("skep.network.sources"), "{drops}");
    docker(one, "service update -d --label-rm skep.network.sources vpn")?;
    one.wait_until_all_applied()?;
    expect_closed(one, vpn, "10.81.0.102")?;
    fixture.remove(&["vpn"])
}
