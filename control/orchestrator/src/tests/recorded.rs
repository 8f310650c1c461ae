//! Checks that `apply` still gives the results that earlier builds have recorded, at each feature level.
//! `recorder.rs` picks the commands from the other tests. See `docs/contributing/formats.md`.

mod files;
pub mod recorder;
mod situations;
mod step;

use std::collections::HashSet;
use std::mem::discriminant;

use prost::Message;
use prost::encoding::message;
use skep_model::*;

use super::world::{LEVEL, World};
use crate::state::ClusterState;
use crate::{feature_level, snapshot};
use step::Recording;

/// No kind of change has this tag or a higher one: see [`Command`].
const BATCH_TAG: u32 = 1000;

/// Returns an empty change of each kind that the level has.
fn kinds_of(level: u32) -> Vec<Change> {
    let state = World::at_level(level).state;
    let change = |tag| {
        let mut bytes = Vec::new();
        message::encode(tag, &(), &mut bytes);
        Command::decode(&bytes[..]).ok()?.change
    };
    let all = (1..BATCH_TAG).filter_map(change);
    all.filter(|change| feature_level::check(&state, change).is_ok())
        .collect()
}

/// Checks each result, and that the recording has an accepted command of each kind.
fn replay(level: u32, recording: &Recording) {
    let mut state = ClusterState::default();
    let mut accepted = HashSet::new();
    for (number, step) in recording.steps.iter().enumerate() {
        if let Some(bytes) = &step.snapshot {
            state = snapshot::decode(bytes).unwrap();
        }
        let applied = state.apply(step.index, &step.command);
        assert!(
            step::hash(&applied, &state) == step.hash,
            "the result of apply differs from the recording of level {level}. Such a change needs a new feature \
             level: see docs/contributing/formats.md\nStep {number}, from {}\n{:?}\n{applied:?}",
            step.test,
            step.command
        );
        assert_eq!(state.level(), level, "step {number}");
        if applied.rejection.is_none() {
            accepted.extend(step.command.change.as_ref().map(discriminant));
        }
    }
    let mut missing = kinds_of(level);
    assert!(!missing.is_empty());
    missing.retain(|change| !accepted.contains(&discriminant(change)));
    assert!(
        missing.is_empty(),
        "no test has an accepted command of these kinds at level {level}: {missing:?}"
    );
}

#[test]
fn apply_gives_the_recorded_results() {
    if files::should_record() {
        files::create(LEVEL, |recording| replay(LEVEL, recording));
    }
    for level in 1..=LEVEL {
        let recording = files::read(level).unwrap_or_else(|| panic!("level {level} has no recording"));
        replay(level, &recording);
    }
}
