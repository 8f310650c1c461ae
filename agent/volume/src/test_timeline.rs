//! Records what a loop does in a test with a paused clock. All times are seconds since the test began.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::Assignments;
use skep_model::desired_state::DesiredState;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::error::VolumeError;

#[derive(Clone)]
pub struct Timeline {
    start: Instant,
    events: Arc<Mutex<Vec<String>>>,
}

impl Timeline {
    pub(crate) fn new() -> Timeline {
        Timeline {
            start: Instant::now(),
            events: Arc::default(),
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    pub fn record(&self, event: impl Display) {
        self.events
            .lock()
            .push(format!("{} {event}", self.elapsed().as_secs()));
    }

    pub async fn at(&self, second: u64) {
        sleep_until(self.start + Duration::from_secs(second)).await;
    }

    pub fn fail_during(&self, seconds: Range<u64>) -> Result<(), VolumeError> {
        if seconds.contains(&self.elapsed().as_secs()) {
            return Err(VolumeError::permanent("injected failure"));
        }
        Ok(())
    }

    /// A future that never completes, and records its creation and its drop.
    pub fn task<T>(&self, name: &'static str) -> impl Future<Output = T> + use<T> {
        self.record(format!("start {name}"));
        let guard = RecordOnDrop(self.clone(), name);
        async move {
            let _guard = guard;
            std::future::pending().await
        }
    }

    /// Runs `subject` until `script` ends, and returns the events.
    pub async fn run(&self, subject: impl Future, script: impl Future<Output = ()>) -> String {
        let mut subject = std::pin::pin!(subject);
        tokio::select! {
            biased;
            () = script => {}
            _ = &mut subject => self.record("exit"),
        }
        self.events.lock().join(", ")
    }
}

struct RecordOnDrop(Timeline, &'static str);

impl Drop for RecordOnDrop {
    fn drop(&mut self) {
        self.0.record(format!("stop {}", self.1));
    }
}

/// Changes the assignments as a message from the managers does.
pub fn assign(desired: &watch::Sender<DesiredState>, change: impl FnOnce(&mut Assignments)) {
    desired.send_modify(|desired| {
        desired.complete = true;
        change(Arc::make_mut(&mut desired.assignments));
    });
}
