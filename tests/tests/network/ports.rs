//! Tests a service with 10,000 published ports. Also tests that containers cannot use the resolver's address
//! to reach these ports or the node's own ports.

use anyhow::{Result, ensure};
use skep_tests::client::replies;

use super::fixture::{Fixture, inside, start};

pub fn ten_thousand_ports_follow_their_task(fixture: &Fixture) -> Result<()> {
    let node = fixture.node();
    fixture.request("create-local ingress")?;
    start(node, "ingress", "10.255.0.11", "first", &[])?;
    fixture.request("published wide 10000-19999 80 10.255.0.99@1")?;
    fixture.request("published wide 10000-19999 80 10.255.0.11@1")?;
    let problems = fixture.request("problems")?;
    ensure!(!problems.contains("published port"), "{problems}");
    for port in [10_000, 10_256, 19_999] {
        let url = format!("http://{}:{port}/", node.address());
        fixture.cluster.client.get(&url, 1)?[0].server_info()?;
        replies(&node.testbox(&["get", &url])?)?[0].server_info()?;
    }
    let table = fixture.sh("nft list table inet skep")?;
    ensure!(table.contains("dport 10000-19999 dnat"), "{table}");
    fixture.request("remove published/wide")?;
    node.docker_ok(&["rm", "-f", "first"])?;
    Ok(())
}

pub fn the_resolver_has_only_dns(fixture: &Fixture) -> Result<()> {
    let node = fixture.node();
    for network in ["ingress", "inside", "app"] {
        fixture.request(&format!("create-local {network}"))?;
    }
    start(node, "ingress", "10.255.0.11", "first", &[])?;
    start(node, "inside", "10.0.2.10", "second", &[])?;
    fixture.request("published web 8080 80 10.255.0.11@1")?;
    // A user's name server must not get the queries for the node's resolver.
    fixture.request("published names 53/udp 80 10.255.0.11@1")?;
    fixture.request("endpoint task20 inside - 10.0.2.20 2 -")?;
    let get = |address: &str| {
        let line = format!("skep-testbox get http://{address}:8080/ --timeout-ms 2000");
        anyhow::Ok(inside(node, "second", &line)?.stdout)
    };
    let is_closed = || {
        let response = get("169.254.1.53")?;
        ensure!(response.contains("\"refused\""), "{response}");
        let name = inside(node, "second", "nslookup task20 && nslookup task20 169.254.1.53")?.ok()?;
        ensure!(name.contains("10.0.2.20"), "{name}");
        anyhow::Ok(())
    };
    is_closed()?;
    // With a second network that is not internal, the container has the node's own addresses, too.
    node.docker_ok(&["network", "connect", "--ip", "10.0.1.10", "app", "second"])?;
    is_closed()?;
    let response = get(&node.address().to_string())?;
    ensure!(response.contains("hostname"), "{response}");
    for key in ["published/web", "published/names", "endpoint/inside/task20"] {
        fixture.request(&format!("remove {key}"))?;
    }
    node.docker_ok(&["rm", "-f", "first", "second"])?;
    Ok(())
}
