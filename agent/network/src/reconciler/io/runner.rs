//! The reconciler's loop. It waits for a change, a request or a retry, runs the steps that are due, and
//! reports the result. It knows nothing about the work of the steps, so tests can replace them.

use std::ops::ControlFlow;
use std::time::Duration;

use skep_common::timer_grid;
use skep_common::watch_channel::publish;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::core::problems::{Problem, Problems};
use crate::driver::io::state::ApplyRequest;
use crate::reconciler::core::order::{CONTAINER_START, Input, PORT_RULES};
use crate::reconciler::core::schedule::Schedule;
use crate::reconciler::core::step_run::{Inputs, StepError, StepResult, StepRun};

/// How often [`Input::Timer`] occurs.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// The minimum delay between an interface change and the next pass. Such changes come in bursts, mostly from
/// Skep itself.
const LINK_DEBOUNCE: Duration = Duration::from_millis(100);
/// After an interface change, the next pass is delayed by the duration of the last such pass times this
/// factor. A pass is slow on a node with hundreds of containers.
const LINK_DEBOUNCE_FACTOR: u32 = 10;

/// The work that a [`Runner`] schedules.
pub trait Steps {
    /// Waits until an input or a problem may have changed. `Break` ends the loop. Must be cancel safe.
    async fn wait(&mut self) -> ControlFlow<()>;

    /// Reads the values from other tasks, which then stay the same during the pass. Adds those that differ
    /// to `changed`, and returns the Raft index of the assignments.
    fn read_inputs(&mut self, changed: &mut Inputs) -> u64;

    async fn run(&mut self, run: &mut StepRun) -> StepResult;

    /// The problems of the tasks that work beside the steps.
    fn background_problems(&self) -> Problems;

    /// The reason why the node has no path to other nodes, if a step has found one.
    fn outage(&self) -> Option<String>;
}

/// What the reconciler reports after each pass.
#[derive(Debug, Clone, Default)]
pub struct Reports {
    /// See [`crate::Network::applied`].
    pub applied: watch::Sender<u64>,
    /// See [`crate::Network::port_rules_applied`].
    pub port_rules_applied: watch::Sender<u64>,
    pub problems: watch::Sender<Vec<Problem>>,
    /// See [`crate::Network::has_started`].
    pub has_started: watch::Sender<bool>,
    /// See [`crate::Network::outage`].
    pub outage: watch::Sender<String>,
}

pub struct Runner {
    link_changes: watch::Receiver<u64>,
    requests: mpsc::Receiver<ApplyRequest>,
    reports: Reports,
    schedule: Schedule,
    /// The origin of the schedule's times.
    started_at: Instant,
    /// Whether containers could start after any earlier pass.
    has_been_ready: bool,
}

impl Runner {
    pub fn new(
        link_changes: watch::Receiver<u64>,
        requests: mpsc::Receiver<ApplyRequest>,
        reports: Reports,
    ) -> Self {
        Self {
            link_changes,
            requests,
            reports,
            schedule: Schedule::default(),
            started_at: Instant::now(),
            has_been_ready: false,
        }
    }

    /// Runs passes until [`Steps::wait`] ends the loop.
    pub async fn run(mut self, steps: &mut impl Steps) {
        let mut tick = timer_grid::interval(RESYNC_INTERVAL);
        let mut link_due = None;
        let mut link_pause = LINK_DEBOUNCE;
        let mut waiting = Vec::new();
        loop {
            let mut changed = Inputs::new();
            let old_requests = waiting.len();
            let retry_at = self.schedule.next_retry().map(|at| self.started_at + at);
            let due = retry_at.into_iter().chain(link_due).min();
            tokio::select! {
                flow = steps.wait() => if flow.is_break() { return },
                Ok(()) = self.link_changes.changed() => {
                    link_due.get_or_insert_with(|| Instant::now() + link_pause);
                    continue;
                }
                Some(request) = self.requests.recv() => waiting.push(request),
                _ = tick.tick() => changed.extend([Input::Timer]),
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
            // Requests are collected before the inputs are read, so that the pass sees what they wait for.
            while let Ok(request) = self.requests.try_recv() {
                waiting.push(request);
            }
            // Any pass takes the pending interface changes along, so that no step uses an outdated snapshot.
            let has_link_event =
                link_due.take().is_some() | self.link_changes.borrow_and_update().has_changed();
            changed.extend(has_link_event.then_some(Input::LinkEvent));
            changed.extend((waiting.len() > old_requests).then_some(Input::Request));
            let started_at = Instant::now();
            let result = self.pass(steps, changed).await;
            if has_link_event {
                link_pause =
                    (started_at.elapsed() * LINK_DEBOUNCE_FACTOR).clamp(LINK_DEBOUNCE, RESYNC_INTERVAL);
            }
            // Slow is not a failure. The pass that sees the end of the work responds.
            if self.schedule.is_waiting(CONTAINER_START) {
                continue;
            }
            for request in waiting.drain(..) {
                // The requester may have given up waiting.
                drop(request.send(result.clone()));
            }
        }
    }

    /// Runs the steps that are due, and reports the result. Returns whether containers may start.
    async fn pass(&mut self, steps: &mut impl Steps, mut changed: Inputs) -> Result<(), String> {
        let started_at = Instant::now();
        let index = steps.read_inputs(&mut changed);
        self.schedule.begin_pass(&changed, self.started_at.elapsed());
        while let Some(mut run) = self.schedule.next_run() {
            let result = steps.run(&mut run).await;
            if let Err(StepError::Failed(error) | StepError::Incomplete(error)) = &result {
                tracing::warn!(step = ?run.spec.step, error, index, "network step failed");
            }
            self.schedule
                .finish(run, result, self.started_at.elapsed(), rand::random());
        }
        tracing::debug!(index, ?changed, took = ?started_at.elapsed(), "network pass");
        self.report(steps, index)
    }

    fn report(&mut self, steps: &impl Steps, index: u64) -> Result<(), String> {
        let ready = self.schedule.check(CONTAINER_START);
        self.has_been_ready |= ready.is_ok();
        let is_waiting = self.schedule.is_waiting(CONTAINER_START);
        // A failed step is an outage only if the network has never worked. Otherwise its old state still
        // works.
        let is_outage = !self.has_been_ready && !is_waiting;
        let startup_failure = ready.clone().err().filter(|_| is_outage);
        publish(
            &self.reports.outage,
            steps.outage().or(startup_failure).unwrap_or_default(),
        );
        let mut problems = steps.background_problems();
        problems.extend(self.schedule.problems());
        publish(&self.reports.problems, problems.sorted());
        if !is_waiting {
            publish(&self.reports.has_started, true);
        }
        // Publish the applied Raft index only after the problems, so that a task that waits for the index
        // also sees the problems of this pass.
        if ready.is_ok() {
            publish(&self.reports.applied, index);
            if self.schedule.check(PORT_RULES).is_ok() {
                publish(&self.reports.port_rules_applied, index);
            }
        }
        ready
    }
}

#[cfg(test)]
mod tests;
