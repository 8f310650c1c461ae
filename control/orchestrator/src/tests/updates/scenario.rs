//! Simulates one update from beginning to end. The behaviour of each task is chosen in advance.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;
use skep_model::*;

use super::super::properties::events::update_config;
use super::super::world::*;
use super::checker::UpdateChecker;
use crate::state::*;

/// The time limit for one simulated update, including a rollback.
const TIME_LIMIT: Nanos = 1_500 * SECOND;
/// How long a new task may take to start running, in seconds.
pub const DEADLINE: i64 = 30;

/// The behaviour of a simulated task once its desired state is RUNNING.
#[derive(Clone, Copy, Debug)]
pub enum TaskBehaviour {
    /// The task's image is missing.
    Rejected,
    /// The task never runs. Its health check fails after this many seconds.
    FailsAfter(i64),
    /// The task starts running after this many seconds. The optional pair gives its run time in seconds and
    /// the way it ends.
    Runs(i64, Option<(i64, End)>),
}

#[derive(Clone, Copy, Debug)]
pub enum End {
    Fails,
    Completes,
    /// The task becomes unhealthy, and ends three seconds later.
    FallsIll,
}

impl TaskBehaviour {
    pub fn runs() -> TaskBehaviour {
        TaskBehaviour::Runs(0, None)
    }

