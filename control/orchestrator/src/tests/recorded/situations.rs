//! Describes the situations that a command meets, without ids, names and times. Commands with the same
//! descriptions probably take the same path through `apply`. Volumes get the most detail.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::mem::discriminant;
use std::sync::Arc;

use skep_model::*;

use crate::state::ClusterState;
use crate::volume_data::records::{lookup, pins};

type Fields = BTreeSet<String>;

pub fn situations(
    test: &str,
    before: &ClusterState,
    command: &Command,
    applied: &Applied,
    after: &ClusterState,
) -> Vec<String> {
    let refusal = applied
        .rejection
        .as_ref()
        .map(|rejection| shape(&rejection.message));
    let mut all = vec![format!("{refusal:?}, retried: {}", applied.index != after.index)];
    macro_rules! edits {
        ($($table:ident),*) => {
            [$(edits(before.$table.iter(), after.$table.iter())),*].concat()
        };
    }
    let mut others = edits!(
        nodes,
        services,
        networks,
        attachments,
        floating_ips,
        deny_list,
        secrets,
        configs
    );
    others.extend(edits((0..).zip(&before.cluster), (0..).zip(&after.cluster)));
    all.extend(others.into_iter().flat_map(|(_, changed)| changed));
    let volumes = edits!(
        volumes,
        volume_moves,
        volume_jobs,
        volume_replications,
        volume_leases
    );
    for (kept, changed) in &volumes {
        all.extend(kept.iter().map(|field| format!("{field}: {changed:?}")));
        all.push(format!("{changed:?}"));
    }
    for (_, old, new) in before.tasks.changes_to(&after.tasks) {
        let [was, is] = [old, new].map(|task| task.map(|task| (task.desired_state, task.status.state)));
        all.push(format!("{was:?} {is:?}"));
    }
    for task in concerned_tasks(before, command, after) {
        let task = describe_task(before, task);
        all.push(format!("{task} {}", volumes.len().min(2)));
    }
    // A test has its own reasons, which the descriptions may not show.
    if !volumes.is_empty() || applied.rejection.is_some() {
        all.push(test.to_string());
    }
    let kind = command.change.as_ref().map(discriminant);
    all.into_iter().map(|text| format!("{kind:?} {text}")).collect()
}

/// The tasks with mounts that the command tries to assign, or that it has started.
fn concerned_tasks<'a>(
    before: &'a ClusterState,
    command: &Command,
    after: &'a ClusterState,
) -> Vec<&'a Task> {
    let mut ids = BTreeSet::new();
    if let Some(Change::PlanTasks(plan)) = &command.change {
        ids.extend(plan.steps.iter().filter_map(|step| match &step.action {
            Some(TaskAction::Assign(step)) => Some(&step.id),
            _ => None,
        }));
    } else {
        let changed = before.tasks.changed(&after.tasks);
        ids.extend(
            changed
                .filter(|task| task.status.state == TaskState::Running)
                .map(|task| &task.id),
        );
    }
    let tasks = ids
        .into_iter()
        .filter_map(|id| before.tasks.get(id))
        .map(|task| &**task);
    tasks
        .filter(|task| !task.spec.container.mounts.is_empty())
        .collect()
}

fn describe_task(state: &ClusterState, task: &Task) -> String {
    let mounts = lookup::mounts(state, task).into_iter();
    let mounts = mounts.map(|mount| format!("{:?} {}", mount.affinity, mount.is_written));
    let records = pins::task_records(state, task).into_iter();
    let records = records.map(|record| format!("{:?} {}", record.state(), lookup::is_pinned(state, record)));
    let service = state.services.get(&task.service_id);
    let flags = [
        task.ports.is_empty(),
        task.volume_node.is_empty(),
        task.job_iteration.is_some(),
        task.status.err.is_empty(),
        service.is_some_and(|service| service.originals.is_empty()),
    ];
    format!(
        "{:?} {:?} {flags:?}",
        Fields::from_iter(mounts),
        Fields::from_iter(records)
    )
}

/// For each object that was added, replaced or removed, returns the fields that it has kept and the others.
fn edits<'a, K: Ord, T: Debug + 'a>(
    before: impl Iterator<Item = (K, &'a Arc<T>)>,
    after: impl Iterator<Item = (K, &'a Arc<T>)>,
) -> Vec<(Fields, Fields)> {
    let mut versions: BTreeMap<K, [Option<&Arc<T>>; 2]> = BTreeMap::new();
    before.for_each(|(id, object)| versions.entry(id).or_default()[0] = Some(object));
    after.for_each(|(id, object)| versions.entry(id).or_default()[1] = Some(object));
    let edited = versions
        .into_values()
        .filter(|[old, new]| old.map(Arc::as_ptr) != new.map(Arc::as_ptr));
    edited
        .map(|pair| {
            let [old, new] = pair.map(|object| {
                let text = shape(&format!("{object:?}"));
                Fields::from_iter(text.split([',', '{', '}']).map(str::to_string))
            });
            (&old & &new, &old ^ &new)
        })
        .collect()
}

/// Reduces each quoted string and each number to whether it is empty or zero.
fn shape(text: &str) -> String {
    let mut shape = String::new();
    for (number, part) in text.split('"').enumerate() {
        if number % 2 == 1 {
            shape.push_str(if part.is_empty() { "''" } else { "'*'" });
            continue;
        }
        for character in part.chars() {
            match character {
                '0'..='9' if shape.ends_with('#') => {}
                '1'..='9' => shape.push('#'),
                _ => shape.push(character),
            }
        }
    }
    shape
}
