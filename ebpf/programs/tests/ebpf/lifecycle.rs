//! Tests how the eBPF programs are attached, synchronized, taken over by a new agent, and removed. Also
//! covers a changed map layout, vanishing interfaces, and a port that cannot be published. See `restarts.rs`
//! for the effect on traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData};
use skep_ebpf_common::{
    ENDPOINT_VIP, EndpointKey, EndpointValue, PublishedKey, PublishedValue, map_spec, maps,
};
use skep_ebpf_loader::*;

use crate::lab::{Lab, Node};
use crate::netns::NetNs;
use crate::workloads::published;

const VNI: u32 = 4097;

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 1, last)
}

fn lab(hook: Hook) -> Lab {
    let mut lab = Lab::with_hook(1, hook);
    lab.network(VNI, "10.0.1.0/24", true);
    lab.container(0, &[(VNI, address(3))]);
    lab.container(0, &[(VNI, address(4))]);
    lab.tables.services.push(ServiceEntry {
        vni: VNI,
        vip: IpAddr::V4(address(2)),
        backends: vec![IpAddr::V4(address(3)), IpAddr::V4(address(4))],
        prefers_local: false,
    });
    lab.tables.published.push(PublishedEntry {
        ingress_vni: VNI,
        ..published(8080, [(address(3), 1)])
    });
    lab
}

fn pins(node: &Node) -> BTreeSet<String> {
    let entries = std::fs::read_dir(node.pins()).expect("pins");
    entries
        .map(|entry| entry.expect("a pin").file_name().to_string_lossy().into_owned())
        .collect()
}

fn read<K: aya::Pod + Ord, V: aya::Pod>(node: &Node, map: map_spec::Map<K, V>) -> BTreeMap<K, V> {
    let data = MapData::from_pin(node.pin(map)).expect("pinned");
    let map: HashMap<MapData, K, V> = Map::HashMap(data).try_into().expect("typed");
    map.iter().collect::<Result<_, _>>().expect("read")
}

/// Counts our programs on an interface's ingress, as another tool sees them.
fn attached_count(space: &NetNs, interface: &str, hook: Hook) -> usize {
    match hook {
        Hook::Tcx => {
            let (_, programs) = space
                .run(|| {
                    let interface = std::ffi::CString::new(interface).expect("a name");
                    aya::programs::SchedClassifier::query_tcx(
                        interface.as_c_str(),
                        aya::programs::TcAttachType::Ingress,
                    )
                })
                .expect("query");
            programs.len()
        }
        Hook::Clsact => {
            let output = Command::new("tc")
                .args(["-n", &space.name, "filter", "show", "dev", interface, "ingress"])
                .output()
                .expect("tc");
            String::from_utf8_lossy(&output.stdout)
                .matches("handle 0x736b65")
                .count()
        }
    }
}

