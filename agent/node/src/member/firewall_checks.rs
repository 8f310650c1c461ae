//! Reports when another program has removed Docker's firewall rules, or has closed all published ports.
//! `agent/doctor/src/io/docker_rules.rs` and `agent/doctor/src/io/closed_mesh.rs` have the checks.

use std::time::Duration;

use skep_common::timer_grid;
use skep_docker::engine::Engine;
use skep_doctor::io::{closed_mesh, docker_rules};
use skep_model::desired_state::DesiredState;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::self_report::Component;
use crate::state::SelfReporter;

/// Each check starts a program, so an idle node should run few.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The pause before a problem is confirmed. Docker restores its rules after firewalld has reloaded.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(3);

/// Runs until it is dropped.
pub async fn run(engine: Engine, desired: watch::Receiver<DesiredState>, reporter: SelfReporter) {
    let removed = poll(
        || docker_rules::find_problem(&engine),
        |problem| {
            reporter.set_problem(Component::DockerRules, problem);
        },
    );
    let closed = poll(
        || closed_mesh::find_problem(desired.borrow().assignments.clone()),
        |problem| {
            reporter.set_problem(Component::ClosedMesh, problem);
        },
    );
    tokio::join!(removed, closed);
}

async fn poll<F>(check: impl Fn() -> F, report: impl Fn(Option<String>))
where
    F: Future<Output = anyhow::Result<Option<String>>>,
{
    loop {
        sleep(CONFIRMATION_DELAY).await;
        let mut found = check().await;
        if matches!(found, Ok(Some(_))) {
            sleep(CONFIRMATION_DELAY).await;
            found = check().await;
        }
        match found {
            Ok(problem) => report(problem),
            // Other checks report an Engine that does not respond, and rules that cannot be read.
            Err(error) => tracing::debug!(error = format!("{error:#}"), "check the firewall's rules"),
        }
        timer_grid::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::{pending, ready};

    use futures_util::FutureExt;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_confirmed_problem_is_reported_and_an_error_does_not_clear_it() {
        let gone = || Ok(Some("gone".to_string()));
        let results = [
            gone(),
            Ok(None),
            gone(),
            gone(),
            Err(anyhow::anyhow!("busy")),
            Ok(None),
        ];
        let results = RefCell::new(results.into_iter());
        let check = || match results.borrow_mut().next() {
            Some(result) => ready(result).left_future(),
            None => pending().right_future(),
        };
        let reports = RefCell::new(Vec::new());
        let polling = poll(check, |problem| reports.borrow_mut().push(problem));
        assert!(timeout(POLL_INTERVAL * 10, polling).await.is_err());
        assert_eq!(reports.take(), [None, Some("gone".to_string()), None]);
    }
}
