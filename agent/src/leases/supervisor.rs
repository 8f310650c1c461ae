//! Configures the warden, restarts it, and reports its state. The three loops are independent: a node that is
//! cut off needs its warden most, and must not wait for Docker or a manager before it restarts it.

use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;
use tokio::time::sleep;

use super::orders::Orders;
use crate::core::desired::Desired;
use crate::moves::fault::{Fault, until};

/// The period of each loop while the node has a lease.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[async_trait]
pub trait Host: Sync {
    fn load(&self) -> Result<Orders, Fault>;
    /// Adapts the orders to the assignments, and stores them.
    async fn update(&self, now: &Desired, orders: &mut Orders) -> Result<(), Fault>;
    fn ensure_running(&self) -> Result<(), Fault>;
    async fn report(&self, now: &Desired) -> Result<(), Fault>;
}

pub async fn run(host: &impl Host, desired: watch::Receiver<Desired>) {
    let (sender, has_leases) = watch::channel(false);
    let report = || async {
        let now = desired.borrow().clone();
        host.report(&now).await
    };
    tokio::select! {
        biased;
        () = configure(host, desired.clone(), sender) => {}
        () = repeat(&has_leases, || async { host.ensure_running() }) => {}
        () = repeat(&has_leases, report) => {}
    }
}

async fn configure(host: &impl Host, mut desired: watch::Receiver<Desired>, has_leases: watch::Sender<bool>) {
    let mut last_error = None;
    let mut orders = loop {
        match host.load() {
            Ok(orders) => break orders,
            Err(error) => log_once(&mut last_error, Some(error)),
        }
        sleep(POLL_INTERVAL).await;
    };
    has_leases.send_replace(!orders.leases.is_empty());
    loop {
        let now = desired.borrow_and_update().clone();
        log_once(&mut last_error, host.update(&now, &mut orders).await.err());
        has_leases.send_replace(!orders.leases.is_empty());
        // A new lease waits until its volumes exist.
        let may_be_waiting = now.items.leases.values().any(|item| !item.is_witness());
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = sleep(POLL_INTERVAL), if may_be_waiting || last_error.is_some() => {}
        }
    }
}

async fn repeat<F: Future<Output = Result<(), Fault>>>(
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

fn log_once(last: &mut Option<Fault>, new: Option<Fault>) {
    if let Some(error) = new.as_ref().filter(|_| new != *last) {
        tracing::warn!(error = error.text, "cannot maintain the leases of volumes");
    }
    *last = new;
}

#[cfg(test)]
mod tests {
    use super::super::orders::Order;
    use super::*;
    use crate::volumes::timeline::Timeline;

    /// The stored lease can be read from second 1 on. Its removal takes 3 s, and the managers never respond.
    #[async_trait]
    impl Host for Timeline {
        fn load(&self) -> Result<Orders, Fault> {
            self.fail_during(0..1)?;
            let leases = [("lease".into(), Order::default())].into();
            Ok(Orders {
                leases,
                ..Orders::default()
            })
        }

        async fn update(&self, _: &Desired, orders: &mut Orders) -> Result<(), Fault> {
            self.at(4).await;
            orders.leases.clear();
            Ok(())
        }

        fn ensure_running(&self) -> Result<(), Fault> {
            self.record("check");
            Ok(())
        }

        async fn report(&self, _: &Desired) -> Result<(), Fault> {
            self.task("report").await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_warden_is_checked_while_docker_and_the_managers_hang() {
        let log = Timeline::new();
        let desired = watch::Sender::default();
        let events = log.run(run(&log, desired.subscribe()), log.at(60)).await;
        assert_eq!(events, "1 check, 1 start report, 2 check, 3 check");
    }
}
