//! Tests with BIRD that a node advertises its anycast address only while it can serve.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, slow};
use skep_tests::{swarm, until};

use super::fixture::Cloud;
use crate::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cloud>] = &[slow("cloud_bgp_route_follows_the_node", route_follows_the_node)];

const ANYCAST: &str = "192.0.2.179";
/// Takes a directory, a name and the configuration.
const BIRD: &str = "cd $0; echo \"$2\" >$1.conf; exec bird -f -c $1.conf -s $1.sock";

fn config(kernel: &str, local: u8, neighbor: u8, channel: &str) -> String {
    format!(
        "router id 192.168.50.{local};
         protocol device {{ }}
         protocol kernel {{ {kernel} }}
         protocol bgp {{
             local as 65{local:03}; neighbor 192.168.50.{neighbor} as 65{neighbor:03};
             connect delay time 1; connect retry time 2; error wait time 1, 2;
             ipv4 {{ {channel} }};
         }}"
    )
}

fn route_follows_the_node(cloud: &Cloud) -> Result<()> {
    let manager = cloud.cluster.node(1);
    let node = cloud.cluster.node(2);
    let router = &cloud.cluster.client;
    let dir = tempfile::tempdir()?;
    let path = dir.path().to_string_lossy();
    let export = format!("import none; export where net = {ANYCAST}/32;");
    let on_node = config(
        "kernel table 7946; learn; ipv4 { import all; export none; };",
        2,
        250,
        &export,
    );
    let on_router = config("ipv4 { export all; };", 250, 2, "import all; export none;");
    let _daemons = [
        node.start_program(&["sh", "-ec", BIRD, &path, "node", &on_node])?,
        router.start_program(&["sh", "-ec", BIRD, &path, "router", &on_router])?,
    ];
    let wait_for = |what: &str, is_advertised: bool| {
        until(what, DEFAULT_TIMEOUT, || {
            let route = router.exec(&["ip", "route", "show", ANYCAST])?.ok()?;
            Ok((route.contains("via 192.168.50.2 ") == is_advertised).then_some(()))
        })
    };
    node.exec(&["ip", "address", "add", ANYCAST, "dev", "lo"])?.ok()?;
    wait_for("the route", true)?;
    let url = format!("http://{ANYCAST}:8080/");
    until(&url, DEFAULT_TIMEOUT, || {
        router.get(&url, 1)?[0].server_info().map(Some)
    })?;

    for (availability, is_advertised) in [("drain", false), ("active", true)] {
        manager.docker_ok(&["node", "update", "--availability", availability, node.name()])?;
        wait_for(availability, is_advertised)?;
    }

    node.stop_agent(Signal::SIGTERM)?;
    let table = node.exec(&["ip", "route", "show", "table", "7946"])?.ok()?;
    node.start_agent()?;
    ensure!(table.contains(ANYCAST), "the route ended with the agent");

    // The nodes lose each other, but the BGP session stays up.
    for is_partitioned in [true, false] {
        for node in &cloud.cluster.nodes {
            node.set_isolated(is_partitioned)?;
        }
        wait_for(
            &format!("the route with is_partitioned={is_partitioned}"),
            !is_partitioned,
        )?;
    }
    swarm::wait_for_nodes(manager, 3, DEFAULT_TIMEOUT).map(drop)
}
