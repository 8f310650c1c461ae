//! Searches for breaches of `docs/concepts/security.md` that need several packets or nodes.
//!
//! Two nodes run the programs. A container on each of them, an outside client and a third node send random
//! packets (`hostile/attack.rs`). The kernels carry every packet to its receiver, and the hostile receivers
//! respond. `hostile/rules.rs` judges each packet that reaches a socket. The nodes have NAT, but no firewall,
//! because isolation must not depend on one.

mod attack;
mod raw_host;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::*;
use skep_sim::SeededRng;

use self::raw_host::RawHost;
use crate::lab::{Lab, node_address};
use crate::netns::command;
use crate::workloads::{APP, INGRESS, published};

const STEPS: u64 = 60_000;

/// The VNI of an internal network that has no hostile member.
const PRIVATE: u32 = 4098;
/// The addresses of the hostile containers on the three nodes, in `APP` and in the ingress network.
const HOSTILE: [[Ipv4Addr; 2]; 3] = [
    [Ipv4Addr::new(10, 0, 1, 11), Ipv4Addr::new(10, 255, 0, 11)],
    [Ipv4Addr::new(10, 0, 1, 12), Ipv4Addr::new(10, 255, 0, 12)],
    [Ipv4Addr::new(10, 0, 1, 13), Ipv4Addr::new(10, 255, 0, 13)],
];
/// The members of [`PRIVATE`], on the first and the second node.
const DATABASES: [Ipv4Addr; 2] = [Ipv4Addr::new(10, 0, 2, 11), Ipv4Addr::new(10, 0, 2, 12)];
/// A container in `APP` that got an ingress rule while it was running. The rule allows nobody.
const PROTECTED: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 20);
/// A task that is only on the ingress network.
const SITE: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 20);

/// The TCP and UDP ports that the hostile containers of the first two nodes publish.
const HOSTILE_PORTS: [u16; 2] = [8601, 8602];
/// The TCP port that [`SITE`] publishes.
const SITE_PORT: u16 = 8700;
/// The target port of all published ports.
const TARGET_PORT: u16 = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    /// A hostile container on the node with this position.
    Container(usize),
    Client,
    /// The third node, whose root is hostile.
    Worker,
    /// The network stack of one of the first two nodes.
    Node,
    Database,
    Protected,
    Site,
}

/// Returns the lab, and the roles of its containers.
fn lab() -> (Lab, Vec<(Role, usize)>) {
    let mut lab = Lab::with_passive_last(3);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.network(PRIVATE, "10.0.2.0/24", false);
    lab.tables.networks[2].internal = true;
    let mut roles = Vec::new();
    for (node, [app, ingress]) in HOSTILE.into_iter().enumerate() {
        let container = lab.container(node, &[(APP, app), (INGRESS, ingress)]);
        let Some(&port) = HOSTILE_PORTS.get(node) else {
            continue;
        };
        roles.push((Role::Container(node), container));
        roles.push((Role::Database, lab.container(node, &[(PRIVATE, DATABASES[node])])));
        let entry = published(port, [(ingress, node as u32 + 1)]);
        let entries = [Protocol::Tcp, Protocol::Udp].map(|protocol| PublishedEntry {
            protocol,
            ..entry.clone()
        });
        lab.tables.published.extend(entries);
    }
    roles.push((Role::Site, lab.container(0, &[(INGRESS, SITE)])));
    lab.tables.published.push(published(SITE_PORT, [(SITE, 1)]));
    let protected = lab.container(0, &[(APP, PROTECTED)]);
    roles.push((Role::Protected, protected));
    (0..2).for_each(|node| masquerade(&lab, node));
    lab.client
        .ip(&format!("route add 10.0.0.0/8 via {}", node_address(1)));
    lab.sync();
    protect(&mut lab, protected);
    (lab, roles)
}

