//! Tests the probes with real sockets on 127.0.0.x. The tests check results, never timing.

mod take_over;

use super::*;
use crate::core::keys::Keys;
use crate::core::probe_spec::Peer;

const TIMEOUT: Duration = Duration::from_secs(30);

struct NoopSink;

impl Sink for NoopSink {
    fn silent(&mut self, _: u32) {}

    fn mark(&mut self, _: u32, _: bool) {}

    fn lease(&mut self, _: u32, _: &LeaseStatus, _: Option<u64>) {}

    fn may_hold(&mut self, _: u32, _: bool) -> bool {
        true
    }
}

struct Cluster {
    probes: BTreeMap<u32, Probe>,
    watched: BTreeMap<u32, watch::Sender<Arc<ProbeSpec>>>,
}

fn config(index: u32) -> ProbeConfig {
    // The kernel could give an ephemeral port to another test while the probe is stopped.
    let port = skep_sim::free_address().port();
    let bind = SocketAddr::from(([127, 0, 0, 100 + index as u8], port));
    ProbeConfig {
        bind,
        self_index: index,
    }
}

/// Starts probes with these indexes and keys, and then configures them as each other's peers.
fn cluster(keys: &[(u32, [u8; 32])]) -> Cluster {
    let mut cluster = Cluster {
        probes: BTreeMap::new(),
        watched: BTreeMap::new(),
    };
    for &(index, key) in keys {
        let (watched, receiver) = watch::channel(Arc::new(ProbeSpec {
            keys: Keys::new([key]),
            ..ProbeSpec::default()
        }));
        let probe = start(config(index), receiver, Box::new(NoopSink)).unwrap();
        cluster.probes.insert(index, probe);
        cluster.watched.insert(index, watched);
    }
    let list = |(index, probe): (&u32, &Probe)| Peer {
        index: *index,
        address: probe.local_addr(),
    };
    let peers: Vec<Peer> = cluster.probes.iter().map(list).collect();
    cluster.reconfigure(|watched| watched.peers.clone_from(&peers));
    cluster
}

impl Cluster {
    /// Changes the configuration of every node.
    fn reconfigure(&self, change: impl Fn(&mut ProbeSpec)) {
        for watched in self.watched.values() {
            watched.send_modify(|watched| change(Arc::make_mut(watched)));
        }
    }

    async fn until(&mut self, index: u32, marked: &[u32]) {
        let probe = self.probes.get_mut(&index).unwrap();
        let count = self.watched[&index].borrow().peers.len() - 1;
        let wait = probe.alive.wait_for(|alive| {
            let dead: Vec<u32> = alive
                .iter()
                .filter(|(_, alive)| !**alive)
                .map(|(index, _)| *index)
                .collect();
            alive.len() == count && dead == marked
        });
        let outcome = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(outcome.is_ok(), "node {index} never marked exactly {marked:?}");
    }

    async fn until_alive(&mut self, index: u32, by: &[u32]) {
        let probe = self.probes.get_mut(&index).unwrap();
        let wait = probe.rtt.wait_for(|rtt| rtt.keys().eq(by));
        let outcome = tokio::time::timeout(TIMEOUT, wait).await;
        assert!(
            outcome.is_ok(),
            "node {index} never had exactly these live peers: {by:?}"
        );
    }
}

#[tokio::test]
async fn stopped_probe_is_marked_until_restarted() {
    let key = [7; 32];
    let mut cluster = cluster(&[(1, key), (2, key), (3, key)]);
    cluster.until_alive(1, &[2, 3]).await;
    cluster.until_alive(2, &[1, 3]).await;
    let dead = cluster.probes.remove(&3).unwrap();
    let address = dead.local_addr();
    drop(dead);
    cluster.until(1, &[3]).await;
    cluster.until(2, &[3]).await;
    // By now, the aborted task has released the address.
    let again = ProbeConfig {
        bind: address,
        ..config(3)
    };
    let probe = start(again, cluster.watched[&3].subscribe(), Box::new(NoopSink)).unwrap();
    cluster.probes.insert(3, probe);
    for index in 1..=3 {
        cluster.until(index, &[]).await;
    }
    cluster.until_alive(3, &[1, 2]).await;
}

#[tokio::test]
async fn node_with_wrong_key_is_ignored() {
    let mut cluster = cluster(&[(1, [7; 32]), (2, [7; 32]), (3, [8; 32])]);
    cluster.until(1, &[3]).await;
    cluster.until(2, &[3]).await;
    cluster.until_alive(1, &[2]).await;
    // The node receives from no peer at all, so it marks none.
    assert!(cluster.probes[&3].alive.borrow().values().all(|alive| *alive));
}

#[tokio::test]
async fn a_peer_that_is_removed_is_forgotten() {
    let key = [7; 32];
    let mut cluster = cluster(&[(1, key), (2, key), (3, key)]);
    cluster.until_alive(1, &[2, 3]).await;
    cluster.reconfigure(|watched| watched.peers.retain(|peer| peer.index != 3));
    cluster.until(1, &[]).await;
    cluster.until_alive(1, &[2]).await;
}

#[tokio::test]
async fn keys_change_while_probes_run() {
    let old = [7; 32];
    let new = [8; 32];
    let mut cluster = cluster(&[(1, old), (2, old), (3, old)]);
    cluster.until_alive(1, &[2, 3]).await;
    for keys in [vec![old, new], vec![new, old], vec![new]] {
        let keys = Keys::new(keys);
        cluster.reconfigure(|watched| watched.keys = keys.clone());
    }
    // A node that receives only from peers with the new key must know that key, too.
    let dead = cluster.probes.remove(&3).unwrap();
    let address = dead.local_addr();
    drop(dead);
    cluster.until(1, &[3]).await;
    let spec_channel = watch::channel(Arc::new(ProbeSpec {
        keys: Keys::new([new]),
        ..ProbeSpec::clone(&cluster.watched[&3].borrow())
    }));
    let again = ProbeConfig {
        bind: address,
        ..config(3)
    };
    let probe = start(again, spec_channel.1, Box::new(NoopSink)).unwrap();
    cluster.probes.insert(3, probe);
    cluster.until(1, &[]).await;
    cluster.until_alive(3, &[1, 2]).await;
}

#[tokio::test]
async fn a_stop_frees_the_port_while_the_handle_still_exists() {
    let cluster = cluster(&[(1, [7; 32])]);
    let old = &cluster.probes[&1];
    let start_again = || {
        let config = ProbeConfig {
            bind: old.local_addr(),
            self_index: 1,
        };
        start(config, cluster.watched[&1].subscribe(), Box::new(NoopSink))
    };
    assert!(matches!(start_again(), Err(ProbeError::Bind { .. })));
    old.stop().await;
    start_again().unwrap();
}