    pub fn ends(after: i64) -> TaskBehaviour {
        TaskBehaviour::Runs(0, Some((after, End::Fails)))
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Disturbance {
    Availability(Availability),
    State(NodeState),
    /// A running task on the node ends with an error.
    Crash,
    /// The service is updated again or rolled back.
    Update(Edit),
}

/// The change that a second update makes while the first update is under way.
#[derive(Clone, Copy, Debug)]
pub enum Edit {
    /// The update changes only a label of the service, so no task is affected.
    Label,
    Task,
    Back,
}

#[derive(Clone, Debug)]
pub struct Scenario {
    pub nodes: usize,
    pub mode: ServiceMode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    pub restart: RestartPolicy,
    /// The limit of tasks on one node, or 0.
    pub max_replicas: u64,
    /// The behaviours of the tasks that are created after the update begins. Tasks take entries in order, and
    /// the list wraps around.
    pub courses: Vec<TaskBehaviour>,
    /// Whether tasks with the original spec, as in a rollback, run well whatever `courses` says.
    pub is_old_spec_healthy: bool,
    /// The disturbances during the update. Each entry has a time in seconds, a node's number, and the event
    /// on that node.
    pub disturbances: Vec<(i64, usize, Disturbance)>,
}

fn task_behaviour() -> impl Strategy<Value = TaskBehaviour> {
    let end = select(vec![End::Fails, End::Completes, End::FallsIll]);
    prop_oneof![
        1 => Just(TaskBehaviour::Rejected),
        1 => (0i64..40).prop_map(TaskBehaviour::FailsAfter),
        4 => (0i64..12).prop_map(|starts| TaskBehaviour::Runs(starts, None)),
        2 => (0i64..4, 0i64..12, end).prop_map(|(starts, lives, end)| TaskBehaviour::Runs(starts, Some((lives, end)))),
    ]
}

fn disturbance() -> impl Strategy<Value = Disturbance> {
    use Disturbance::{Availability as To, State};
    select(vec![
        To(Availability::Drain),
        To(Availability::Active),
        To(Availability::Active),
        To(Availability::Pause),
        State(NodeState::Down),
        State(NodeState::Ready),
        State(NodeState::Ready),
        Disturbance::Crash,
        Disturbance::Crash,
        Disturbance::Update(Edit::Label),
        Disturbance::Update(Edit::Task),
        Disturbance::Update(Edit::Back),
    ])
}

pub fn any_scenario() -> impl Strategy<Value = Scenario> {
    let mode = prop_oneof![
        2 => (1u64..6).prop_map(|n| ServiceMode::Replicated(ReplicatedMode { replicas: Some(n) })),
        1 => Just(ServiceMode::Global(GlobalMode {})),
    ];
    let restart = (
        select(vec![
            RestartCondition::Any,
            RestartCondition::Any,
            RestartCondition::OnFailure,
            RestartCondition::None,
        ]),
        1i64..6,
        0u64..3,
    );
    let restart = restart.prop_map(|(condition, delay, attempts)| RestartPolicy {
        condition: condition.into(),
        delay: Some(delay * SECOND),
        max_attempts: attempts,
        window: None,
    });
    let disturbances = prop::collection::vec((0i64..60, 0usize..4, disturbance()), 0..6);
    let courses = prop::collection::vec(task_behaviour(), 1..8);
    (
        1usize..5,
        mode,
        update_config(),
        update_config(),
        restart,
        courses,
        disturbances,
        select(vec![0, 0, 1, 2]),
    )
        .prop_map(
            |(nodes, mode, update, rollback, restart, courses, disturbances, max_replicas)| Scenario {
                max_replicas,
                is_old_spec_healthy: false,
                nodes,
                mode,
                update,
                rollback,
                restart,
                courses,
                disturbances,
            },
        )
}

impl Scenario {
    /// A scenario with default settings, in which all tasks run well.
    pub fn plain(replicas: u64) -> Scenario {
        Scenario {
            nodes: 2,
            mode: ServiceMode::Replicated(ReplicatedMode {
                replicas: Some(replicas),
            }),
            update: UpdateConfig::swarm_default(),
            rollback: UpdateConfig::swarm_default(),
            restart: RestartPolicy::default(),
            max_replicas: 0,
            is_old_spec_healthy: false,
            courses: vec![TaskBehaviour::runs()],
            disturbances: Vec::new(),
        }
    }

    fn spec(&self) -> ServiceSpec {
        let mut spec = service_spec("web", 0);
        spec.mode = Some(self.mode.clone());
        spec.update = Some(self.update);
        spec.rollback = Some(self.rollback);
        spec.task.restart = Some(self.restart.clone());
        if matches!(self.mode, ServiceMode::Replicated(_)) {
            spec.task.placement.get_or_insert_default().max_replicas = self.max_replicas;
        }
        let labels = &mut spec.labels;
        labels.insert("skep.update.deadline".into(), format!("{DEADLINE}s"));
        spec
    }

    /// Updates a running service, and returns the update's final state.
    pub fn run(&self) -> UpdateState {
        let mut world = World::new();
        for n in 0..self.nodes {
            world.apply(Change::CreateNode(CreateNode {
                node: node(&format!("n{n}")),
            }));
        }
        let spec = self.spec();
        world.apply(Change::CreateService(CreateService {
            id: "web".into(),
            spec,
        }));
        world.settle();
        let mut machines = Machines {
            case: self,
            old: world.next_id,
            begun: BTreeMap::new(),
            next: None,
        };
        let mut checker = UpdateChecker::new(&world);
        update(&mut world, &mut checker, Edit::Task);
        let start = world.now;
        let mut disturbances = self.disturbances.clone();
        disturbances.sort_by_key(|(at, ..)| std::cmp::Reverse(*at));
        while world.now < start + TIME_LIMIT {
            while let Some((_, n, what)) = disturbances.pop_if(|(at, ..)| start + *at * SECOND <= world.now) {
                disturb(&mut world, &mut checker, &format!("n{}", n % self.nodes), what);
            }
            let wake_at = settle(&mut world, &mut machines, &mut checker);
            let next = disturbances.last().map(|(at, ..)| start + at * SECOND);
            let Some(next) = [wake_at, machines.next, next].into_iter().flatten().min() else {
                break;
            };
            assert!(next > world.now, "time stands still");
            world.now = next;
        }
        checker.check_end(&world.state)
    }
}

fn disturb(world: &mut World, checker: &mut UpdateChecker, node: &str, what: Disturbance) {
    match what {
        Disturbance::Availability(availability) => world.set_availability(node, availability),
        Disturbance::State(state) => world.set_state(node, state),
        Disturbance::Update(edit) => update(world, checker, edit),
        Disturbance::Crash if !world.state.may_run(&node.into()) => {}
        Disturbance::Crash => {
            let runs = |task: &Task| task.status.state == TaskState::Running && should_run(task);
            let mut tasks = world
                .state
                .tasks
                .values()
                .filter(|t| t.node_id == node && runs(t));
            if let Some(task) = tasks.next().cloned() {
                checker.handle_report(world, &task, TaskState::Failed, false);
            }
        }
    }
}

fn update(world: &mut World, checker: &mut UpdateChecker, edit: Edit) {
    let known = world.state.services["web"].clone();
    let mut spec = known.spec.clone();
    let version = known.meta.version;
    let rollback = matches!(edit, Edit::Back);
    match edit {
        Edit::Label => {
            let labels = &mut spec.labels;
            labels.insert("changed".into(), version.to_string());
        }
        Edit::Task => spec.task.force_update = version,
        Edit::Back if known.previous_spec.is_none() => return,
        Edit::Back => {}
    }
    let id = "web".to_string();
    let update = UpdateService {
        id: id.into(),
        version,
        spec,
        rollback,
    };
    checker.watch(world, Change::UpdateService(update));
}

/// Alternates between the planner and the nodes until neither has anything to do. Returns the planner's next
/// wake-up time.
fn settle(world: &mut World, machines: &mut Machines, checker: &mut UpdateChecker) -> Option<Timestamp> {
    for _ in 0..8 * MAX_ROUNDS {
        let acted = machines.act(world, checker);
        let plan = world.next_plan();
        let changes = plan.changes();
        if changes.is_empty() && !acted {
            checker.check_idle(&world.state, world.now);
            return plan.wake_at;
        }
        for change in changes {
            checker.watch(world, change);
        }
    }
    panic!("the swarm does not come to rest");
}

struct Machines<'a> {
    case: &'a Scenario,
    /// The number of the last task that was created before the update. Tasks up to this number stay healthy.
    old: u32,
    /// When each task's desired state became RUNNING.
    begun: BTreeMap<String, Timestamp>,
    /// The time of the next change in any task's state.
    next: Option<Timestamp>,
}

impl Machines<'_> {
    /// Advances each task on a reachable node by one step. Returns whether any task changed.
    fn act(&mut self, world: &mut World, checker: &mut UpdateChecker) -> bool {
        self.next = None;
        let tasks: Vec<Task> = world.state.tasks.values().map(|t| Task::clone(t)).collect();
        let mut acted = false;
        for task in tasks.iter().filter(|t| is_assigned(t) && !has_ended(t)) {
            if !world.state.may_run(&task.node_id) {
                continue;
            }
            if let Some((state, unhealthy)) = self.step(task, world.now) {
                checker.handle_report(world, task, state, unhealthy);
                acted = true;
            }
        }
        acted
    }

