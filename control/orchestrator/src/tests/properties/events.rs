//! Generates random events for the property tests, and applies them to a swarm.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use skep_model::*;

use super::super::world::*;
use crate::floating_ip::{ADDRESS_LABEL, MODE_LABEL};
use crate::state::*;

pub const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const NETWORKS: [&str; 3] = ["app", "db", "tiny"];
const SECRETS: [&str; 2] = ["s1", "s2"];
const SERVICES: [&str; 4] = ["web", "api", "WEB", "bad_"];

/// A random event in a swarm. Many events are invalid, and the swarm refuses them.
#[derive(Clone, Debug)]
pub enum Event {
    Node(&'static str, NodeState),
    Availability(&'static str, Availability),
    RemoveNode(&'static str),
    Network(&'static str, &'static str),
    RemoveNetwork(&'static str),
    Service(&'static str, ServiceSpec),
    Update(&'static str, ServiceSpec, bool),
    Secret(&'static str),
    RemoveSecret(&'static str),
    RemoveService(&'static str),
    Attach(u8, &'static str, &'static str),
    Detach(u8, &'static str),
    AddFloatingIp(u8, Option<&'static str>),
    RemoveFloatingIp(u8),
    MoveFloatingIp(u8, &'static str),
    /// A node reports a state for the nth task. The reporting node may be the task's own node or another one.
    Report(usize, TaskState, Option<&'static str>),
    Advance(i64),
    PlanOnce,
    Obey,
}

fn floating_ip(number: u8) -> String {
    format!("192.168.50.{}", 100 + number)
}

pub fn update_config() -> impl Strategy<Value = UpdateConfig> {
    (
        0u64..4,
        0i64..9,
        select(vec![
            FailureAction::Pause,
            FailureAction::Continue,
            FailureAction::Rollback,
        ]),
        0i64..9,
        select(vec![0.0f32, 0.4, 1.0]),
        select(vec![UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
    )
        .prop_map(
            |(parallelism, delay, failure_action, monitor, max_failure_ratio, order)| UpdateConfig {
                parallelism,
                delay: delay * SECOND,
                failure_action: failure_action.into(),
                monitor: monitor * SECOND,
                max_failure_ratio,
                order: order.into(),
            },
        )
}

fn service_mode() -> impl Strategy<Value = ServiceMode> {
    prop_oneof![
        5 => (0u64..7).prop_map(|n| ServiceMode::Replicated(ReplicatedMode { replicas: Some(n) })),
        2 => Just(ServiceMode::Global(GlobalMode {})),
        2 => (0u64..4, 0u64..5).prop_map(|(max_concurrent, total_completions)| {
            ServiceMode::ReplicatedJob(ReplicatedJob { max_concurrent, total_completions })
        }),
        2 => Just(ServiceMode::GlobalJob(GlobalJob {})),
    ]
}

fn spec() -> impl Strategy<Value = ServiceSpec> {
    let port =
        (select(vec![0u32, 80, 81]), any::<bool>(), any::<bool>()).prop_map(|(published, udp, host)| {
            PortConfig {
                published_port: published,
                target_port: 80,
                protocol: if udp { Protocol::Udp } else { Protocol::Tcp }.into(),
                publish_mode: if host {
                    PublishMode::Host
                } else {
                    PublishMode::Ingress
                }
                .into(),
                ..Default::default()
            }
        });
    let networks = prop::collection::btree_set(select(NETWORKS.to_vec()), 0..3);
    let ports = prop::collection::vec(port, 0..3);
    let restart = select(vec![
        RestartCondition::Any,
        RestartCondition::None,
        RestartCondition::OnFailure,
    ]);
    let mode = select(vec!["", "", "", "local", "dsr", "bogus"]);
    let labels = (mode, prop::option::weighted(0.3, 0u8..4));
    let restart = (restart, prop::option::of(update_config()));
    let some = prop::collection::btree_set(select(SECRETS.to_vec()), 1..3);
    let secrets = prop_oneof![4 => Just(BTreeSet::new()), 1 => some];
    (
        service_mode(),
        (0u8..3, secrets),
        networks,
        ports,
        restart,
        0u64..3,
        any::<bool>(),
        labels,
    )
        .prop_map(
            |(
                of_service,
                (env, secrets),
                networks,
                ports,
                (restart, update),
                attempts,
                dnsrr,
                (mode, address),
            )| {
                let mut spec = service_spec("", 0);
                spec.mode = Some(of_service);
                spec.update = update.filter(|_| !is_job(&spec));
                let labels = &mut spec.labels;
                if !mode.is_empty() {
                    labels.insert(MODE_LABEL.to_string(), mode.to_string());
                }
                if let Some(address) = address {
                    labels.insert(ADDRESS_LABEL.to_string(), floating_ip(address));
                }
                spec.task.container.env = vec![format!("V={env}")];
                let reference = |name: &str| SecretOrConfigReference {
                    id: name.into(),
                    name: name.to_string(),
                    revision: 0,
                    file: Some(FileTarget {
                        name: name.to_string(),
                        ..Default::default()
                    }),
                };
                spec.task.container.secrets = secrets.into_iter().map(reference).collect();
                let attach = |n: &str| NetworkAttachmentConfig {
                    target: n.into(),
                    ..Default::default()
                };
                spec.task.networks = networks.into_iter().map(attach).collect();
                let mode = if dnsrr {
                    EndpointMode::Dnsrr
                } else {
                    EndpointMode::Vip
                }
                .into();
                spec.endpoint = Some(EndpointSpec { mode, ports });
                spec.task.restart = Some(RestartPolicy {
                    condition: restart.into(),
                    max_attempts: attempts,
                    ..Default::default()
                });
                spec
            },
        )
}

fn event() -> impl Strategy<Value = Event> {
    let node = || select(NODES.to_vec());
    let network = || select(NETWORKS.to_vec());
    let service = || select(SERVICES.to_vec());
    let state = select(vec![
        TaskState::Accepted,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Failed,
    ]);
    let reporter = prop_oneof![4 => Just(None), 1 => node().prop_map(Some)];
    let availability = select(vec![
        Availability::Active,
        Availability::Pause,
        Availability::Drain,
    ]);
    let subnet = select(vec!["", "", "10.9.0.0/29", "10.0.1.0/24", "nonsense"]);
    prop_oneof![
        2 => (node(), select(vec![NodeState::Ready, NodeState::Down, NodeState::Unknown])).prop_map(|(n, s)| Event::Node(n, s)),
        1 => (node(), availability).prop_map(|(n, a)| Event::Availability(n, a)),
        1 => node().prop_map(Event::RemoveNode),
        2 => (network(), subnet).prop_map(|(n, s)| Event::Network(n, s)),
        1 => network().prop_map(Event::RemoveNetwork),
        4 => (service(), spec()).prop_map(|(n, s)| Event::Service(n, s)),
        3 => (service(), spec(), any::<bool>()).prop_map(|(n, s, r)| Event::Update(n, s, r)),
        1 => service().prop_map(Event::RemoveService),
        3 => select(SECRETS.to_vec()).prop_map(Event::Secret),
        1 => select(SECRETS.to_vec()).prop_map(Event::RemoveSecret),
        2 => (0u8..4, node(), network()).prop_map(|(i, n, w)| Event::Attach(i, n, w)),
        1 => (0u8..4, node()).prop_map(|(i, n)| Event::Detach(i, n)),
        3 => (0u8..4, prop::option::weighted(0.2, node())).prop_map(|(i, n)| Event::AddFloatingIp(i, n)),
        1 => (0u8..4).prop_map(Event::RemoveFloatingIp),
        1 => (0u8..4, node()).prop_map(|(i, n)| Event::MoveFloatingIp(i, n)),
        4 => (0usize..30, state, reporter).prop_map(|(i, s, n)| Event::Report(i, s, n)),
        2 => (0i64..200).prop_map(Event::Advance),
        6 => Just(Event::PlanOnce),
        4 => Just(Event::Obey),
    ]
}

pub fn events() -> impl Strategy<Value = Vec<Event>> {
    prop::collection::vec(event(), 1..60)
}

/// Converts an event into a change. Returns `None` for events that only advance the clock, run the planner or
/// let the nodes act.
fn change(world: &World, event: &Event) -> Option<Change> {
    let named = |spec: &ServiceSpec, name: &str| {
        let mut spec = spec.clone();
        spec.name = name.to_string();
        spec
    };
    Some(match event {
        Event::Node(id, state) if world.state.nodes.contains_key(*id) => Change::ReportNode(ReportNode {
            id: (*id).into(),
            state: Some((*state).into()),
            ..Default::default()
        }),
        Event::Node(id, _) => Change::CreateNode(CreateNode { node: node(id) }),
        Event::Availability(id, availability) => {
            let known = world.state.nodes.get(*id)?;
            let mut spec = known.spec.clone();
            spec.availability = (*availability).into();
            Change::UpdateNode(UpdateNode {
                id: (*id).into(),
                version: known.meta.version,
                spec,
            })
        }
        Event::RemoveNode(id) => Change::RemoveNode(RemoveNode {
            id: (*id).into(),
            force: false,
        }),
        Event::Network(name, subnet) => {
            let mut spec = NetworkSpec {
                attachable: *name != "db",
                ..Default::default()
            };
            spec.name = name.to_string();
            let config = |subnet: &str, range: &str| IpamConfig {
                subnet: subnet.to_string(),
                range: range.to_string(),
                ..Default::default()
            };
            let configs = match (*name, *subnet) {
                ("tiny", _) => vec![
                    config("192.168.9.0/29", ""),
                    config("192.168.10.0/24", "192.168.10.64/29"),
                ],
                (_, "") => Vec::new(),
                (_, subnet) => vec![config(subnet, "")],
            };
            spec.ipam = Some(Ipam {
                configs,
                ..Default::default()
            });
            Change::CreateNetwork(CreateNetwork {
                id: (*name).into(),
                spec,
            })
        }
        Event::RemoveNetwork(id) => Change::RemoveNetwork(RemoveNetwork { id: (*id).into() }),
        Event::Service(name, spec) => {
            let id = name.to_string();
            Change::CreateService(CreateService {
                id: id.into(),
                spec: named(spec, name),
            })
        }
        Event::Update(name, spec, rollback) => Change::UpdateService(UpdateService {
            id: (*name).into(),
            version: world.state.services.get(*name).map_or(0, |s| s.meta.version),
            spec: named(spec, name),
            rollback: *rollback,
        }),
        Event::Secret(name) => {
            let mut spec = SecretOrConfigSpec {
                data: name.as_bytes().into(),
                ..Default::default()
            };
            spec.name = name.to_string();
            Change::CreateSecretOrConfig(CreateSecretOrConfig {
                kind: SecretOrConfigKind::Secret.into(),
                id: (*name).into(),
                spec,
            })
        }
        Event::RemoveSecret(id) => Change::RemoveSecretOrConfig(RemoveSecretOrConfig {
            kind: SecretOrConfigKind::Secret.into(),
            id: (*id).into(),
        }),
        Event::RemoveService(id) => Change::RemoveService(RemoveService { id: (*id).into() }),
        Event::Attach(id, node, network) => Change::CreateAttachment(CreateAttachment {
            id: format!("a{id}").into(),
            node_id: (*node).into(),
            network: network.to_string(),
            ..Default::default()
        }),
        Event::Detach(id, node) => Change::UpdateAttachment(UpdateAttachment {
            id: format!("a{id}").into(),
            node_id: (*node).into(),
            remove: true,
            ..Default::default()
        }),
        Event::AddFloatingIp(number, only) => Change::CreateFloatingIp(CreateFloatingIp {
            id: floating_ip(*number).into(),
            spec: FloatingIpSpec {
                address: format!("{}/24", floating_ip(*number)),
                interface: String::new(),
                constraints: only.iter().map(|node| format!("node.id=={node}")).collect(),
                allow_minority: false,
            },
        }),
        Event::RemoveFloatingIp(number) => Change::RemoveFloatingIp(RemoveFloatingIp {
            id: floating_ip(*number).into(),
        }),
        Event::MoveFloatingIp(number, node) => Change::MoveFloatingIp(MoveFloatingIp {
            id: floating_ip(*number).into(),
            node_id: (*node).into(),
        }),
        Event::Report(nth, state, reporter) => {
            let task = world.state.tasks.values().nth(*nth)?;
            let status = TaskStatus {
                state: (*state).into(),
                timestamp: world.now,
                ..Default::default()
            };
            let node_id = reporter.map_or(task.node_id.clone(), NodeId::from);
            let reports = vec![TaskReport {
                task_id: task.id.clone(),
                status,
            }];
            Change::ReportTasks(ReportTasks { node_id, reports })
        }
        Event::Advance(_) | Event::PlanOnce | Event::Obey => return None,
    })
}

pub fn apply_event(world: &mut World, event: &Event) {
    match event {
        Event::Advance(seconds) => world.now += seconds * SECOND,
        Event::PlanOnce => {
            for change in world.next_plan().changes() {
                world.apply(change);
            }
        }
        Event::Obey => {
            world.run_nodes();
        }
        _ => {
            if let Some(change) = change(world, event) {
                let before = world.state.clone();
                let applied = world.apply(change);
                if applied.rejection.is_some() {
                    let index = world.state.index;
                    let cached = world.state.responses.clone();
                    assert_eq!(
                        ClusterState {
                            index,
                            responses: cached,
                            ..before
                        },
                        world.state,
                        "a refusal changed the state"
                    );
                }
            }
        }
    }
}
