//! Notices when other programs change the node's firewall: `nft flush ruleset`, `firewall-cmd --reload`, or a
//! restart of Docker (perhaps with another `firewall-backend`). Restores Skep's iptables rules and the
//! firewalld zone of its interfaces, and turns `ip_forward` on. The reconciler restores the nftables table.
//!
//! The kernel notifies this task when Skep's table or rules are flushed. The task also checks regularly,
//! because it gets no event when dockerd creates a chain or when iptables-legacy changes a rule. Firewall
//! commands are slow on a busy machine. They run in this separate task, so that they do not delay the network
//! reconciler's handling of dead nodes.

use std::future::pending;
use std::io;
use std::time::Duration;

use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::NetworkError;
use crate::firewall::io::nft_events::NftEvents;
use crate::firewall::io::{firewalld, iptables, nftables};
use crate::io::sysctl;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a second check after rules were lost. dockerd may still be restoring its own chains
/// during the first check.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// The result of the last firewall check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallStatus {
    pub is_table_missing: bool,
    /// A message for the user about each check or repair that failed.
    pub problems: Vec<String>,
}

/// Checks and repairs the firewall until this future is dropped.
pub async fn run(status: watch::Sender<FirewallStatus>) {
    let mut tick = interval(CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut events = NftEvents::open().inspect_err(log_events_error).ok();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            result = wait_for_rule_loss(events.as_ref()) => match result {
                Ok(()) => tick.reset_after(RECHECK_DELAY),
                Err(error) => {
                    log_events_error(&error);
                    events = None;
                }
            },
        }
        check(&status).await;
    }
}

async fn wait_for_rule_loss(events: Option<&NftEvents>) -> io::Result<()> {
    match events {
        Some(events) => events.wait_for_rule_loss().await,
        None => pending().await,
    }
}

fn log_events_error(error: &io::Error) {
    tracing::warn!(
        error = %chain(error),
        "cannot receive nftables events; flushed rules are found within {} s", CHECK_INTERVAL.as_secs()
    );
}

async fn check(status: &watch::Sender<FirewallStatus>) {
    let table = nftables::exists().await;
    // If Skep's nftables table is missing, notify the network reconciler now, because the checks below may be
    // slow. Notify it again at every check until the table is back, because its attempt to restore the table
    // may have failed.
    let is_gone = matches!(table, Ok(false));
    status.send_if_modified(|status| {
        status.is_table_missing = is_gone;
        is_gone
    });
    let (rules, zone) = tokio::join!(ensure_rules(), firewalld::ensure());
    let errors = [
        table.err().map(|error| error.to_string()),
        rules.err().map(|error| error.to_string()),
        zone.err().map(|error| error.to_string()),
    ];
    let problems: Vec<String> = errors.into_iter().flatten().collect();
    status.send_if_modified(|status| {
        let is_new = status.problems != problems;
        status.problems = problems;
        is_new
    });
}

async fn ensure_rules() -> Result<(), NetworkError> {
    if iptables::ensure().await? && !sysctl::is_forwarding()? {
        sysctl::enable_forwarding()?;
    }
    Ok(())
}
