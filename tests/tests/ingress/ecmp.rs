//! Tests nodes that share one address behind a router (ECMP). When a node dies, no connection may be lost.

use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::router::{ANYCAST_ADDRESS, REMOTE_CLIENT, Router};
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, SessionKind, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;
use super::sessions::{SessionGroup, check_sessions};

pub const TESTS: &[Test<Fixture>] = &[slow(
    "connections_survive_death_of_ecmp_node",
    connections_survive_death_of_ecmp_node,
)];

/// The time that a router needs to detect a dead node.
const ROUTER_DETECTION_TIME: Duration = Duration::from_millis(800);

fn connections_survive_death_of_ecmp_node(fixture: &Fixture) -> Result<()> {
    fixture.create("behind", 4, 8091, &["--constraint", "node.hostname!=node5"])?;
    let router = Router::start(&fixture.cluster)?;
    // All nodes have the address, so nodes that were not dialed send the data that an idle client waits for.
    for node in &fixture.cluster.nodes {
        router.prepare(node)?;
    }
    let three: Vec<&Node> = [3, 4, 5].map(|number| fixture.node(number)).to_vec();
    router.spread(&three)?;
    let address = ANYCAST_ADDRESS.to_string();
    // A node learns of the address at its next check. Until then, its own stack responds.
    until("responses that see the client", DEFAULT_TIMEOUT, || {
        for reply in fixture
            .cluster
            .client
            .get(&format!("http://{address}:8091/"), 20)?
        {
            let seen = reply.server_info()?;
            ensure!(seen.client == REMOTE_CLIENT.to_string(), "{seen:?}");
        }
        Ok(Some(()))
    })?;
    let kinds = [
        (SessionKind::Idle, 100, 0),
        (SessionKind::Echo, 50, 5),
        (SessionKind::Stream, 20, 0),
        (SessionKind::Udp, 10, 10),
    ];
    let crowd = SessionGroup::start(fixture, &format!("{address}:8091"), &kinds)?;
    std::thread::sleep(Duration::from_secs(1));
    let killed_ms = fixture.cluster.kill_now(&[5])?;
    std::thread::sleep(ROUTER_DETECTION_TIME);
    router.spread(&three[..2])?;
    std::thread::sleep(Duration::from_secs(3));
    check_sessions(&crowd.stop()?, killed_ms, &std::collections::BTreeSet::new())?;
    for node in fixture.cluster.live_nodes() {
        let off = format!("{address}/32");
        node.exec(&["ip", "address", "del", &off, "dev", "lo"])?.ok()?;
    }
    drop(router);
    fixture.revive()?;
    fixture.remove(&["behind"])
}
