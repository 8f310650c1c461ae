//! Benchmarks the planners without a real cluster: `cargo run --release -p skep-orchestrator --example planner [--
//! --json]`.
//!
//! For each swarm size, the benchmark plans, applies and reports all tasks, as a leader and its nodes would.
//! Then one task fails, one node goes down, and one service is updated, ten tasks at a time.

#![expect(clippy::disallowed_types, reason = "a measurement runs on real time")]

use std::sync::Arc;
use std::time::{Duration, Instant};

use peak_alloc::PeakAlloc;
use serde_json::{Value, json};
use skep_model::*;
use skep_orchestrator::plan::{Plan, PlanTime, SkipCache, plan};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::task_failures::FailureTracker;

#[global_allocator]
static ALLOCATED: PeakAlloc = PeakAlloc;

/// Nodes and tasks.
const SIZES: [(usize, u64); 2] = [(1_000, 30_000), (5_000, 150_000)];
const TASKS_PER_SERVICE: u64 = 1_000;

struct Swarm {
    state: ClusterState,
    failures: FailureTracker,
    rest: SkipCache,
    now: Timestamp,
    ids: u64,
    planning: Duration,
    applying: Duration,
}

fn main() {
    let is_json = std::env::args().any(|a| a == "--json");
    let only = std::env::args().skip(1).find_map(|a| a.parse::<usize>().ok());
    let sizes = SIZES
        .iter()
        .filter(|(nodes, _)| only.is_none_or(|only| only == *nodes));
    let rows: Vec<Value> = sizes.map(|(nodes, tasks)| measure(*nodes, *tasks)).collect();
    if is_json {
        println!("{}", json!(rows));
        return;
    }
    for row in rows {
        println!("{} nodes, {} tasks", row["nodes"], row["tasks"]);
        let metrics = row.as_object().into_iter().flatten();
        for (name, value) in metrics.filter(|(name, _)| !matches!(name.as_str(), "nodes" | "tasks")) {
            println!("    {name:<44} {value}");
        }
    }
}

/// Returns the result of `work`, and its peak allocation in bytes.
fn allocated<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.current_usage();
    ALLOCATED.reset_peak_usage();
    let result = work();
    (result, ALLOCATED.peak_usage().saturating_sub(before))
}

fn measure(nodes: usize, tasks: u64) -> Value {
    let mut swarm = Swarm::new(nodes);
    for number in 0..tasks / TASKS_PER_SERVICE {
        swarm.service(&format!("s{number}"));
    }
    let start = Instant::now();
    swarm.settle();
    let planning = swarm.planning;
    let applying = swarm.applying;
    assert_eq!(swarm.running(), tasks, "not all were placed");
    let placed = tasks as f64 / planning.as_secs_f64();
    let all = start.elapsed();
    let (first, first_memory) = swarm.first_round();
    let quiet = swarm.round();
    swarm.fail_one();
    let (failed, memory) = allocated(|| swarm.round());
    swarm.settle();
    swarm.down("n7");
    let down = swarm.round();
    swarm.settle();
    swarm.update("s0");
    let update = swarm.round();
    let before = swarm.planning + swarm.applying;
    swarm.roll("s0");
    let rolled = swarm.planning + swarm.applying - before;
    let ms = |time: Duration| (time.as_secs_f64() * 10_000.0).round() / 10.0;
    let mb = |bytes: usize| (bytes as f64 / 100_000.0).round() / 10.0;
    json!({
        "nodes": nodes,
        "tasks": tasks,
        "placements a second, planners alone": placed.round(),
        "placed and applied in all, ms": ms(all),
        "of that planning, ms": ms(planning),
        "of that applying, ms": ms(applying),
        "the first round of a new leader, ms": ms(first),
        "memory of the first round, MB": mb(first_memory),
        "a round with nothing to do, ms": ms(quiet),
        "a round after a task failed, ms": ms(failed),
        "memory of a round after a task failed, MB": mb(memory),
        "a round after a node went down, ms": ms(down),
        "a round after a service was updated, ms": ms(update),
        "its 1,000 tasks replaced ten at a time, ms": ms(rolled),
    })
}

impl Swarm {
    fn new(nodes: usize) -> Swarm {
        let mut swarm = Swarm {
            state: ClusterState::default(),
            failures: FailureTracker::default(),
            rest: SkipCache::default(),
            now: 1_000 * SECOND,
            ids: 0,
            planning: Duration::ZERO,
            applying: Duration::ZERO,
        };
        swarm.apply(Change::InitCluster(
            InitCluster {
                cluster: Cluster {
                    id: "swarm".into(),
                    ..Cluster::default()
                },
                node: node(0),
                ingress_network_id: "ingress".into(),
                ingress_subnet: String::new(),
            }
            .into(),
        ));
        for number in 1..nodes {
            let node = node(number);
            swarm.apply(Change::CreateNode(CreateNode { node }));
        }
        swarm
    }

    fn apply(&mut self, change: Change) {
        let start = Instant::now();
        let command = Command {
            now: self.now,
            change: Some(change),
            request_id: None,
        };
        let applied = self.state.apply(self.state.index + 1, &command);
        assert_eq!(applied.rejection, None);
        self.applying += start.elapsed();
    }

