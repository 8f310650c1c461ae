//! Compares the incremental tables with the full ones, over random histories. There are few names and
//! addresses, so that groups often share one.

use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use proptest::prelude::*;
use skep_model::policy::ISOLATE_LABEL;
use skep_model::{
    Address, AttachmentAssignment, EndpointAssignment, NetworkAssignment, NetworkAttachment, PeerAssignment,
    ServiceAssignment, SwarmAssignment, TaskAssignment, WorkloadAssignment,
};

use super::*;
use crate::core::endpoint::ConnectedEndpoint;
use crate::floating_ip::core::placement::Placements;
use crate::links::core::uplinks::Uplinks;
use crate::peers::core::ended_tasks::task_hash;

const NETWORKS: [&str; 2] = ["net", "other"];
const SERVICES: [&str; 5] = ["", "s1", "s2", "s3", "s4"];
const NAMES: [&str; 9] = [
    "web",
    "WEB.",
    "web.net",
    "web.net.net",
    "tasks.web",
    "db",
    "db.other",
    "x",
    "",
];

/// The random bytes of one change.
type Change = [u8; 8];

fn pick(options: &[&'static str], byte: u8) -> &'static str {
    options[usize::from(byte) % options.len()]
}

fn addresses(byte: u8) -> Vec<Address> {
    let host = byte % 16;
    let mut addresses = vec![Address::from(IpAddr::from([10, 0, 1, host]))];
    if byte > 160 {
        addresses.push(IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, host.into())).into());
    }
    addresses
}

fn workload(byte: u8) -> Option<WorkloadAssignment> {
    (byte > 20).then(|| WorkloadAssignment {
        name: pick(&["web", "db", "x"], byte).to_string(),
        is_container: byte & 4 != 0,
        is_gateway: byte & 8 != 0,
        egress: (byte & 16 != 0).then(|| "gateway".to_string()),
        ..WorkloadAssignment::default()
    })
}

fn network(id: &str, is_isolated: bool) -> NetworkAssignment {
    let mut network = NetworkAssignment {
        network_id: id.into(),
        name: id.to_string(),
        vni: 4097 + id.len() as u32,
        ..NetworkAssignment::default()
    };
    if is_isolated {
        network
            .labels
            .insert(ISOLATE_LABEL.to_string(), "true".to_string());
    }
    network
}

fn toggle<T: Ord>(set: &mut BTreeSet<T>, item: T) {
    if !set.remove(&item) {
        set.insert(item);
    }
}

#[derive(Default)]
struct Node {
    assignments: Arc<Assignments>,
    health: NodeHealth,
    locals: Endpoints,
    tunnel_addresses: BTreeMap<u32, Vec<Ipv4Addr>>,
    mtu: u32,
}

impl Node {
    fn new() -> Self {
        let mut assignments = Assignments::single(network("net", true));
        assignments.put(network("other", false));
        assignments.put(SwarmAssignment {
            self_index: 1,
            ..SwarmAssignment::default()
        });
        Self {
            assignments: Arc::new(assignments),
            health: NodeHealth {
                self_index: 1,
                ..NodeHealth::default()
            },
            mtu: 1450,
            ..Self::default()
        }
    }

    fn change(&mut self, change: Change) {
        let [kind, network, id, a, b, ..] = change;
        let node = u32::from(a % 3) + 1;
        match kind % 32 {
            0 | 1 => self.health.alive.extend([(node, b < 100)]),
            2 => toggle(&mut self.health.silent, node),
            3 => toggle(
                self.health.withdrawn.entry(node).or_default(),
                task_hash(&format!("t{}", id % 8)),
            ),
            4 | 5 => {
                let local = ConnectedEndpoint {
                    network_id: pick(&NETWORKS, network).into(),
                    vni: 4097 + pick(&NETWORKS, network).len() as u32,
                    address: Ipv4Addr::new(10, 0, 1, b % 16),
                    address_v6: None,
                    ifindex: u32::from(id),
                    container: node,
                    namespace: PathBuf::new(),
                    internal: false,
                    alias_index: None,
                    ports: Vec::new(),
                };
                self.locals.insert((id % 4).to_string(), local);
            }
            6 if b < 100 => self.locals.clear(),
            6 if b < 180 => self.mtu = 1200 + u32::from(b),
            6 => drop(
                self.tunnel_addresses
                    .insert(node, vec![Ipv4Addr::new(100, 64, 0, b)]),
            ),
            _ => change_assignments(Arc::make_mut(&mut self.assignments), change),
        }
    }

    fn assert_tables(&self, incremental: &mut Incremental) {
        let inputs = tables::Inputs {
            overlay: OverlayInputs {
                assignments: &self.assignments,
                health: &self.health,
                locals: &self.locals,
                tunnel_addresses: &self.tunnel_addresses,
                mtu: self.mtu,
            },
            uplinks: &Uplinks::default(),
            occupied_ports: &BTreeSet::new(),
            floating_ip_interfaces: &Placements::new(),
            gwbridge: None,
            data_path_address: IpAddr::from([192, 0, 2, 1]),
        };
        let mut full = tables::build(&inputs);
        full.tables.services.sort_by_key(|entry| (entry.vni, entry.vip));
        assert_eq!(incremental.tables(&self.assignments, &inputs), full);
    }