/// Waits until `count` of our programs are attached. The kernel releases an unpinned link in a work queue.
fn wait_for_attached_count(space: &NetNs, interface: &str, hook: Hook, count: usize) {
    for _ in 0..100 {
        if attached_count(space, interface, hook) == count {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!(
        "{interface} has {} programs, not {count}",
        attached_count(space, interface, hook)
    );
}

fn vip(node: &Node) -> Option<EndpointValue> {
    let key = EndpointKey {
        network: VNI,
        address: skep_ebpf_common::Address::v4(u32::from_ne_bytes(address(2).octets())),
    };
    read(node, maps::ENDPOINTS).remove(&key)
}

fn full_lifecycle(hook: Hook) {
    let mut lab = lab(hook);
    let veth = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    let report = lab.sync().remove(0);
    let attached: BTreeSet<u32> = report.attached.iter().copied().collect();
    assert!(
        attached.contains(&veth) && attached.contains(&lab.nodes[0].uplink),
        "{report:?}"
    );
    assert_eq!(attached_count(&lab.nodes[0].space, "v1x0", hook), 1);
    assert_eq!(
        vip(&lab.nodes[0]).map(|v| (v.kind, v.backends)),
        Some((ENDPOINT_VIP, 2))
    );
    assert_eq!(
        lab.sync().remove(0),
        SyncReport::default(),
        "nothing is left to do"
    );
    carries_traffic(&lab);

    // One port that this version cannot serve does not affect the others.
    lab.tables.published.push(PublishedEntry {
        algorithm: backend_rows::ALGORITHM + 1,
        ..published(9090, [(address(3), 1)])
    });
    lab.tables.services[0].backends.pop();
    let tables = lab.tables_of(0);
    let report = lab.nodes[0].with(|d| d.sync(&tables)).expect("sync");
    assert_eq!(
        report.refused.iter().map(|(port, _)| *port).collect::<Vec<_>>(),
        [9090]
    );
    assert_eq!(vip(&lab.nodes[0]).map(|v| v.backends), Some(1));
    lab.tables.published.pop();

    take_over(&mut lab, hook, veth);

    another_layout(&mut lab, hook);

    let node = &mut lab.nodes[0];
    let datapath = node.datapath.take().expect("open");
    node.space.run(|| datapath.close(true)).expect("close");
    assert!(!node.pins().exists());
    for interface in ["v2x0", "eth0", "skep1", "skep-vxlan"] {
        wait_for_attached_count(&node.space, interface, hook, 0);
    }
}

/// Checks traffic from outside to a published port, and the refusal between the two containers.
fn carries_traffic(lab: &Lab) {
    let listener = lab.containers[0]
        .space
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .expect("listen");
    let connect = |from: &NetNs, to: &str| from.run(|| TcpStream::connect(to));
    let mut stream = connect(&lab.client, "192.0.2.1:8080").expect("connect");
    let (mut served, peer) = listener.accept().expect("accept");
    assert_eq!(
        peer.ip(),
        stream.local_addr().expect("address").ip(),
        "the client's own address"
    );
    served.write_all(b"here").expect("send");
    let mut output = [0; 4];
    stream.read_exact(&mut output).expect("receive");
    assert_eq!(&output, b"here");
    let refused = connect(&lab.containers[1].space, "10.0.1.3:80").expect_err("the ingress network");
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
}

/// An agent stops, an interface is deleted and its index is reused by a foreign interface, and a new agent
/// starts.
fn take_over(lab: &mut Lab, hook: Hook, veth: u32) {
    let before: BTreeMap<PublishedKey, PublishedValue> = read(&lab.nodes[0], maps::PUBLISHED);
    assert_eq!(before.len(), 1);
    drop(lab.nodes[0].datapath.take());
    assert_eq!(
        attached_count(&lab.nodes[0].space, "v2x0", hook),
        1,
        "it goes on forwarding"
    );
    lab.nodes[0].space.ip("link del v1x0");
    lab.nodes[0].space.ip(&format!(
        "link add foreign index {veth} type veth peer name other"
    ));
    lab.nodes[0].open();
    assert_eq!(attached_count(&lab.nodes[0].space, "foreign", hook), 0);
    assert_eq!(
        attached_count(&lab.nodes[0].space, "v2x0", hook),
        1,
        "replaced, not doubled"
    );
    assert_eq!(read(&lab.nodes[0], maps::PUBLISHED), before);

    lab.containers.remove(0);
    lab.tables.services[0].backends = vec![IpAddr::V4(address(4))];
    let report = lab.sync().remove(0);
    assert!(
        report.attached.is_empty() && report.detached.is_empty(),
        "{report:?}"
    );
    let left = pins(&lab.nodes[0]);
    assert!(
        !left.iter().any(|pin| pin.ends_with(&format!("_{veth}"))),
        "{left:?}"
    );
}

/// An agent with another map layout starts. The old programs are removed once the new tables are complete.
fn another_layout(lab: &mut Lab, hook: Hook) {
    let older = lab.nodes[0].pins();
    drop(lab.nodes[0].datapath.take());
    lab.nodes[0].build.layout += 1;
    lab.nodes[0].open();
    assert!(older.exists());
    assert_eq!(
        attached_count(&lab.nodes[0].space, "skep-vxlan", hook),
        1,
        "the old one still"
    );
    lab.sync();
    assert!(!older.exists());
    for interface in ["v2x0", "eth0", "skep1", "skep-vxlan"] {
        wait_for_attached_count(&lab.nodes[0].space, interface, hook, 1);
    }
}

#[test]
fn full_lifecycle_with_tcx() {
    full_lifecycle(Hook::Tcx);
}

#[test]
fn full_lifecycle_with_clsact() {
    full_lifecycle(Hook::Clsact);
}

#[test]
fn a_map_of_another_build_is_refused() {
    let mut lab = lab(kernel_hook());
    drop(lab.nodes[0].datapath.take());
    let nodes = lab.nodes[0].pin(maps::NODES);
    let networks = lab.nodes[0].pin(maps::NETWORKS);
    let kept = lab.nodes[0].pins().join("kept");
    std::fs::rename(&nodes, &kept).expect("rename");
    std::fs::rename(&networks, &nodes).expect("rename");
    let config = lab.nodes[0].config.clone();
    let error = lab.nodes[0]
        .space
        .run(|| Datapath::open(config, kernel_hook()))
        .expect_err("another size");
    assert!(error.to_string().contains(maps::NODES.name()), "{error}");
    std::fs::rename(&nodes, &networks).expect("rename");
    std::fs::rename(&kept, &nodes).expect("rename");
    lab.nodes[0].open();
}
