//! Tests managers behind `ufw limit 2377/tcp`.

use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, swarm, wait};

pub const TESTS: &[Test<()>] = &[slow("managers_recover_behind_a_rate_limit", |()| run())];

/// The rules that ufw writes.
const LIMIT: &str = "new='INPUT ! -i lo -p tcp --dport 2377 -m conntrack --ctstate NEW -m recent'
iptables -A $new --set; iptables -A $new --update --seconds 30 --hitcount 6 -j REJECT";
/// Uses up the limit of each other manager.
const EXCEED: &str = "for host in 192.168.50.{1,2,3}{,,,,,}; do (: </dev/tcp/$host/2377) || true; done";

fn run() -> Result<()> {
    let cluster = Cluster::builder("ratelimit").nodes(3).build()?;
    swarm::form_with_managers(&cluster, 3)?;
    for script in [LIMIT, EXCEED] {
        for node in &cluster.nodes {
            node.exec(&["bash", "-ec", script])?.ok()?;
        }
    }
    cluster.node(1).restart_agent()?;
    let (_, took) = wait::every(
        Duration::from_secs(2),
        "three working managers",
        Duration::from_secs(240),
        || {
            for node in &cluster.nodes {
                let nodes = node.docker_ok(&["node", "ls"])?;
                ensure!(
                    nodes.matches("Reachable").count() == 2 && nodes.matches("Ready").count() == 3,
                    "{nodes}"
                );
            }
            Ok(Some(()))
        },
    )?;
    println!("the managers work after {took:.0?}");
    Ok(())
}
