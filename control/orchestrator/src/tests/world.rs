//! A simulated swarm for tests. It has a state, a clock, a leader that plans, and nodes that follow their
//! assignments.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use skep_model::*;

use super::catalog::Followers;
use super::recorded::recorder;
use crate::assign::assign;
use crate::check;
use crate::plan::{Plan, PlanTime, SkipCache, plan};
use crate::state::*;
use crate::task_failures::FailureTracker;

/// A test fails if the planners have not settled after this many rounds.
pub const MAX_ROUNDS: usize = 60;
/// The feature level of a new swarm.
pub const LEVEL: u32 = feature_level::LATEST;
const START: Timestamp = 1_000 * SECOND;

#[derive(Clone)]
pub struct World {
    pub state: ClusterState,
    pub now: Timestamp,
    /// The time of the leader's last plan.
    pub time: PlanTime,
    pub failures: FailureTracker,
    pub rest: SkipCache,
    pub next_id: u32,
    pub followers: Rc<RefCell<Followers>>,
    /// All commands that were applied, so that tests can replay them.
    pub log: Vec<(u64, Command)>,
}

impl World {
    /// A swarm with one manager, `m1`. The manager is drained, so that tasks run only on the nodes that a
    /// script adds.
    pub fn new() -> World {
        World::at_level(LEVEL)
    }

    /// Like [`World::new`], but at this feature level. The manager supports no higher one.
    pub fn at_level(level: u32) -> World {
        World::with_cluster(Cluster {
            level,
            ..Cluster::default()
        })
    }

    /// Like [`World::new`], but with the given cluster record.
    pub fn with_cluster(cluster: Cluster) -> World {
        let mut world = World {
            state: ClusterState::default(),
            now: START,
            time: PlanTime::new(START),
            failures: FailureTracker::default(),
            rest: SkipCache::default(),
            next_id: 0,
            followers: Rc::default(),
            log: Vec::new(),
        };
        let mut node = node("m1");
        node.spec.role = Role::Manager.into();
        node.max_level = cluster.level;
        node.manager_address = "m1:2377".to_string();
        node.spec.availability = Availability::Drain.into();
        let init = InitCluster {
            cluster: Cluster {
                id: "swarm".into(),
                mesh_seed: 7,
                ..cluster
            },
            node,
            ingress_network_id: "ingress".into(),
            ingress_subnet: String::new(),
        };
        let applied = world.apply(Change::InitCluster(init.into()));
        assert_eq!(applied.rejection, None);
        world
    }

    /// Checks and applies a change, as a manager does.
    pub fn apply(&mut self, change: Change) -> Applied {
        if let Err(refused) = check::validate_change(&change) {
            return Applied {
                rejection: Some(refused),
                ..Default::default()
            };
        }
        let index = self.state.index + 1;
        let command = Command {
            now: self.now,
            change: Some(change),
            request_id: Some(RequestId {
                proposer: 1,
                number: index,
                first_pending: index,
            }),
        };
        let applied = self.apply_entry(index, &command);
        self.log.push((index, command));
        applied
    }

    /// Applies an entry of the Raft log, without a check.
    pub fn apply_entry(&mut self, index: u64, command: &Command) -> Applied {
        recorder::apply(&mut self.state, index, command)
    }

    /// The states before and after each command since `start`.
    pub fn history(&self, start: &ClusterState) -> Vec<(ClusterState, ClusterState)> {
        let mut state = start.clone();
        let later = self.log.iter().filter(|(index, _)| *index > start.index);
        later
            .map(|(index, command)| {
                let before = state.clone();
                state.apply(*index, command);
                (before, state.clone())
            })
            .collect()
    }

    /// Returns the leader's next plan. Also checks that the plan is the same whether or not idle services are
    /// skipped ([`SkipCache`]).
    pub fn next_plan(&mut self) -> Plan {
        if self.time.advance(self.now) {
            self.rest = SkipCache::default();
        }
        self.failures.observe(&self.state, self.now);
        let (plan, next_id) = self.plan_after(&self.rest);
        let (full_plan, _) = self.plan_after(&SkipCache::default());
        assert_eq!(plan, full_plan);
        self.next_id = next_id;
        self.rest.record(Arc::new(self.state.clone()), &plan);
        full_plan
    }

    /// Returns the plan and the number of the last id that was generated.
    fn plan_after(&self, rest: &SkipCache) -> (Plan, u32) {
        let mut next = self.next_id;
        let mut new_id = || {
            next += 1;
            format!("t{next:03}")
        };
        let plan = plan(&self.state, self.time, &mut new_id, &self.failures, rest);
        (plan, next)
    }

    /// Plans until nothing is left to do. Returns the planner's next wake-up time.
    pub fn plan(&mut self) -> Option<Timestamp> {
        for _ in 0..MAX_ROUNDS {
            let plan = self.next_plan();
            let wake_at = plan.wake_at;
            let changes = plan.changes();
            if changes.is_empty() {
                return wake_at;
            }
            for change in changes {
                self.apply(change);
            }
        }
        panic!("the planners do not come to rest");
    }

    /// Lets each reachable node move its tasks toward their desired states in one pass. Returns whether any
    /// node reported a change.
    pub fn run_nodes(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.state.nodes.keys().cloned().collect();
        let mut acted = false;
        for node_id in &nodes {
            if !self.state.may_run(&node_id.as_str().into()) {
                continue;
            }
            let released: BTreeSet<TaskId> = self.state.tasks.keys().cloned().collect();
            let items = self.items(node_id, &released);
            let reports: Vec<TaskReport> = items
                .tasks
                .values()
                .filter_map(|task| self.next_report(task))
                .collect();
            acted |= !reports.is_empty();
            if !reports.is_empty() {
                let node_id = node_id.clone();
                self.apply(Change::ReportTasks(ReportTasks { node_id, reports }));
            }
        }
        acted
    }

