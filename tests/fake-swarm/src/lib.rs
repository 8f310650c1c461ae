//! A small in-memory swarm for the fuzzers. As on a manager, each change is checked, encoded, decoded and
//! applied. Then the planners run, and the nodes follow their assignments.

pub mod invariants;

use std::collections::BTreeSet;

use prost::Message;
use skep_fuzz::reach;
use skep_model::*;
use skep_orchestrator::assign::assign;
use skep_orchestrator::plan::{PlanTime, SkipCache, plan};
use skep_orchestrator::state::{ClusterState, has_ended, is_assigned};
use skep_orchestrator::task_failures::FailureTracker;
use skep_orchestrator::{check, feature_level};

/// The same id as the manager of the API's tests has.
pub const MANAGER: &str = "node1aaaaaaaaaaaaaaaaaaaa";
pub const WORKER: &str = "node2aaaaaaaaaaaaaaaaaaaa";
pub const SECOND: Nanos = 1_000_000_000;
/// The planners get this many rounds after a change. A long update does not finish in them.
const MAX_ROUNDS: usize = 6;
/// No more tasks are created once the swarm has this many, because each input must be quick.
const MAX_TASKS: usize = 12;

#[derive(Clone)]
pub struct World {
    pub state: ClusterState,
    pub now: Timestamp,
    failures: FailureTracker,
    ids: u32,
}

impl World {
    /// A manager and a worker with the network `app`, the secret `key`, the config `conf`, and two tasks of
    /// the service `web`.
    #[expect(clippy::new_without_default, reason = "a new world is not empty")]
    pub fn new() -> World {
        let mut world = World {
            state: ClusterState::default(),
            now: 1_795_507_200 * SECOND,
            failures: FailureTracker::default(),
            ids: 0,
        };
        for change in first_changes() {
            assert_eq!(world.commit(change).rejection, None);
        }
        world
    }

    /// Applies a change, and lets the swarm act on it.
    pub fn commit(&mut self, change: Change) -> Applied {
        let applied = self.apply(change);
        if applied.rejection.is_none() {
            self.settle();
        }
        applied
    }

    /// Applies a change, and does nothing else.
    pub fn apply(&mut self, change: Change) -> Applied {
        let checked = check::validate_change(&change);
        if let Err(refused) = checked.and_then(|()| feature_level::check(&self.state, &change)) {
            reach("refused by a check");
            let refused = Some(refused);
            return Applied {
                rejection: refused,
                ..Applied::default()
            };
        }
        self.now += SECOND / 1000;
        let now = self.now;
        let change = Some(change);
        let entry = Command {
            now,
            change,
            request_id: None,
        }
        .encode_to_vec();
        let command = Command::decode(&*entry).expect("every manager can read the entry");
        let before = self.state.clone();
        let applied = self.state.apply(before.index + 1, &command);
        if applied.rejection.is_some() {
            reach("refused by apply");
            let index = self.state.index;
            assert!(
                self.state == ClusterState { index, ..before },
                "a refused command has changed the state"
            );
        }
        invariants::check_demand(&self.state);
        applied
    }

    /// Simulates later events, so that a harmful stored value shows its effect: tasks fail, time passes,
    /// networks are created, and a node dies.
    pub fn age(&mut self) {
        self.settle();
        invariants::check(&self.state, self.now);
        self.report(|task| (!has_ended(task)).then_some(TaskState::Failed));
        self.now += 3600 * SECOND;
        self.commit(network("later", true));
        self.commit(Change::ReportNode(ReportNode {
            id: WORKER.into(),
            state: Some(NodeState::Down.into()),
            ..ReportNode::default()
        }));
        invariants::check(&self.state, self.now);
    }

    pub fn settle(&mut self) {
        for _ in 0..MAX_ROUNDS {
            self.failures.observe(&self.state, self.now);
            let ids = &mut self.ids;
            let mut new_id = || {
                *ids += 1;
                format!("task{ids}")
            };
            let mut plan = plan(
                &self.state,
                PlanTime::new(self.now),
                &mut new_id,
                &self.failures,
                &SkipCache::default(),
            );
            let is_crowded = plan.steps.len() > 4 * MAX_TASKS;
            let mut capacity = MAX_TASKS.saturating_sub(self.state.tasks.len());
            plan.steps.retain(|step| {
                let creates = matches!(step.action, Some(TaskAction::Create(_)));
                let is_kept = !creates || capacity > 0;
                capacity = capacity.saturating_sub(usize::from(creates));
                is_kept
            });
            let index = self.state.index;
            for change in plan.changes() {
                self.apply(change);
            }
            self.report_desired_states();
            if self.state.index == index || is_crowded {
                return;
            }
        }
    }

    /// Each node reports that its tasks have the desired state of their assignments.
    fn report_desired_states(&mut self) {
        self.report(|task| {
            let goal = match task.desired_state() {
                TaskState::Ready => TaskState::Ready,
                TaskState::Running | TaskState::Complete => TaskState::Running,
                _ => TaskState::Shutdown,
            };
            (task.status.state() < goal).then_some(goal)
        });
    }

