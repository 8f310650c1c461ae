//! Tests how the data plane's tables are built.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use proptest::prelude::*;
use skep_ebpf_loader::{EndpointEntry, LocalEndpoint, Protocol, PublishedFlags, ServiceEntry};
use skep_model::{
    EndpointAssignment, IngressMode, IpamConfig, MetricsAssignment, NetworkAssignment, PeerAssignment,
    PortConfig, Protocol as ModelProtocol, PublishedServiceAssignment, PublishedTask as ModelTask, RowsSpec,
    ServiceAssignment, SwarmAssignment, TaskState,
};

use super::*;
use crate::core::endpoint::ConnectedEndpoint;
use crate::overlay::core::backends::Backends;
use crate::peers::core::ended_tasks::task_hash;
use crate::peers::core::health::NodeHealth;

const SELF: u32 = 1;

fn network() -> Assignments {
    Assignments::single(NetworkAssignment {
        network_id: "net".into(),
        name: "app".to_string(),
        vni: 4097,
        ipam: vec![IpamConfig {
            subnet: "10.0.1.0/24".to_string(),
            gateway: "10.0.1.1".to_string(),
            ..Default::default()
        }],
        ..Default::default()
    })
}

fn peer(index: u32) -> Assignments {
    Assignments::single(PeerAssignment {
        node_id: format!("node{index}").into(),
        index,
        underlay: format!("192.0.2.{index}"),
        ready: true,
        ..Default::default()
    })
}

fn service() -> Assignments {
    Assignments::single(ServiceAssignment {
        service_id: "web".into(),
        network_id: "net".into(),
        name: "web".to_string(),
        vips: vec![address(2).into()],
        ..Default::default()
    })
}

fn endpoint(host: u8, node: u32, draining: bool) -> Assignments {
    Assignments::single(EndpointAssignment {
        id: format!("task{host}"),
        network_id: "net".into(),
        service_id: "web".into(),
        addresses: vec![address(host).into()],
        node_index: node,
        draining,
        ..Default::default()
    })
}

fn published(port: u32) -> Assignments {
    let task = |id: &str, node| ModelTask {
        task_id: id.into(),
        addresses: vec!["10.255.0.3".parse().unwrap()],
        node_index: node,
        draining: node == 3,
        is_engine_down: false,
    };
    Assignments::single(PublishedServiceAssignment {
        service_id: "web".into(),
        service_name: "web".to_string(),
        ports: vec![PortConfig {
            published_port: port,
            target_port: 80,
            ..Default::default()
        }],
        rows: RowsSpec {
            seed: 7,
            rows_log2: 12,
            algorithm: 1,
        },
        tasks: vec![task("t1", 2), task("t2", 3)],
        ingress_vni: 4096,
        mode: IngressMode::Mesh.into(),
        ..Default::default()
    })
}

fn local(host: u8, ifindex: u32) -> ConnectedEndpoint {
    ConnectedEndpoint {
        alias_index: None,
        network_id: "net".into(),
        vni: 4097,
        address: [10, 0, 1, host].into(),
        address_v6: None,
        ifindex,
        container: ifindex,
        namespace: PathBuf::new(),
        internal: false,
        ports: Vec::new(),
    }
}

fn address(host: u8) -> IpAddr {
    IpAddr::from([10, 0, 1, host])
}

