//! Tests kernel WireGuard devices, if the kernel supports them. The test needs root, and runs in a temporary
//! network namespace. `userspace.rs` tests user-space devices.

mod userspace;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use skep_wireguard::device::{Change, Device, Peer};
use skep_wireguard::kernel;
use skep_wireguard::key::PrivateKey;
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

fn ip(line: &str) -> bool {
    let done = Command::new("ip").args(line.split(' ')).output().expect("run ip");
    done.status.success()
}

struct Endpoint {
    name: &'static str,
    key: PrivateKey,
    port: u16,
    address: Ipv4Addr,
}

impl Endpoint {
    fn new(name: &'static str, port: u16, address: Ipv4Addr) -> Self {
        Self {
            name,
            key: PrivateKey::generate(),
            port,
            address,
        }
    }

    fn with_peer(&self, peer: &Endpoint) -> Device {
        let peer_config = Peer {
            endpoint: SocketAddr::from((Ipv4Addr::LOCALHOST, peer.port)),
            address: peer.address,
        };
        Device {
            private_key: Some(self.key.clone()),
            port: self.port,
            peers: BTreeMap::from([(peer.key.public(), peer_config)]),
        }
    }
}

#[test]
fn kernel_devices_complete_handshake() {
    unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace: run it as root");
    let has = kernel::is_supported().expect("check support");
    assert_eq!(has, ip("link add other type wireguard"), "what ip(8) says");
    assert!(!ip("link show skep-wg-test"), "the trial is left behind");
    if !has {
        println!("this kernel has no WireGuard");
        return;
    }
    assert!(ip("link set lo up"));
    let ends = [
        Endpoint::new("one", 7001, Ipv4Addr::new(240, 0, 0, 1)),
        Endpoint::new("two", 7002, Ipv4Addr::new(240, 0, 0, 2)),
    ];
    for (end, peer) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
        let desired = end.with_peer(peer);
        let change = desired.diff_from(&Device::default()).expect("a change");
        let missing = kernel::set(end.name, &change).expect_err("there is no device");
        assert_eq!(missing.raw_os_error(), Some(libc::ENODEV));
        assert!(ip(&format!("link add {} type wireguard", end.name)));
        kernel::set(end.name, &change).expect("set");
        assert_eq!(kernel::get(end.name).expect("get").device, desired);
        assert!(ip(&format!("link set {} up", end.name)));
    }
    let start = Instant::now();
    let other = ends[1].key.public();
    while !kernel::get("one").expect("get").handshakes.contains_key(&other) {
        assert!(start.elapsed() < TIMEOUT, "no handshake");
        std::thread::sleep(Duration::from_millis(50));
    }
    let alone = Change {
        remove: vec![other],
        ..Change::default()
    };
    kernel::set("one", &alone).expect("remove the peer");
    assert_eq!(kernel::get("one").expect("get").device.peers, BTreeMap::new());
    let missing = kernel::get("three").expect_err("there is none");
    assert_eq!(missing.raw_os_error(), Some(nix::errno::Errno::ENODEV as i32));
}