    fn assert_dns(&self, incremental: &mut Incremental, table: &mut Table) {
        match incremental.dns(&self.assignments, &self.health, &self.locals) {
            (all, None) => *table = all,
            (part, Some(stale)) => patch_dns(table, part, &stale),
        }
        let backends = Backends {
            assignments: &self.assignments,
            health: &self.health,
            locals: &self.locals,
        };
        let (services, endpoints) = (&self.assignments.services, backends.effective_endpoints());
        let full = table_with_endpoints(&self.assignments, services, &endpoints, &namespaces(&self.locals));
        assert_eq!(*table, full);
    }
}

fn change_assignments(all: &mut Assignments, [kind, on, id, a, b, c, d, e]: Change) {
    let network_id = pick(&NETWORKS, on);
    let task_id = format!("t{}", id % 8);
    let names = [pick(&NAMES, b).to_string(), pick(&NAMES, c).to_string()];
    match kind % 32 {
        7 if a < 40 => drop(all.networks.remove(network_id)),
        7 if a < 140 => all.put(network(network_id, b < 128)),
        7 if a < 180 => all.attachments.clear(),
        7 => all.put(AttachmentAssignment {
            id: task_id.into(),
            ..AttachmentAssignment::default()
        }),
        8 => all.put(PeerAssignment {
            node_id: format!("n{}", a % 3).into(),
            index: u32::from(a % 3) + 1,
            underlay: format!("192.0.2.{b}"),
            other_addresses: addresses(c),
            ..PeerAssignment::default()
        }),
        9 => all.put(SwarmAssignment {
            self_node_id: format!("n{}", a % 3).into(),
            self_index: u32::from(b % 3) + 1,
            ..SwarmAssignment::default()
        }),
        10 => all.put(TaskAssignment {
            id: task_id.into(),
            networks: vec![NetworkAttachment {
                network_id: network_id.into(),
                addresses: addresses(d),
                ..NetworkAttachment::default()
            }],
            workload: workload(e),
            ..TaskAssignment::default()
        }),
        11 => all
            .services
            .retain(|_, service| service.service_id != pick(&SERVICES, a)),
        12..=14 => all.endpoints.retain(|_, endpoint| endpoint.id != task_id),
        15..=19 => all.put(ServiceAssignment {
            service_id: pick(&SERVICES[1..], a).into(),
            network_id: network_id.into(),
            name: pick(&NAMES, id).to_string(),
            vips: if d < 60 { Vec::new() } else { addresses(d) },
            aliases: names[..usize::from(a % 3)].to_vec(),
            workload: workload(e),
            prefers_local: e < 128,
        }),
        _ => all.put(EndpointAssignment {
            id: task_id,
            network_id: network_id.into(),
            service_id: pick(&SERVICES, a).into(),
            addresses: addresses(d),
            node_index: u32::from(a % 3) + 1,
            names: names[..usize::from(on % 3)].to_vec(),
            draining: b < 90,
            is_engine_down: b > 200,
            resolves_early: c < 70,
            sources: Vec::new(),
            workload: workload(e),
        }),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn incremental_tables_equal_the_full_ones(
        history in prop::collection::vec(any::<(Change, bool, bool)>(), 1..80),
    ) {
        let (mut node, mut incremental, mut table) = (Node::new(), Incremental::default(), Table::default());
        for (change, has_tables, has_dns) in history {
            node.change(change);
            if has_tables {
                node.assert_tables(&mut incremental);
            }
            if has_dns {
                node.assert_dns(&mut incremental, &mut table);
            }
        }
    }
}

#[test]
fn one_changed_task_needs_only_its_service() {
    let endpoint = |number: u8, draining: bool| EndpointAssignment {
        id: format!("t{number}"),
        network_id: "net".into(),
        service_id: format!("s{}", number / 2).into(),
        addresses: vec![IpAddr::from([10, 0, 1, number]).into()],
        node_index: u32::from(number) + 2,
        names: vec![format!("task{number}")],
        draining,
        ..EndpointAssignment::default()
    };
    let (mut node, mut incremental) = (Node::new(), Incremental::default());
    for number in 0..100 {
        Arc::make_mut(&mut node.assignments).put(endpoint(number, false));
    }
    let mut built_names = |node: &Node| {
        let (table, _) = incremental.dns(&node.assignments, &node.health, &node.locals);
        Vec::from_iter(table.networks["net"].names.keys().cloned())
    };
    assert_eq!(built_names(&node).len(), 100);
    Arc::make_mut(&mut node.assignments).put(endpoint(50, true));
    assert_eq!(built_names(&node), ["task51"]);
    node.health.alive.insert(12, false);
    assert_eq!(built_names(&node), ["task11"]);
}
