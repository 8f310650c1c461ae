//! Picks the commands for a recording while the other tests run. They apply far more commands than the gate
//! can replay, so only those that meet a new situation are kept, each with the next few.

use std::collections::HashSet;
use std::io::Write;
use std::sync::LazyLock;

use prost::Message;
use skep_model::*;

use super::super::world::LEVEL;
use super::files;
use super::situations::situations;
use super::step::{self, Recording, Step};
use crate::snapshot;
use crate::state::ClusterState;

/// The number of commands that are kept after one that meets a new situation.
const FOLLOWERS: usize = 2;
/// Larger states are left out, because the replay hashes the whole state after each command.
const MAX_OBJECTS: usize = 40;
/// The limit for the encoded size of a command with its state.
const MAX_BYTES: usize = 12_000;

#[expect(clippy::disallowed_types, reason = "a panic spoils the recording anyway")]
static RECORDER: LazyLock<Option<std::sync::Mutex<Recorder>>> = LazyLock::new(|| {
    let recorder = Recorder {
        output: files::open_steps()?,
        seen: HashSet::new(),
        last_state: None,
        followers: 0,
    };
    Some(recorder.into())
});

struct Recorder {
    output: Box<dyn Write + Send>,
    seen: HashSet<String>,
    /// The state after the last step that was kept.
    last_state: Option<ClusterState>,
    /// The number of commands that are still kept in any case.
    followers: usize,
}

/// Applies the command. If a recording is being made, also considers the command for it.
pub fn apply(state: &mut ClusterState, index: u64, command: &Command) -> Applied {
    let Some(recorder) = &*RECORDER else {
        return state.apply(index, command);
    };
    let mut recorder = recorder.lock().unwrap();
    let applied = recorder.apply(state, index, command);
    for probe in probes(state, command) {
        recorder.apply(&mut state.clone(), index + 1, &probe);
    }
    applied
}

/// Returns commands that try to assign the tasks that `command` leaves waiting. The planners never propose such
/// a step, but `apply` must skip it as it did before.
fn probes(state: &ClusterState, command: &Command) -> Vec<Command> {
    let Some(Change::PlanTasks(plan)) = &command.change else {
        return Vec::new();
    };
    let probe = |step: &TaskStep| {
        let Some(TaskAction::Explain(waiting)) = &step.action else {
            return None;
        };
        let steps = state.nodes.keys().map(|node_id| TaskStep {
            action: Some(TaskAction::Assign(AssignTask {
                id: waiting.id.clone(),
                node_id: node_id.clone(),
                generic: Vec::new(),
            })),
        });
        Some(Command {
            now: command.now,
            change: Some(Change::PlanTasks(PlanTasks {
                steps: steps.collect(),
            })),
            request_id: None,
        })
    };
    plan.steps.iter().filter_map(probe).collect()
}

impl Recorder {
    fn apply(&mut self, state: &mut ClusterState, index: u64, command: &Command) -> Applied {
        let before = state.clone();
        let applied = state.apply(index, command);
        let objects = state.nodes.len() + state.tasks.len() + state.networks.len() + state.volumes.len();
        if state.level() != LEVEL || objects > MAX_OBJECTS {
            return applied;
        }
        let test = files::current_test();
        let mut new = situations(&test, &before, command, &applied, state);
        new.retain(|situation| !self.seen.contains(situation));
        let continues =
            (self.last_state.as_ref()).is_some_and(|last| last.index == before.index && *last == before);
        let is_wanted = !new.is_empty() || continues && self.followers > 0;
        let Some(snapshot) = is_wanted
            .then(|| snapshot::encode(&before))
            .filter(|snapshot| snapshot.len() + command.encoded_len() <= MAX_BYTES)
        else {
            return applied;
        };
        self.followers = if new.is_empty() {
            self.followers - 1
        } else {
            FOLLOWERS
        };
        self.seen.extend(new);
        let steps = vec![Step {
            test,
            snapshot: (!continues).then_some(snapshot),
            index,
            command: command.clone(),
            hash: step::hash(&applied, state),
        }];
        self.output
            .write_all(&Recording { steps }.encode_to_vec())
            .unwrap();
        self.last_state = Some(state.clone());
        applied
    }
}