    fn behaviour_of(&self, task: &Task) -> TaskBehaviour {
        let number: u32 = task.id.trim_start_matches('t').parse().expect("a number");
        let courses = &self.case.courses;
        let is_healthy = self.case.is_old_spec_healthy && task.spec.force_update == 0;
        match number.checked_sub(self.old + 1) {
            Some(number) if !is_healthy => courses[number as usize % courses.len()],
            _ => TaskBehaviour::runs(),
        }
    }

    /// Returns the task's next state, and a flag that is true if the task became unhealthy. Returns `None` if
    /// no change is due yet.
    fn step(&mut self, task: &Task, now: Timestamp) -> Option<(TaskState, bool)> {
        let known = task.status.state;
        let course = self.behaviour_of(task);
        if !should_run(task) {
            return Some((TaskState::Shutdown, false));
        }
        if matches!(course, TaskBehaviour::Rejected) {
            return Some((TaskState::Rejected, false));
        }
        if task.desired_state == TaskState::Ready {
            return (known < TaskState::Ready).then_some((TaskState::Ready, false));
        }
        if known < TaskState::Starting {
            self.begun.insert(task.id.to_string(), now);
            return Some((TaskState::Starting, false));
        }
        let (after, state, unhealthy) = match course {
            TaskBehaviour::Rejected => return None,
            TaskBehaviour::FailsAfter(seconds) => (seconds, TaskState::Failed, false),
            TaskBehaviour::Runs(starts, _) if known < TaskState::Running => {
                (starts, TaskState::Running, false)
            }
            TaskBehaviour::Runs(_, None) => return None,
            TaskBehaviour::Runs(starts, Some((lives, end))) => match end {
                End::Fails => (starts + lives, TaskState::Failed, false),
                End::Completes => (starts + lives, TaskState::Complete, false),
                End::FallsIll if !task.status.unhealthy => (starts + lives, TaskState::Running, true),
                End::FallsIll => (starts + lives + 3, TaskState::Failed, false),
            },
        };
        let at = self.begun.get(task.id.as_str()).copied().unwrap_or(now) + after * SECOND;
        if at > now {
            self.next = Some(self.next.map_or(at, |next| next.min(at)));
            return None;
        }
        Some((state, unhealthy))
    }
}