    /// Returns a node's assignments. For some states, also checks that the leader's catalog agrees. Checking
    /// all states takes too long.
    pub fn items(&self, node_id: &str, released: &BTreeSet<TaskId>) -> Assignments {
        match self.state.index % 8 {
            0 => self
                .followers
                .borrow_mut()
                .sync_node(&self.state, node_id, released),
            _ => assign(&self.state, &node_id.into(), released),
        }
    }

    pub fn next_report(&self, task: &TaskAssignment) -> Option<TaskReport> {
        let goal = match task.desired_state.known()? {
            TaskState::Ready => TaskState::Ready,
            TaskState::Running | TaskState::Complete => TaskState::Running,
            _ => TaskState::Shutdown,
        };
        let mut report = report(&task.id, goal, self.now);
        // The nodes of this world have the volume `nfs` on a server.
        report.status.is_data_non_local = task
            .spec
            .container
            .mounts
            .iter()
            .any(|mount| mount.source == "nfs");
        (task.observed_state < goal).then_some(report)
    }

    /// Alternates between the planner and the nodes until neither has anything to do.
    pub fn settle(&mut self) -> Option<Timestamp> {
        for _ in 0..MAX_ROUNDS {
            let wake_at = self.plan();
            if !self.run_nodes() {
                return wake_at;
            }
        }
        panic!("the swarm does not come to rest");
    }

    /// Finds a task by its id or by a [`slot_name`] such as `web.1`. If several tasks match, returns the
    /// newest assigned task.
    pub fn task(&self, name: &str) -> Option<&Task> {
        if let Some(task) = self.state.tasks.get(name) {
            return Some(task);
        }
        let tasks = self.state.tasks.values().map(|t| &**t);
        tasks
            .filter(|t| slot_name(t) == name && is_assigned(t))
            .max_by_key(|t| (t.meta.created_at, &t.id))
    }

    /// Upgrades the manager `m1`, and raises the swarm to the newest feature level.
    pub fn raise_level(&mut self) {
        self.apply(Change::ReportNode(ReportNode {
            id: "m1".into(),
            max_level: Some(LEVEL),
            ..Default::default()
        }));
        let applied = self.apply(Change::RaiseLevel(RaiseLevel { level: LEVEL }));
        assert_eq!(applied.rejection, None);
    }

    pub fn set_availability(&mut self, node: &str, availability: Availability) {
        let known = &self.state.nodes[node];
        let mut spec = known.spec.clone();
        spec.availability = availability.into();
        let id = node.to_string();
        let version = known.meta.version;
        self.apply(Change::UpdateNode(UpdateNode {
            id: id.into(),
            version,
            spec,
        }));
    }

    pub fn set_state(&mut self, node: &str, state: NodeState) {
        self.apply(Change::ReportNode(ReportNode {
            id: node.into(),
            state: Some(state.into()),
            ..Default::default()
        }));
    }

    pub fn report(&mut self, name: &str, state: TaskState) -> Applied {
        self.report_as(name, state, false)
    }

    /// Reports that a running task has failed its health check.
    pub fn report_unhealthy(&mut self, name: &str) -> Applied {
        self.report_as(name, TaskState::Running, true)
    }

    fn report_as(&mut self, name: &str, state: TaskState, unhealthy: bool) -> Applied {
        let task = self.task(name).expect("no such task").clone();
        let mut report = report(&task.id, state, self.now);
        report.status.unhealthy = unhealthy;
        // If two reports have the same state, the later report wins.
        report.status.timestamp += i64::from(unhealthy);
        let node_id = task.node_id.clone();
        let reports = vec![report];
        self.apply(Change::ReportTasks(ReportTasks { node_id, reports }))
    }
}

/// Names a task by its slot or node, as `service.slot` or `service.node`.
pub fn slot_name(task: &Task) -> String {
    match slot_key_of(task) {
        SlotKey::Slot(slot) => format!("{}.{slot}", task.service.name),
        SlotKey::Node(id) => format!("{}.{id}", task.service.name),
    }
}

fn report(task_id: &str, state: TaskState, now: Timestamp) -> TaskReport {
    let (err, reason) = match state {
        TaskState::Failed => ("task: non-zero exit (1)", ErrorReason::Other),
        TaskState::Rejected => ("No such image: none", ErrorReason::NoImage),
        _ => ("", ErrorReason::Other),
    };
    TaskReport {
        task_id: task_id.into(),
        status: TaskStatus {
            state: state.into(),
            timestamp: now,
            err: err.to_string(),
            reason: reason.into(),
            ..Default::default()
        },
    }
}

/// A ready worker with two CPUs and 4 GiB of memory.
pub fn node(id: &str) -> Node {
    Node {
        id: id.into(),
        state: NodeState::Ready.into(),
        max_level: LEVEL,
        description: Some(NodeDescription {
            hostname: id.to_string(),
            nano_cpus: 2 * SECOND,
            memory: 4 << 30,
            platform: Some(Platform {
                architecture: "x86_64".into(),
                os: "linux".into(),
            }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub fn service_spec(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = ServiceSpec {
        name: name.to_string(),
        ..Default::default()
    };
    spec.task.container.image = "busybox".to_string();
    // Services that run the same program on one volume would wait for each other.
    spec.task.container.args = vec![name.to_string()];
    spec.mode = Some(ServiceMode::Replicated(ReplicatedMode {
        replicas: Some(replicas),
    }));
    spec
}
