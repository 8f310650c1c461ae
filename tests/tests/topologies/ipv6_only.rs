//! Hosts without IPv4.

use anyhow::{Result, ensure};
use skep_tests::{client, swarm};

use crate::checks::{egress, responses, skep_test_network};
use crate::fixture::{Fixture, HOST_PORT, MESH_PORT, TIMEOUT, eventually, sh, words};
use crate::nat::second_manager;

const HAS_ADVERTISED_ROUTE: &str = "ip -6 route show default | grep 'proto ra'";

pub fn connect(fixture: &Fixture) -> Result<()> {
    fixture.on_nodes("ip -4 address flush dev eth0; ip address add 2001:db8:50::$N/64 dev eth0 nodad")?;
    fixture.on_client(
        "mount -t tmpfs tmpfs /run
        sysctl -qw net.ipv6.conf.all.forwarding=1
        ip address add 2001:db8:50::250/64 dev eth0 nodad
        ip address add 2001:db8:99::1/128 dev lo
        echo 'interface eth0 { AdvSendAdvert on; MinRtrAdvInterval 3; MaxRtrAdvInterval 4; AdvDefaultLifetime 60; };' >/run/radvd.conf
        radvd --config /run/radvd.conf --pidfile /run/radvd.pid --logmethod none >/dev/null",
    )?;
    eventually("a router advertisement", || {
        fixture.on_nodes(HAS_ADVERTISED_ROUTE)
    })
}

pub fn checks(fixture: &Fixture) -> Result<()> {
    // The hosts forward IPv6 by now, but only for containers, and still learn routes.
    fixture.on_nodes("ip6tables -S FORWARD | grep -e '-P FORWARD DROP'")?;
    fixture.on_nodes("sysctl -qw net.ipv6.conf.eth0.accept_ra=1; ip -6 route flush proto ra; ip -6 neighbour flush nud permanent")?;
    eventually("a router advertisement", || {
        fixture.on_nodes(HAS_ADVERTISED_ROUTE)
    })?;
    egress(fixture)?;
    egress_from_overlays(fixture)?;
    other_node_is_reachable(fixture)?;
    skep_test_network(fixture)?;
    second_manager(fixture)?;
    only_public_addresses_are_reported(fixture)?;
    input_rules_close_host_ports(fixture)
}

/// Uses node 2, because the node keeps the proxy afterwards, and later checks need node 1 without it.
fn input_rules_close_host_ports(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(2);
    let url = format!("http://[2001:db8:50::2]:{HOST_PORT}/");
    let get = || fixture.cluster.client.testbox(&["get", &url]);
    eventually("the client's address", || {
        responses(&get()?, 1, Some("2001:db8:50::250"))
    })?;
    let rule = format!("INPUT -p tcp --dport {HOST_PORT} -j REJECT --reject-with tcp-reset");
    sh(&*node.space()?, &format!("ip6tables -w -A {rule}"))?;
    eventually("the refusal", || {
        let replies = client::replies(&get()?)?;
        ensure!(replies[0].error == "refused", "{replies:?}");
        Ok(())
    })?;
    sh(&*node.space()?, &format!("ip6tables -w -D {rule}"))?;
    eventually("the proxy", || responses(&get()?, 1, None))
}

fn egress_from_overlays(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(1);
    fixture.docker("network create --driver overlay --ipv6 one")?;
    fixture.docker("network create --driver overlay --subnet fd00:2::/64 two")?;
    let options = "--network one --network two --constraint node.hostname==node1";
    let task = swarm::create(&fixture.cluster, "app", &words(options), "1/1")?.remove(0);
    let get = |host: &str| {
        node.engine(&words(&format!(
            "exec {} skep-testbox get http://{host}/",
            task.id
        )))
    };
    eventually("egress", || {
        responses(&get(fixture.topology.internet)?, 1, Some("2001:db8:50::1"))
    })?;
    sh(&*node.space()?, "ip route add unreachable 2001:db8:98::/64")?;
    let replies = client::replies(&get("[2001:db8:98::1]")?)?;
    ensure!(replies[0].error == "refused", "without a route: {replies:?}");

    // The host's route to the task must not open the network to anybody else.
    let address = sh(
        &*node.space()?,
        "ip -6 route show proto 83 | grep -o '^fd00:2:[^ ]*'",
    )?;
    let url = format!("http://[{address}]:81/");
    fixture.on_client("ip route add fd00:2::/64 via 2001:db8:50::1")?;
    let replies = client::replies(
        &fixture
            .cluster
            .client
            .testbox(&["get", &url, "--timeout-ms", "500"])?,
    )?;
    ensure!(replies[0].error == "timeout", "from outside: {replies:?}");
    Ok(())
}

fn other_node_is_reachable(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(1);
    let get = format!("skep-testbox get http://[2001:db8:50::2]:{MESH_PORT}/ --count 10");
    eventually(&get, || {
        responses(&fixture.in_task(node, &get)?, 2, Some("2001:db8:50::1"))
    })?;
    node.skep(&words("metrics on"))?;
    let scrape = words("busybox wget -q -O /dev/null http://[2001:db8:50::2]:7946/metrics");
    eventually("metrics", || node.exec(&scrape)?.ok().map(drop))
}

/// The connectivity tests between the nodes must work over IPv6, too.
fn only_public_addresses_are_reported(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(1);
    swarm::wait_for_nodes(node, 2, TIMEOUT)?;
    eventually("the findings", || {
        let status = node.skep(&words("status --all"))?;
        ensure!(
            status.contains("cross public addresses") && !status.contains("UDP 4789"),
            "{status}"
        );
        Ok(())
    })
}
