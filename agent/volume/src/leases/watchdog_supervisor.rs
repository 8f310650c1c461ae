//! Configures the watchdog, restarts it, and reports its state. The three loops are independent, because a
//! partitioned node needs its watchdog most: a restart must not wait for Docker or a manager.

use std::time::Duration;

use async_trait::async_trait;
use skep_model::desired_state::DesiredState;
use tokio::sync::watch;
use tokio::time::sleep;

use super::watchdog_files::WatchdogConfig;
use crate::error::VolumeError;
use crate::task_set::until;

/// The period of each loop while the node has a lease.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[async_trait]
pub trait Host: Sync {
    fn load(&self) -> Result<WatchdogConfig, VolumeError>;
    /// Adapts the config to the assignments, and stores it.
    async fn update(&self, desired: &DesiredState, config: &mut WatchdogConfig) -> Result<(), VolumeError>;
    fn ensure_running(&self) -> Result<(), VolumeError>;
    async fn report(&self, desired: &DesiredState) -> Result<(), VolumeError>;
}

pub async fn run(host: &impl Host, desired: watch::Receiver<DesiredState>) {
    let (sender, has_leases) = watch::channel(false);
    let report = || async {
        let current = desired.borrow().clone();
        host.report(&current).await
    };
    tokio::select! {
        biased;
        () = configure(host, desired.clone(), sender) => {}
        () = repeat(&has_leases, || async { host.ensure_running() }) => {}
        () = repeat(&has_leases, report) => {}
    }
}

async fn configure(
    host: &impl Host,
    mut desired: watch::Receiver<DesiredState>,
    has_leases: watch::Sender<bool>,
) {
    let mut last_error = None;
    let mut config = loop {
        match host.load() {
            Ok(config) => break config,
            Err(error) => log_once(&mut last_error, Some(error)),
        }
        sleep(POLL_INTERVAL).await;
    };
    has_leases.send_replace(!config.leases.is_empty());
    loop {
        let current = desired.borrow_and_update().clone();
        log_once(&mut last_error, host.update(&current, &mut config).await.err());
        has_leases.send_replace(!config.leases.is_empty());
        // Keep polling while this node holds a lease. A new lease is added to the watchdog's config only once
        // its volumes exist, so the update may have to be repeated.
        let may_be_waiting = current
            .assignments
            .leases
            .values()
            .any(|assignment| !assignment.is_witness());
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = sleep(POLL_INTERVAL), if may_be_waiting || last_error.is_some() => {}
        }
    }
}

async fn repeat<F: Future<Output = Result<(), VolumeError>>>(
    has_leases: &watch::Receiver<bool>,
    step: impl Fn() -> F,
) {
    let mut last_error = None;
    loop {
        until(has_leases, |has_leases| *has_leases).await;
        log_once(&mut last_error, step().await.err());
        sleep(POLL_INTERVAL).await;
    }
}

fn log_once(last: &mut Option<VolumeError>, new: Option<VolumeError>) {
    if let Some(error) = new.as_ref().filter(|_| new != *last) {
        tracing::warn!(error = error.text, "cannot maintain the leases of volumes");
    }
    *last = new;
}

#[cfg(test)]
mod tests {
    use super::super::watchdog_files::LeaseConfig;
    use super::*;
    use crate::test_timeline::Timeline;

    /// The stored lease can be read from second 1 on. Its removal takes 3 s, and the managers never respond.
    #[async_trait]
    impl Host for Timeline {
        fn load(&self) -> Result<WatchdogConfig, VolumeError> {
            self.fail_during(0..1)?;
            let leases = [("lease".into(), LeaseConfig::default())].into();
            Ok(WatchdogConfig {
                leases,
                ..WatchdogConfig::default()
            })
        }

        async fn update(&self, _: &DesiredState, config: &mut WatchdogConfig) -> Result<(), VolumeError> {
            self.at(4).await;
            config.leases.clear();
            Ok(())
        }

        fn ensure_running(&self) -> Result<(), VolumeError> {
            self.record("check");
            Ok(())
        }

        async fn report(&self, _: &DesiredState) -> Result<(), VolumeError> {
            self.task("report").await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_watchdog_is_checked_while_docker_and_the_managers_hang() {
        let log = Timeline::new();
        let desired = watch::Sender::default();
        let events = log.run(run(&log, desired.subscribe()), log.at(60)).await;
        assert_eq!(events, "1 check, 1 start report, 2 check, 3 check");
    }
}
