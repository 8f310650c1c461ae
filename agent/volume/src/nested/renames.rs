//! Chooses the directory of a slot. A slot that has none yet continues with the data of a slot that no longer runs on
//! the node, as after a rename of the service. A symbolic link with the new slot's name records that.
//!
//! The directory keeps its name, because a node cannot tell a removed service from one that is scaled to 0. If the old
//! service returns, it still finds its data.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::Path;

use skep_common::FileContext;
use skep_docker::engine::nested_volumes::NestedVolume;
use skep_model::{Assignments, TaskAssignment};

use super::adoption::Unadopted;
use super::dir::Dir;
use crate::error::VolumeError;
use crate::local::paths::exists;

/// Returns the slot whose directory `slot` uses. `root` is the named volume's directory. Blocks.
pub fn choose(
    assignments: &Assignments,
    nested: &NestedVolume,
    root: &Path,
    slot: &str,
    unadopted: &[Unadopted],
) -> Result<String, VolumeError> {
    if unadopted.iter().any(|old| old.slot == slot) || !exists(root)? {
        return Ok(slot.to_string());
    }
    let slots = Dir::open(root)?.find(&nested.slots_dir)?;
    if let Some(slots) = &slots
        && slots.has(slot)?
    {
        return follow_link(slots, slot);
    }
    let live = live_slots(assignments);
    let may_be_earlier = |old: &&Unadopted| old.volumes.contains(&nested.volume) && !live.contains(&old.slot);
    if let Some(old) = unadopted.iter().find(may_be_earlier) {
        return Err(old.error());
    }
    let Some(slots) = slots else {
        return Ok(slot.to_string());
    };
    let mut unused = Vec::new();
    for name in slots.subdirs()? {
        if !live.contains(&name)
            && let Some(dir) = slots.find(name.as_ref())?
            && !dir.is_empty()?
        {
            unused.push(name);
        }
    }
    let volume = assignments.volumes.get(&nested.volume);
    let is_pinned = volume.is_some_and(|volume| volume.users.iter().any(|user| user == slot));
    let mut tasks = assignments.tasks.values().filter(|task| slot_name(task) == slot);
    let is_one_per_node = tasks.any(|task| {
        task.spec
            .placement
            .as_ref()
            .is_some_and(|one| one.max_replicas == 1)
    });
    let is_alone = is_one_per_node || number(slot) == Some(0) || is_pinned && number(slot) == Some(1);
    match earlier_slots(slot, is_alone, &unused)[..] {
        [] => Ok(slot.to_string()),
        [earlier] => {
            tracing::info!(
                volume = nested.volume,
                slot,
                earlier,
                "continuing with the data of another slot"
            );
            symlink(earlier, slots.entry(slot)).on_file("create", slots.shown.join(slot))?;
            slots.sync()?;
            Ok(earlier.to_string())
        }
        ref several => Err(VolumeError::transient(format!(
            "volume {} has data for {} from several earlier tasks: {}. In {}, run 'ln -s NAME {slot}' to use one of them, \
             or 'mkdir {slot}' to start empty",
            nested.volume,
            nested.target.display(),
            several.join(", "),
            slots.shown.display()
        ))),
    }
}

/// Returns `SERVICE.SLOT`. The slot of a global service is 0.
pub fn slot_name(task: &TaskAssignment) -> String {
    format!("{}.{}", task.service.name, task.slot)
}

/// Returns the slots that are meant to run on this node.
pub fn live_slots(assignments: &Assignments) -> Vec<String> {
    let tasks = assignments.tasks.values().filter(|task| !task.should_stop());
    tasks.map(slot_name).collect()
}

/// Returns the slot that an existing entry stands for.
pub fn follow_link(slots: &Dir, slot: &str) -> Result<String, VolumeError> {
    let shown = slots.shown.join(slot);
    let target = match fs::read_link(slots.entry(slot)) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => return Ok(slot.to_string()),
        read => read.on_file("read", &shown)?,
    };
    let name = target.to_str().map(|name| name.trim_end_matches('/'));
    let name = name.filter(|name| number(name).is_some() && !name.contains(['/', ':']));
    let invalid = || VolumeError::permanent(format!("{} is not a link to another slot", shown.display()));
    name.map(String::from).ok_or_else(invalid)
}

