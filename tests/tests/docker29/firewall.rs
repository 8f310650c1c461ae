//! Tests the administrator's rules for the routing mesh, on a host without the chain `DOCKER-USER`.

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[slow(
    "host_rules_apply_unless_docker_filters_the_bridge",
    host_rules_apply_unless_docker_filters_the_bridge,
)];

/// The chain whose last rule is Docker's verdict on new connections to the bridge.
const BRIDGE_CHAIN: &str = "filter-forward-in__docker_gwbridge";
const BAN: &str = "FORWARD -p tcp --dport 8080 -j REJECT";

fn host_rules_apply_unless_docker_filters_the_bridge(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    let sh = |script: &str| node.exec(&["sh", "-ec", script])?.ok();
    let set_verdict = |verdict: &str| {
        sh(&format!(
            "nft 'flush chain ip docker-bridges {BRIDGE_CHAIN}
                add rule ip docker-bridges {BRIDGE_CHAIN} counter {verdict}'"
        ))
    };
    let expect = |what: &str, error: &str| {
        let url = format!("http://{}:8080/", node.address());
        until(what, DEFAULT_TIMEOUT, || {
            let replies = cluster.client.get(&url, 1)?;
            ensure!(replies[0].error == error, "{replies:?}");
            Ok(Some(()))
        })
    };
    let check = || {
        set_verdict("accept")?;
        sh(&format!("iptables -P FORWARD DROP; iptables -A {BAN}"))?;
        expect("the ban", "refused")?;
        sh(&format!("iptables -D {BAN}"))?;
        expect("a response despite the policy", "")?;
        sh(&format!("iptables -I {BAN}"))?;
        expect("the second ban", "refused")?;

        set_verdict("drop")?;
        expect("a response that bypasses the ban", "")?;
        let report = node.skep_output(&["doctor"])?;
        ensure!(report.stdout.contains("gwbridge-filtered"), "{report}");
        Ok(())
    };
    sh("nft list table ip docker-bridges >/run/docker-bridges.nft")?;
    let result = check();
    sh("iptables -P FORWARD ACCEPT; iptables -F FORWARD
        nft delete table ip docker-bridges; nft -f /run/docker-bridges.nft")?;
    result
}