    fn service(&mut self, name: &str) {
        let mut spec = ServiceSpec {
            name: name.to_string(),
            ..ServiceSpec::default()
        };
        spec.task.container.image = "busybox".to_string();
        let reservations = Resources {
            nano_cpus: SECOND / 100,
            memory: 16 << 20,
            generic: Vec::new(),
        };
        spec.task.resources = Some(ResourceRequirements {
            limits: None,
            reservations: Some(reservations),
            ..ResourceRequirements::default()
        });
        spec.task.placement = Some(Placement {
            constraints: vec!["node.labels.disk==ssd".to_string()],
            preferences: vec![Preference {
                spread: Spread {
                    descriptor: "node.labels.zone".to_string(),
                },
            }],
            ..Placement::default()
        });
        spec.mode = Some(ServiceMode::Replicated(ReplicatedMode {
            replicas: Some(TASKS_PER_SERVICE),
        }));
        let id = name.to_string();
        self.apply(Change::CreateService(CreateService { id: id.into(), spec }));
    }

    fn plan(&mut self) -> Plan {
        let start = Instant::now();
        self.failures.observe(&self.state, self.now);
        let ids = &mut self.ids;
        let mut new_id = || {
            *ids += 1;
            format!("t{ids:09}")
        };
        let time = PlanTime::new(self.now);
        let plan = plan(&self.state, time, &mut new_id, &self.failures, &self.rest);
        self.planning += start.elapsed();
        plan
    }

    /// Plans, applies and reports until only waiting is left. Returns the next wake-up time.
    fn settle(&mut self) -> Option<Timestamp> {
        loop {
            let plan = self.plan();
            let changes = plan.changes();
            let planned = !changes.is_empty();
            for change in changes {
                self.apply(change);
            }
            if !planned && !self.report() {
                self.rest.record(Arc::new(self.state.clone()), &plan);
                return plan.wake_at;
            }
        }
    }

    /// Runs until the service's update is complete.
    fn roll(&mut self, id: &str) {
        let is_over = |state: &ClusterState| {
            let status = state.services[id].update_status.as_ref();
            status.is_some_and(|status| status.state == UpdateState::Completed)
        };
        while !is_over(&self.state) {
            match self.settle() {
                Some(wake_at) => self.now = self.now.max(wake_at),
                None => return,
            }
        }
    }

    /// Simulates the nodes: reports that each assigned task has reached its desired state. Returns whether
    /// anything was reported.
    fn report(&mut self) -> bool {
        let mut reports: std::collections::BTreeMap<String, Vec<TaskReport>> = Default::default();
        for task in self.state.tasks.values() {
            let desired = task.desired_state;
            let goal = match desired {
                _ if task.status.state < TaskState::Assigned => continue,
                _ if !self.state.may_run(&task.node_id) => continue,
                w if w <= TaskState::Running => w,
                _ => TaskState::Shutdown.into(),
            };
            if task.status.state < goal {
                let status = TaskStatus {
                    state: goal,
                    timestamp: self.now,
                    ..TaskStatus::default()
                };
                reports
                    .entry(task.node_id.to_string())
                    .or_default()
                    .push(TaskReport {
                        task_id: task.id.clone(),
                        status,
                    });
            }
        }
        let reported = !reports.is_empty();
        for (node_id, reports) in reports {
            self.apply(Change::ReportTasks(ReportTasks {
                node_id: node_id.into(),
                reports,
            }));
        }
        reported
    }

    /// The time of one round, whose steps are thrown away.
    fn round(&mut self) -> Duration {
        let start = Instant::now();
        self.plan();
        start.elapsed()
    }

    /// Measures the time and memory of a round with an empty cache.
    fn first_round(&mut self) -> (Duration, usize) {
        let rest = std::mem::take(&mut self.rest);
        let first = allocated(|| self.round());
        self.rest = rest;
        first
    }

    fn running(&self) -> u64 {
        let tasks = self.state.tasks.values();
        tasks.filter(|t| t.status.state == TaskState::Running).count() as u64
    }

    fn fail_one(&mut self) {
        let Some(task) = self.state.tasks.values().next().cloned() else {
            return;
        };
        let status = TaskStatus {
            state: TaskState::Failed.into(),
            timestamp: self.now,
            ..TaskStatus::default()
        };
        let reports = vec![TaskReport {
            task_id: task.id.clone(),
            status,
        }];
        let node_id = task.node_id.clone();
        self.apply(Change::ReportTasks(ReportTasks { node_id, reports }));
    }

    fn down(&mut self, id: &str) {
        self.apply(Change::ReportNode(ReportNode {
            id: id.into(),
            state: Some(NodeState::Down.into()),
            ..ReportNode::default()
        }));
    }

    fn update(&mut self, id: &str) {
        let Some(service) = self.state.services.get(id).cloned() else {
            return;
        };
        let mut spec = service.spec.clone();
        spec.task.container.env.push("V=2".to_string());
        spec.update = Some(UpdateConfig {
            parallelism: 10,
            ..UpdateConfig::default()
        });
        self.apply(Change::UpdateService(UpdateService {
            id: id.into(),
            version: service.meta.version,
            spec,
            rollback: false,
        }));
    }
}

/// Sixteen CPUs, 64 GiB, one of ten zones.
fn node(number: usize) -> Node {
    let mut node = Node {
        id: format!("n{number}").into(),
        state: NodeState::Ready.into(),
        address: format!("10.{}.{}.1", number / 250, number % 250),
        description: Some(NodeDescription {
            hostname: format!("host{number}"),
            nano_cpus: 16 * SECOND,
            memory: 64 << 30,
            ..NodeDescription::default()
        }),
        ..Node::default()
    };
    if number == 0 {
        node.spec.role = Role::Manager.into();
        node.manager_address = "10.0.0.1:2377".to_string();
    }
    let labels = &mut node.spec.labels;
    labels.insert("zone".to_string(), format!("z{}", number % 10));
    labels.insert("disk".to_string(), "ssd".to_string());
    node
}
