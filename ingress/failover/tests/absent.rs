//! Tests that probes are still sent while many nodes of the local network are switched off. The test needs
//! root, and runs in a temporary network namespace.

use std::net::{SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use skep_failover::{DEFAULT_PORT, Keys, LeaseStatus, Peer, ProbeConfig, ProbeSpec, Sink, start};
use tokio::sync::watch;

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

/// Moves this thread to a network 192.0.2.0/24 in which nobody answers ARP.
fn enter_empty_network() {
    unshare(CloneFlags::CLONE_NEWNET).expect("make a network namespace (are you root?)");
    let script = "ip link add eth0 up type veth peer name far; ip link set far up; ip link set lo up; \
                  ip address add 192.0.2.1/24 dev eth0";
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.expect("run ip").success());
}

/// How many datagrams the kernel has refused in this namespace because their socket's send buffer was full.
fn refused_datagrams() -> u64 {
    let counters = std::fs::read_to_string("/proc/thread-self/net/snmp").expect("read the counters");
    let mut lines = counters.lines().filter(|line| line.starts_with("Udp:"));
    let names = lines.next().expect("names");
    let values = lines.next().expect("values");
    let mut pairs = names.split(' ').zip(values.split(' '));
    let (_, value) = pairs.find(|(name, _)| *name == "SndbufErrors").expect("counter");
    value.parse().expect("a number")
}

#[test]
fn probes_to_dead_nodes_do_not_fill_send_buffer() {
    enter_empty_network();
    let live_peer = UdpSocket::bind("192.0.2.1:0").unwrap();
    live_peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    let dead = (3..=16).map(|last| SocketAddr::from(([192, 0, 2, last], DEFAULT_PORT)));
    let addresses = [live_peer.local_addr().unwrap()].into_iter().chain(dead);
    let peers = (2..)
        .zip(addresses)
        .map(|(index, address)| Peer { index, address });
    let (_sender, watched) = watch::channel(Arc::new(ProbeSpec {
        keys: Keys::new([[7; 32]]),
        peers: peers.collect(),
        ..ProbeSpec::default()
    }));
    let config = ProbeConfig {
        bind: ([192, 0, 2, 1], DEFAULT_PORT).into(),
        self_index: 1,
    };
    let _probe = start(config, watched, Box::new(NoopSink)).unwrap();
    // Each of 30 rounds sends a probe and an echo. ARP gives up after as many rounds.
    for _ in 0..60 {
        live_peer.recv(&mut [0; 2048]).unwrap();
    }
    assert_eq!(refused_datagrams(), 0);
}