    fn report(&mut self, next: impl Fn(&Task) -> Option<TaskState>) {
        for node_id in [MANAGER, WORKER].map(String::from) {
            let own = self
                .state
                .tasks
                .values()
                .filter(|task| task.node_id == node_id && is_assigned(task));
            let reports = Vec::from_iter(own.filter_map(|task| {
                let status = TaskStatus {
                    state: next(task)?.into(),
                    timestamp: self.now,
                    ..TaskStatus::default()
                };
                let task_id = task.id.clone();
                Some(TaskReport { task_id, status })
            }));
            if !reports.is_empty() && self.state.may_run(&node_id.as_str().into()) {
                self.apply(Change::ReportTasks(ReportTasks {
                    node_id: node_id.into(),
                    reports,
                }));
            }
        }
    }

    /// Returns the node's assignments.
    pub fn items(&self, node_id: &str) -> Assignments {
        assign(&self.state, &node_id.into(), &BTreeSet::new())
    }
}

pub fn description(hostname: &str) -> NodeDescription {
    let gpu = |name: Option<&str>, kind: &str, amount| GenericResource {
        kind: kind.to_string(),
        name: name.map(String::from),
        amount,
    };
    NodeDescription {
        hostname: hostname.to_string(),
        platform: Some(Platform {
            architecture: "x86_64".to_string(),
            os: "linux".to_string(),
        }),
        nano_cpus: 4 * SECOND,
        memory: 4 << 30,
        engine_version: "28.0.1".to_string(),
        engine_labels: [("disk".to_string(), "ssd".to_string())].into(),
        generic: vec![gpu(None, "SSD", 8), gpu(Some("a"), "GPU", 0)],
        mtu: 1500,
        local_networks: vec!["172.17.0.0/16".to_string()],
        ..NodeDescription::default()
    }
}

fn node(id: &str, hostname: &str, address: &str) -> Node {
    Node {
        id: id.into(),
        address: address.to_string(),
        data_path_address: address.to_string(),
        description: Some(description(hostname)),
        state: NodeState::Ready.into(),
        had_session: true,
        max_level: skep_model::feature_level::LATEST,
        ..Node::default()
    }
}

pub fn network(name: &str, ipv6: bool) -> Change {
    let spec = NetworkSpec {
        name: name.to_string(),
        driver: "overlay".to_string(),
        attachable: true,
        ipv6,
        ..NetworkSpec::default()
    };
    let id = format!("id-{name}");
    Change::CreateNetwork(CreateNetwork { id: id.into(), spec })
}

/// Two replicas with reservations and a published port, on the network `app`.
pub fn service_spec(name: &str) -> ServiceSpec {
    let spec = serde_json::json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": "busybox"},
            "Resources": {"Reservations": {
                "NanoCPUs": SECOND / 10,
                "MemoryBytes": 8 << 20,
                "GenericResources": [{"DiscreteResourceSpec": {"Kind": "SSD", "Value": 1}}],
            }},
            "RestartPolicy": {"Condition": "any", "Delay": 1, "MaxAttempts": 3, "Window": SECOND},
            "Networks": [{"Target": "id-app"}],
        },
        "Mode": {"Replicated": {"Replicas": 2}},
        "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 80}]},
    });
    serde_json::from_value(spec).expect("the spec is valid")
}

fn first_changes() -> Vec<Change> {
    let mut manager = node(MANAGER, "one", "192.0.2.1");
    manager.spec.role = Role::Manager.into();
    manager.manager_address = "192.0.2.1:2377".to_string();
    let cluster = Cluster {
        id: "cluster".into(),
        level: skep_model::feature_level::LATEST,
        mesh_seed: 7,
        ..Cluster::default()
    };
    let payload = |kind: SecretOrConfigKind, name: &str| {
        let spec = serde_json::from_value(serde_json::json!({"Name": name, "Data": "YQ=="}));
        let id = format!("id-{name}");
        let kind = kind.into();
        let spec = spec.expect("the spec is valid");
        Change::CreateSecretOrConfig(CreateSecretOrConfig {
            id: id.into(),
            kind,
            spec,
        })
    };
    let id = "id-web".to_string();
    let spec = service_spec("web");
    vec![
        Change::InitCluster(
            InitCluster {
                cluster,
                node: manager,
                ingress_network_id: "id-ingress".into(),
                ingress_subnet: String::new(),
            }
            .into(),
        ),
        Change::CreateNode(CreateNode {
            node: node(WORKER, "two", "192.0.2.2"),
        }),
        network("app", false),
        payload(SecretOrConfigKind::Secret, "key"),
        payload(SecretOrConfigKind::Config, "conf"),
        Change::CreateService(CreateService { id: id.into(), spec }),
    ]
}