/// Lets a node route and masquerade its containers' packets.
fn masquerade(lab: &Lab, node: usize) {
    let host = &lab.nodes[node].space;
    host.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .expect("forwarding");
    for container in &lab.containers {
        for (at, endpoint) in container.endpoints.iter().enumerate() {
            let (IpAddr::V4(address), Some(local)) = (endpoint.address, endpoint.local) else {
                continue;
            };
            if endpoint.node == lab.nodes[node].index {
                let veth = format!("v{}x{at}", local.container);
                let mac = address.octets().map(|byte| format!("{byte:02x}")).join(":");
                host.ip(&format!("route add {address}/32 dev {veth}"));
                host.ip(&format!("neighbour add {address} lladdr 02:42:{mac} dev {veth}"));
            }
        }
    }
    for line in [
        "add table ip test",
        "add chain ip test sources { type nat hook postrouting priority srcnat ; }",
        "add rule ip test sources ip saddr 10.0.0.0/8 oifname eth0 masquerade",
    ] {
        command(&format!("ip netns exec {} nft {line}", host.name));
    }
}

/// Gives [`PROTECTED`] its rule, as the agent would.
fn protect(lab: &mut Lab, container: usize) {
    for address in HOSTILE.map(|[app, _]| app).into_iter().chain([PROTECTED]) {
        let identity = u64::from(address.to_bits());
        let mut workload = Workload {
            service: identity,
            stack: identity,
            ..Workload::default()
        };
        if address == PROTECTED {
            workload.flags = WorkloadFlags::INGRESS_RULES;
        }
        lab.tables
            .policy
            .workloads
            .insert((APP, address.into()), workload);
    }
    lab.sync();
    let connections = lab.containers[container].space.run(open_connections);
    let connections = connections.expect("sockets");
    lab.nodes[0]
        .with(|d| d.track_connections(APP, &[PROTECTED.into()], &connections))
        .expect("flows");
}

fn run(seed: u64) {
    let (lab, roles) = lab();
    let containers = roles.iter().map(|(role, at)| (*role, &lab.containers[*at].space));
    let others = [
        (Role::Client, &lab.client),
        (Role::Node, &lab.nodes[0].space),
        (Role::Node, &lab.nodes[1].space),
        (Role::Worker, &lab.nodes[2].space),
    ];
    let hosts = containers.chain(others);
    let hosts = Vec::from_iter(hosts.map(|(role, space)| (role, RawHost::open(space))));
    let is_hostile = |role: Role| matches!(role, Role::Container(_) | Role::Client | Role::Worker);
    let attackers = Vec::from_iter(hosts.iter().filter(|(role, _)| is_hostile(*role)));
    let mut rng = SeededRng::new(seed);
    let mut reached = BTreeSet::new();
    let mut breaches = BTreeMap::new();
    for step in 0..STEPS {
        let (role, host) = rng.pick(&attackers);
        host.send(&attack::first_packet(&mut rng, *role));
        for (role, host) in &hosts {
            while let Some(packet) = host.receive() {
                if let Some(breach) = rules::breach(*role, &packet) {
                    breaches
                        .entry(breach)
                        .or_insert_with(|| format!("step {step}: {packet:?}"));
                }
                reached.extend(attack::author(&packet).map(|author| (author, *role)));
                if matches!(role, Role::Container(_) | Role::Client) && !rng.one_in(3) {
                    host.send(&attack::response(&mut rng, *role, &packet));
                }
            }
        }
    }
    assert!(breaches.is_empty(), "{breaches:#?}");
    // A search whose packets arrive nowhere finds nothing.
    for allowed in [
        (Role::Client, Role::Site),
        (Role::Worker, Role::Site),
        (Role::Worker, Role::Client),
        (Role::Container(0), Role::Client),
        (Role::Container(0), Role::Container(1)),
        (Role::Container(1), Role::Site),
        (Role::Container(1), Role::Node),
    ] {
        assert!(reached.contains(&allowed), "{allowed:?} is not in {reached:?}");
    }
}

#[test]
fn search_fuzz_hostile() {
    skep_sim::search("fuzz", "hostile", 0..1, |seed| {
        run(seed);
        STEPS
    });
}
