//! Tracks the result of each step, and decides which steps are due. All times share one arbitrary origin.
//!
//! A step is due when
//! - one of its inputs has changed;
//! - it has failed, and its backoff is over or the driver waits for a result;
//! - it has reported problems, such as a port in use. Any event may have ended their cause.

use std::time::Duration;

use skep_common::backoff::Backoff;

use crate::core::problems::{Affected, Problem};
use crate::reconciler::core::order::{Input, STEPS, Step, StepSpec};
use crate::reconciler::core::step_run::{Inputs, StepError, StepResult, StepRun};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// The state of each step, in the order of [`STEPS`].
#[derive(Debug)]
pub struct Schedule(Vec<StepState>);

#[derive(Debug)]
struct StepState {
    spec: &'static StepSpec,
    is_due: bool,
    /// The inputs that have changed since the last run that did not fail.
    changed: Inputs,
    /// The result and the problems of the last run.
    result: StepResult,
    problems: Vec<Problem>,
    backoff: Backoff,
    /// Set while the step's last run has failed.
    retry_at: Option<Duration>,
}

impl StepState {
    fn is_up_to_date(&self) -> bool {
        !self.is_due && self.result.is_ok()
    }

    /// Whether the steps that need this one must wait.
    fn holds_back(&self) -> bool {
        self.is_due || !matches!(self.result, Ok(()) | Err(StepError::Incomplete(_)))
    }

    fn failure(&self) -> Option<String> {
        match &self.result {
            Err(StepError::Failed(error) | StepError::Incomplete(error)) => {
                Some(format!("cannot update {}: {error}", self.spec.subject))
            }
            Ok(()) | Err(StepError::Waiting) => None,
        }
    }
}

/// Returns the features that may not work while the step fails.
fn affected_by(step: Step) -> Vec<Affected> {
    match step {
        Step::Programs | Step::Maps => vec![Affected::AllPorts, Affected::Policy],
        Step::MeshRoutes | Step::Bans | Step::BanTable | Step::Firewall => vec![Affected::AllPorts],
        _ => Vec::new(),
    }
}

impl Default for Schedule {
    /// Creates a schedule in which all steps are due.
    fn default() -> Self {
        let state = |spec| StepState {
            spec,
            is_due: true,
            changed: Inputs::new(),
            result: Ok(()),
            problems: Vec::new(),
            backoff: RETRY_BACKOFF,
            retry_at: None,
        };
        Self(STEPS.iter().map(state).collect())
    }
}

impl Schedule {
    /// Marks the steps that are due in a new pass. `changed` has the changes since the previous pass.
    pub fn begin_pass(&mut self, changed: &Inputs, now: Duration) {
        self.notify(changed);
        let is_requested = changed.contains(&Input::Request);
        for state in &mut self.0 {
            let should_retry = state.retry_at.is_some_and(|at| at <= now || is_requested);
            let has_problems = state.result.is_ok() && !state.problems.is_empty();
            state.is_due |= should_retry || has_problems;
        }
    }

    /// Returns the first step that is due and not held back. Pass its run to [`Self::finish`].
    pub fn next_run(&self) -> Option<StepRun> {
        let state = self.runnable().find(|state| state.is_due)?;
        Some(StepRun::new(state.spec, state.changed.clone()))
    }

    /// Records the result of a run. `random` is a fresh random number for the backoff.
    pub fn finish(&mut self, run: StepRun, result: StepResult, now: Duration, random: u32) {
        let state = &mut self.0[run.spec.step as usize];
        if let Err(StepError::Failed(_) | StepError::Incomplete(_)) = result {
            state.retry_at = Some(now + state.backoff.next(random));
        } else {
            state.retry_at = None;
            state.backoff.reset();
            state.changed.clear();
        }
        state.is_due = false;
        state.result = result;
        state.problems = run.problems.sorted();
        self.notify(&run.written);
    }

    /// The time at which the next failed step should run again.
    pub fn next_retry(&self) -> Option<Duration> {
        self.runnable().filter_map(|state| state.retry_at).min()
    }

    /// Checks that `steps` have succeeded with their current inputs.
    ///
    /// # Errors
    /// A message for the user about the first step that has not.
    pub fn check(&self, steps: &[Step]) -> Result<(), String> {
        let mut states = steps.iter().map(|step| self.state(*step));
        let Some(state) = states.find(|state| !state.is_up_to_date()) else {
            return Ok(());
        };
        let unfinished = || format!("the update of {} has not finished", state.spec.subject);
        Err(state.failure().unwrap_or_else(unfinished))
    }

    /// Whether one of `steps` still works in the background, and none has failed.
    pub fn is_waiting(&self, steps: &[Step]) -> bool {
        let states = || steps.iter().map(|step| self.state(*step));
        states().any(|state| state.result == Err(StepError::Waiting))
            && states().all(|state| state.failure().is_none())
    }

    /// The failures and the problems of all steps.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        self.0.iter().flat_map(|state| {
            let failure = state
                .failure()
                .map(|text| Problem::from(text).affecting(affected_by(state.spec.step)));
            state.problems.iter().cloned().chain(failure)
        })
    }

    fn notify(&mut self, changed: &Inputs) {
        for state in &mut self.0 {
            for input in state.spec.inputs.iter().filter(|input| changed.contains(input)) {
                state.changed.insert(*input);
                state.is_due = true;
            }
        }
    }

    /// The steps that no other step holds back.
    fn runnable(&self) -> impl Iterator<Item = &StepState> {
        self.0.iter().filter(|state| {
            state
                .spec
                .needs
                .iter()
                .all(|step| !self.state(*step).holds_back())
        })
    }

    fn state(&self, step: Step) -> &StepState {
        &self.0[step as usize]
    }
}