/// Builds `Inputs` from the given arguments, with defaults for all other fields, and passes them to `then`.
fn with<T>(
    items: &Assignments,
    dead: &[u32],
    locals: &[ConnectedEndpoint],
    held: &BTreeSet<Port>,
    then: impl FnOnce(&Inputs<'_>) -> T,
) -> T {
    let alive = dead.iter().map(|&node| (node, false)).collect();
    let locals = locals
        .iter()
        .map(|local| (local.ifindex.to_string(), local.clone()))
        .collect();
    let health = NodeHealth {
        self_index: SELF,
        alive,
        ..NodeHealth::default()
    };
    then(&Inputs {
        overlay: OverlayInputs {
            assignments: items,
            health: &health,
            locals: &locals,
            tunnel_addresses: &BTreeMap::new(),
            mtu: 1450,
        },
        uplinks: &Uplinks::default(),
        gwbridge: None,
        data_path_address: IpAddr::from([192, 0, 2, 1]),
        occupied_ports: held,
        floating_ip_interfaces: &Placements::new(),
    })
}

fn effective_assignments(inputs: &Inputs<'_>) -> Assignments {
    let backends = Backends {
        assignments: inputs.overlay.assignments,
        health: inputs.overlay.health,
        locals: inputs.overlay.locals,
    };
    let endpoints = backends.effective_endpoints().into_iter();
    endpoints
        .map(|endpoint| Assignments::single(endpoint.into_owned()))
        .collect()
}

/// Builds the tables and the effective assignments, with `health` in place of that in `inputs`.
fn build_with_health(inputs: &Inputs<'_>, health: &NodeHealth) -> (BuildOutput, Assignments) {
    let mut inputs = *inputs;
    inputs.overlay.health = health;
    (build(&inputs), effective_assignments(&inputs))
}

/// Builds the tables as if the nodes had reported the tasks in `withdrawn` as ended.
fn build_without(
    items: &Assignments,
    withdrawn: &[(u32, &str)],
    locals: &[ConnectedEndpoint],
) -> (BuildOutput, Assignments) {
    let mut hashes: BTreeMap<u32, BTreeSet<u64>> = BTreeMap::new();
    for &(node, task) in withdrawn {
        hashes.entry(node).or_default().insert(task_hash(task));
    }
    with(items, &[], locals, &BTreeSet::new(), |inputs| {
        let health = NodeHealth {
            withdrawn: hashes,
            ..inputs.overlay.health.clone()
        };
        build_with_health(inputs, &health)
    })
}

fn build_with(items: &Assignments, dead: &[u32], locals: &[ConnectedEndpoint]) -> BuildOutput {
    with(items, dead, locals, &BTreeSet::new(), build)
}

/// The hashes are pinned, because all nodes of a swarm must agree on them. "abc" is the first SHA-256 example
/// of FIPS 180-4.
#[test]
fn task_hash_is_golden() {
    assert_eq!(task_hash("abc"), 0xba78_16bf_8f01_cfea);
    assert_eq!(task_hash("0123456789abcdefghijklmno"), 0xd3cc_908a_6a9e_94a2);
}

#[test]
fn vip_without_tasks_stays_in_tables() {
    let built = build_with(&Assignments::from_iter([network(), service()]), &[], &[]);
    assert_eq!(
        built.tables.services,
        [ServiceEntry {
            vni: 4097,
            vip: address(2),
            backends: Vec::new(),
            prefers_local: false,
        }]
    );
    assert!(built.problems.is_empty());
}

#[test]
fn tunnel_uses_smaller_mtu_of_both_ends() {
    let with_mtu = |index, mtu| {
        let mut items = peer(index);
        items.peers.values_mut().for_each(|peer| peer.mtu = mtu);
        items
    };
    // Node 2's MTU is unknown, node 3 has jumbo frames, and node 4's underlay is itself a tunnel.
    let all = Assignments::from_iter([with_mtu(2, 0), with_mtu(3, 8950), with_mtu(4, 1230)]);
    let built = build_with(&all, &[], &[]);
    let mtus: Vec<u32> = built.tables.nodes.iter().map(|node| node.mtu).collect();
    assert_eq!(mtus, [1450, 1450, 1230]);
}

#[test]
fn node_with_agent_down_is_deprioritized() {
    let all = Assignments::from_iter([
        network(),
        service(),
        endpoint(5, 2, false),
        endpoint(6, 2, true),
        endpoint(7, 3, false),
    ]);
    let cases: [(&[u32], &[u32], &[u8]); 4] = [
        (&[2], &[2], &[7]),
        (&[2, 3], &[2], &[5]),
        (&[2, 3], &[2, 3], &[5, 7]),
        (&[2, 3], &[], &[]),
    ];
    for (marked, silent, hosts) in cases {
        let (built, visible) = with(&all, marked, &[], &BTreeSet::new(), |inputs| {
            let health = NodeHealth {
                silent: silent.iter().copied().collect(),
                ..inputs.overlay.health.clone()
            };
            build_with_health(inputs, &health)
        });
        let expected: Vec<IpAddr> = hosts.iter().copied().map(address).collect();
        assert_eq!(built.tables.services[0].backends, expected);
        // DNS and the gateway see the same endpoints as the data plane.
        let named = visible.endpoints.values().filter(|endpoint| !endpoint.draining);
        let named: Vec<IpAddr> = named.map(|endpoint| endpoint.addresses[0].ip()).collect();
        assert_eq!(named, expected);
    }
}

#[test]
fn starting_tasks_are_backends_only_while_no_task_runs() {
    let mut starting = endpoint(5, 2, true);
    for endpoint in starting.endpoints.values_mut() {
        endpoint.resolves_early = true;
    }
    for (is_other_draining, host) in [(true, 5), (false, 7)] {
        let other = endpoint(7, 3, is_other_draining);
        let all = Assignments::from_iter([network(), service(), starting.clone(), other]);
        let built = build_with(&all, &[], &[]);
        assert_eq!(built.tables.services[0].backends, [address(host)]);
    }
}

#[test]
fn backends_are_running_and_reachable() {
    let all = Assignments::from_iter([
        network(),
        service(),
        peer(1),
        peer(2),
        peer(3),
        endpoint(3, 1, false),
        endpoint(4, 1, false),
        endpoint(5, 2, false),
        endpoint(6, 2, true),
        endpoint(7, 3, false),
    ]);
    // 10.0.1.4 is on this node but not connected, 10.0.1.6 is draining, and node 3 is dead.
    let built = build_with(&all, &[3], &[local(3, 30)]);
    assert_eq!(built.tables.services[0].backends, [address(3), address(5)]);
    let nodes: Vec<u32> = built.tables.nodes.iter().map(|node| node.index).collect();
    assert_eq!(nodes, [1, 2, 3]);
    // An endpoint that gets no new connections stays in the table, so that its existing connections keep
    // working.
    let reachable: Vec<IpAddr> = built
        .tables
        .endpoints
        .iter()
        .map(|endpoint| endpoint.address)
        .collect();
    assert_eq!(reachable, [3, 5, 6, 7].map(address));
}

#[test]
fn tasks_without_an_engine_are_the_last_resort_unless_they_are_most() {
    // The nodes without an Engine, the dead nodes, and the nodes whose tasks are avoided.
    let cases: [[&[u32]; 3]; 4] = [
        [&[2], &[], &[2]],
        [&[2, 3], &[], &[2, 3]],
        [&[2, 3, 4], &[], &[]],
        [&[2], &[3, 4, 5], &[]],
    ];
    for [affected, dead, avoided] in cases {
        let mut all = Assignments::from_iter([network(), service(), published(8080)]);
        all.extend((2..=5).map(|node| endpoint(node + 1, node.into(), false)));
        for endpoint in all.endpoints.values_mut() {
            endpoint.is_engine_down = affected.contains(&endpoint.node_index);
        }
        let tasks = all.endpoints.values().map(|endpoint| ModelTask {
            task_id: endpoint.id.as_str().into(),
            addresses: endpoint.addresses.clone(),
            node_index: endpoint.node_index,
            draining: false,
            is_engine_down: endpoint.is_engine_down,
        });
        all.published.values_mut().next().unwrap().tasks = tasks.collect();
        let tables = build_with(&all, dead, &[]).tables;
        let names = with(&all, dead, &[], &BTreeSet::new(), effective_assignments);
        assert_eq!(tables.published[0].tasks.len(), 4);
        for task in tables.published[0]
            .tasks
            .iter()
            .filter(|task| !dead.contains(&task.node))
        {
            assert_eq!(task.draining, avoided.contains(&task.node), "{affected:?}");
            assert_eq!(
                tables.services[0].backends.contains(&task.address),
                !task.draining
            );
        }
        assert!(
            names
                .endpoints
                .values()
                .all(|one| one.draining == dead.contains(&one.node_index))
        );
    }
}

#[test]
fn names_follow_the_same_rule_as_backends() {
    let all = Assignments::from_iter([
        network(),
        service(),
        endpoint(3, 1, false),
        endpoint(5, 2, false),
        endpoint(7, 3, false),
    ]);
    let seen = with(
        &all,
        &[3],
        &[local(3, 30)],
        &BTreeSet::new(),
        effective_assignments,
    );
    let draining: Vec<bool> = seen
        .endpoints
        .values()
        .map(|endpoint| endpoint.draining)
        .collect();
    assert_eq!(draining, [false, false, true]);
}

#[test]
fn local_endpoints_are_added_before_managers_confirm() {
    let built = build_with(&Assignments::from_iter([network()]), &[], &[local(9, 31)]);
    let connected = LocalEndpoint {
        ifindex: 31,
        container: 31,
        is_leaf: false,
    };
    let expected = EndpointEntry {
        vni: 4097,
        address: address(9),
        node: SELF,
        local: Some(connected),
    };
    assert_eq!(built.tables.endpoints, [expected]);
}

#[test]
fn only_running_tasks_without_net_admin_are_leaves() {
    let is_leaf = |capability: &str, state: TaskState| {
        let mut task = skep_model::TaskAssignment {
            observed_state: state.into(),
            networks: vec![skep_model::NetworkAttachment {
                network_id: "net".into(),
                addresses: vec![address(9).into()],
                ..Default::default()
            }],
            ..Default::default()
        };
        task.spec.container.capability_add.push(capability.into());
        let assignments = Assignments::from_iter([network(), Assignments::single(task)]);
        let built = build_with(&assignments, &[], &[local(9, 31)]);
        built.tables.endpoints[0].local.unwrap().is_leaf
    };
    assert!(is_leaf("CAP_CHOWN", TaskState::Running));
    assert!(!is_leaf("CAP_NET_ADMIN", TaskState::Running));
    assert!(!is_leaf("CAP_CHOWN", TaskState::Failed));
}

#[test]
fn published_ports_keep_dead_and_draining_tasks_in_their_rows() {
    let built = build_with(&Assignments::from_iter([published(8080)]), &[2], &[]);
    let entry = &built.tables.published[0];
    assert_eq!(
        (entry.published_port, entry.target_port, entry.protocol),
        (8080, 80, Protocol::Tcp)
    );
    let tasks: Vec<(u32, bool)> = entry
        .tasks
        .iter()
        .map(|task| (task.node, task.draining))
        .collect();
    assert_eq!(tasks, [(2, false), (3, true)]);
}

#[test]
fn port_in_use_is_skipped() {
    let port = |number| {
        BTreeSet::from([Port {
            protocol: Protocol::Tcp,
            number,
        }])
    };
    let all = Assignments::from_iter([published(8080)]);
    assert!(
        with(&all, &[], &[], &port(8080), build)
            .tables
            .published
            .is_empty()
    );
    assert_eq!(with(&all, &[], &[], &port(80), build).tables.published.len(), 1);
}

#[test]
fn unsupported_entries_are_reported_as_problems() {
    let mut kind = published(8080);
    for published in kind.published.values_mut() {
        published.ports[0].protocol = ModelProtocol::Sctp.into();
    }
    let mut broken = network();
    for network in broken.networks.values_mut() {
        network.ipam[0].subnet = "x".to_string();
    }
    let built = build_with(&Assignments::from_iter([kind, broken]), &[], &[]);
    assert!(built.tables.published.is_empty() && built.tables.networks.is_empty());
    assert_eq!(built.problems.len(), 2);
}

proptest! {
    /// A backend is never draining, never on a dead node, and always connected if it is local. No address
    /// appears twice in a network.
    #[test]
    fn backends_are_always_usable(
        tasks in proptest::collection::vec((3u8..250, 1u32..6, any::<bool>()), 0..40),
        dead in proptest::collection::vec(2u32..6, 0..3),
        connected in proptest::collection::btree_set(3u8..250, 0..20),
    ) {
        let mut kinds = vec![network(), service()];
        kinds.extend(tasks.iter().map(|&(host, node, draining)| endpoint(host, node, draining)));
        let all = Assignments::from_iter(kinds);
        let locals: Vec<ConnectedEndpoint> = connected.iter().map(|&host| local(host, u32::from(host))).collect();
        let built = build_with(&all, &dead, &locals);
        for backend in &built.tables.services[0].backends {
            let item = all.endpoints.values().find(|item| item.addresses[0].ip() == *backend).unwrap();
            prop_assert!(!item.draining);
            prop_assert!(!dead.contains(&item.node_index));
            prop_assert!(item.node_index != SELF || locals.iter().any(|local| IpAddr::V4(local.address) == *backend));
        }
        let mut seen = BTreeSet::new();
        for endpoint in &built.tables.endpoints {
            prop_assert!(seen.insert((endpoint.vni, endpoint.address)));
        }
    }
}

#[test]
fn ended_tasks_are_in_no_table() {
    let all = Assignments::from_iter([
        network(),
        service(),
        endpoint(3, SELF, false),
        endpoint(4, 2, false),
        endpoint(5, 2, false),
        published(8080),
    ]);
    let words = [(SELF, "task3"), (2, "task4"), (2, "t1"), (4, "task5"), (4, "t2")];
    let (built, seen) = build_without(&all, &words, &[local(3, 30)]);
    // Node 4 reports tasks of nodes 2 and 3 as ended. These reports are ignored.
    assert_eq!(built.tables.services[0].backends, [address(5)]);
    let tasks: Vec<u64> = built.tables.published[0]
        .tasks
        .iter()
        .map(|task| task.task_hash)
        .collect();
    assert_eq!(tasks, [task_hash("t2")]);
    let named: Vec<&str> = seen
        .endpoints
        .values()
        .filter(|endpoint| !endpoint.draining)
        .map(|endpoint| endpoint.id.as_str())
        .collect();
    assert_eq!(named, ["task5"]);
}

#[test]
fn a_local_port_has_the_tasks_of_this_node_only() {
    let mut items = published(8080);
    let item = items.published.get_mut("web").unwrap();
    item.mode = IngressMode::Local.into();
    item.floating_ip = "192.168.50.100".parse().ok();
    item.tasks[0].node_index = SELF;
    let built = build_with(&items, &[], &[]);
    let entry = &built.tables.published[0];
    assert_eq!(entry.floating_ip, Some(IpAddr::from([192, 168, 50, 100])));
    let nodes: Vec<u32> = entry.tasks.iter().map(|task| task.node).collect();
    assert_eq!(nodes, [SELF]);
}

#[test]
fn the_ports_of_a_service_share_their_lists() {
    let mut items = published(8080);
    let item = items.published.get_mut("web").unwrap();
    (item.has_ipv6, item.client_affinity) = (true, true);
    item.ports.push(PortConfig {
        published_port: 8081,
        ..item.ports[0].clone()
    });
    let tables = with(&items, &[], &[], &BTreeSet::new(), build).tables;
    for ports in [&tables.published, &tables.published_v6] {
        assert!(Arc::ptr_eq(&ports[0].tasks, &ports[1].tasks));
        assert!(Arc::ptr_eq(&ports[0].allowed, &ports[1].allowed));
        assert_eq!(ports[1].flags, PublishedFlags::BY_CLIENT);
    }
}

#[test]
fn metrics_port_is_open_to_containers_only_while_listening() {
    for (listen, port) in [
        (None, None),
        (Some("0.0.0.0:7946"), Some(7946)),
        (Some("[::]:9100"), Some(9100)),
        (Some("127.0.0.1:7946"), None),
    ] {
        let metrics = listen.map(|listen| MetricsAssignment {
            listen: listen.to_string(),
            allowed: Vec::new(),
        });
        let items = Assignments::single(SwarmAssignment {
            metrics,
            ..Default::default()
        });
        let tables = with(&items, &[], &[], &BTreeSet::new(), build).tables;
        assert_eq!(tables.metrics_port, port, "{listen:?}");
    }
}