/// Returns the `unused` slots that `slot` may have been. They have its number, unless the slot is its service's only one
/// on the node. That may have had any number before the service was deployed again.
fn earlier_slots<'a>(slot: &str, is_alone: bool, unused: &'a [String]) -> Vec<&'a str> {
    let all = unused
        .iter()
        .map(String::as_str)
        .filter(|name| number(name).is_some());
    let same = Vec::from_iter(all.clone().filter(|name| number(name) == number(slot)));
    match same.is_empty() && is_alone {
        true => all.collect(),
        false => same,
    }
}

pub fn number(slot: &str) -> Option<u64> {
    slot.rsplit_once('.')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use skep_model::{Annotations, Placement, TaskSpec, TaskState};

    use super::*;

    #[test]
    fn only_a_slot_that_is_alone_continues_another_number() {
        let unused = ["db.2", "db.1.replaced-20270105-100000"].map(String::from);
        assert_eq!(earlier_slots("pg.2", false, &unused), ["db.2"]);
        assert_eq!(earlier_slots("db.1", true, &unused), ["db.2"]);
        assert!(earlier_slots("db.1", false, &unused).is_empty());
    }

    #[test]
    fn a_replica_with_a_node_of_its_own_continues_the_nodes_data() {
        let chosen = |slot: u64, max_replicas| {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join("slots/db.3/base")).unwrap();
            let nested = NestedVolume {
                target: "/pg/data".into(),
                volume: "db".into(),
                slots_dir: "slots".into(),
            };
            let spec = TaskSpec {
                placement: Some(Placement {
                    max_replicas,
                    ..Placement::default()
                }),
                ..TaskSpec::default()
            };
            let service = Annotations {
                name: "db".into(),
                ..Annotations::default()
            };
            let mut assignments = Assignments::default();
            assignments.put(TaskAssignment {
                service: service.into(),
                spec: spec.into(),
                slot,
                desired_state: TaskState::Running.into(),
                ..TaskAssignment::default()
            });
            choose(&assignments, &nested, root.path(), &format!("db.{slot}"), &[]).unwrap()
        };
        assert_eq!(
            [chosen(2, 1), chosen(0, 0), chosen(2, 0), chosen(2, 2)],
            ["db.3", "db.3", "db.2", "db.2"]
        );
    }

    #[test]
    fn a_new_slot_continues_the_only_unused_directory_with_data() {
        let root = tempfile::tempdir().unwrap();
        let nested = NestedVolume {
            target: "/pg/data".into(),
            volume: "db".into(),
            slots_dir: "data/slots".into(),
        };
        let slots = root.path().join(&nested.slots_dir);
        let chosen = |slot: &str, live: &str| {
            let mut assignments = Assignments::default();
            let service = Annotations {
                name: live.into(),
                ..Annotations::default()
            };
            assignments.put(TaskAssignment {
                service: service.into(),
                slot: 1,
                desired_state: TaskState::Running.into(),
                ..TaskAssignment::default()
            });
            choose(&assignments, &nested, root.path(), slot, &[]).map_err(|error| error.text)
        };
        assert_eq!(chosen("db.1", "db").unwrap(), "db.1");
        fs::create_dir_all(slots.join("db.1/base")).unwrap();
        fs::create_dir_all(slots.join("sidecar.1")).unwrap();
        assert_eq!(chosen("pg.1", "db").unwrap(), "pg.1");
        assert_eq!(chosen("pg.1", "pg").unwrap(), "db.1");
        assert_eq!(chosen("pg.1", "db").unwrap(), "db.1");
        assert_eq!(chosen("db.1", "pg").unwrap(), "db.1");
        fs::create_dir_all(slots.join("other.1/base")).unwrap();
        assert!(chosen("new.1", "new").unwrap_err().contains("db.1, other.1"));
        symlink("../../etc.1", slots.join("bad.1")).unwrap();
        assert!(
            chosen("bad.1", "bad")
                .unwrap_err()
                .contains("not a link to another slot")
        );
    }
}
