//! Tests on generated swarms that every task that ran before a migration runs afterwards, or that the plan
//! says that it may not. Skep's own planners start the tasks in Skep. A model of swarmkit's scheduler, which
//! takes tasks and nodes in any order, starts them after the undo.

use std::collections::BTreeMap;

use skep_migrate_common::loss::Loss;
use skep_model::*;
use skep_orchestrator::state::{ClusterState, is_assigned, is_global, node_name, should_run};
use skep_sim::SeededRng;

use super::planners::{apply, join, open_session, settle};
use super::random_swarms::{BROKEN, change_under_running_tasks, random_swarm, schedule};
use super::*;
use crate::core::loss_notes::Notes;
use crate::core::service_requirements::{has_host_data, restarts_without_limit};
use crate::core::swarmkit::OldTask;
use crate::core::undo::{Scope, Step, compare};

const SEEDS: u64 = 600;

/// The number of working tasks of each service, by name.
type Counts = BTreeMap<String, usize>;

fn count<'a>(names: impl Iterator<Item = &'a str>) -> Counts {
    let mut counts = Counts::new();
    for name in names {
        *counts.entry(name.to_string()).or_default() += 1;
    }
    counts
}

/// Lets the hosts join in a random order, and starts the tasks that work.
fn start_in_skep(rng: &mut SeededRng, old: &OldSwarm, state: &mut ClusterState) -> Counts {
    let mut awaited = Vec::from_iter(&old.nodes[1..]);
    settle(state);
    while !awaited.is_empty() {
        let node = awaited.swap_remove(rng.below(awaited.len()));
        assert_eq!(join(state, &node.id, Some(node.spec.role())), None);
        open_session(state, &node.id);
        settle(state);
    }
    let works = |task: &&Task| should_run(task) && is_assigned(task) && task.spec.container.image != BROKEN;
    let working = Vec::from_iter(state.tasks.values().map(|task| &**task).filter(works).cloned());
    for task in &working {
        let status = TaskStatus {
            state: TaskState::Running.into(),
            ..TaskStatus::default()
        };
        let task_id = task.id.clone();
        let report = ReportTasks {
            node_id: task.node_id.clone(),
            reports: vec![TaskReport { task_id, status }],
        };
        apply(state, Change::ReportTasks(report));
    }
    count(working.iter().map(|task| task.service.name.as_str()))
}

/// Applies the steps to Docker's swarm, all of whose tasks a drain has stopped, and starts the tasks.
fn start_in_docker(rng: &mut SeededRng, old: &OldSwarm, steps: &[Step]) -> Counts {
    let mut nodes = old.nodes.clone();
    // Docker does not replace a stopped task if the restart policy is used up, unless the service changes.
    let restarting = old
        .services
        .iter()
        .filter(|service| restarts_without_limit(&service.spec));
    let mut specs: BTreeMap<&str, &ServiceSpec> = restarting
        .map(|service| (service.spec.name.as_str(), &service.spec))
        .collect();
    for step in steps {
        match step {
            Step::UpdateNode { id, spec, .. } => {
                nodes.iter_mut().find(|node| node.id == *id).unwrap().spec = spec.clone();
            }
            Step::CreateService(spec)
            | Step::UpdateService {
                spec,
                was_stopped: true,
            } => {
                specs.insert(&spec.name, spec);
            }
            _ => {}
        }
    }
    let specs = Vec::from_iter(specs.into_values().cloned());
    let placed = schedule(rng, &specs, &nodes);
    let working = placed.iter().map(|(index, ..)| &specs[*index]);
    count(
        working
            .filter(|spec| spec.task.container.image != BROKEN)
            .map(|spec| spec.name.as_str()),
    )
}

fn has_warning(name: &str, notes: &Notes) -> bool {
    let mut about_tasks = notes.uncertainties.iter().filter(|note| note.kind == Loss::Tasks);
    about_tasks.any(|note| note.text.starts_with(&format!("service {name}:")))
}

/// Describes a service that has lost a task without a warning.
fn silent_loss(before: &Counts, after: &Counts, notes: &Notes) -> Option<String> {
    before.iter().find_map(|(name, ran)| {
        let runs = after.get(name).copied().unwrap_or_default();
        (runs < *ran && !has_warning(name, notes)).then(|| format!("{name} runs {runs} of {ran} tasks"))
    })
}

/// Finds an old task with a volume whose successor has started on another node.
fn without_its_data<'a>(old: &'a OldSwarm, skep: &ClusterState) -> Option<&'a OldTask> {
    old.tasks.iter().find(|before| {
        let spec = &skep.services[&before.service_id].spec;
        let has_moved = |task: &Task| {
            (&task.service_id, task.slot) == (&before.service_id, before.slot)
                && should_run(task)
                && is_assigned(task)
                && task.node_id != before.node_id
        };
        has_host_data(spec) && !is_global(spec) && skep.tasks.values().any(|task| has_moved(task))
    })
}

/// Describes the swarms for a failed test.
fn describe(old: &OldSwarm, skep: &ClusterState) -> String {
    let mut text = String::new();
    for node in &old.nodes {
        let memory = node.description.as_ref().unwrap().memory;
        text += &format!("\n{}: {} {memory}", node_name(node), serde_json::json!(node.spec));
    }
    for service in &old.services {
        let tasks = Vec::from_iter(
            old.tasks_of(&service.id)
                .map(|task| skep.name_of_node(&task.node_id)),
        );
        text += &format!("\n{} on {tasks:?}", serde_json::json!(service.spec));
    }
    for task in skep.tasks.values().filter(|task| should_run(task)) {
        let node = skep.name_of_node(&task.node_id);
        text += &format!(
            "\n{}.{} on {node}: {}",
            task.service.name, task.slot, task.status.err
        );
    }
    text
}

#[test]
fn every_task_runs_again_in_both_directions_unless_the_plan_warns() {
    let recorded = Recording::new("debian-13", "three").old();
    let (mut services, mut warnings) = (0, 0);
    let mut failures = Vec::new();
    for seed in 0..SEEDS {
        let rng = &mut SeededRng::new(seed);
        let mut old = random_swarm(rng, &recorded);
        let tasks_fit = change_under_running_tasks(rng, &mut old);
        let in_docker = count(old.tasks.iter().map(|task| task.service_id.as_str()));
        let Translation { backup, notes, .. } = migrate_on(&old, "host1");
        let mut skep = backup.state;
        let in_skep = start_in_skep(rng, &old, &mut skep);
        let swarms = describe(&old, &skep);
        let mut fail =
            |what: &str, text: String| failures.push(format!("seed {seed}, {what}: {text}{swarms}"));
        if let Some(text) = silent_loss(&in_docker, &in_skep, &notes) {
            fail("run", text);
        }
        if let Some(task) = without_its_data(&old, &skep) {
            fail("run", format!("{} has left its data", task.id));
        }
        if tasks_fit && in_docker.keys().any(|name| has_warning(name, &notes)) {
            fail("a needless warning", format!("{notes:?}"));
        }

        old.tasks.clear();
        let undo = compare(&skep, &old, &Scope::Everything { after_restart: true }).unwrap();
        let mut orders = (0..10).map(|_| start_in_docker(rng, &old, &undo.steps));
        if let Some(text) = orders.find_map(|back| silent_loss(&in_skep, &back, &undo.notes)) {
            fail("undo", text);
        }
        services += in_skep.len();
        warnings += in_skep
            .keys()
            .filter(|name| has_warning(name, &undo.notes))
            .count();
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    // A plan that always warned would pass the checks above.
    assert!(
        2 * warnings < services,
        "{warnings} of {services} services have a warning"
    );
}
