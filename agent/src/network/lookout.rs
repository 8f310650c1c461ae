//! Notices when others change the node's firewall (`nft flush ruleset`, `firewall-cmd --reload`, a restart of Docker, also with another
//! `firewall-backend`), and decides how often to look. Puts Skep's rules for iptables and its interfaces in firewalld back, and
//! switches `ip_forward` on. The nftables table itself is written again by `network/keeper.rs`.
//!
//! The kernel tells this task when somebody flushes Skep's table or rules. But nothing reports a new chain of dockerd or a change by
//! iptables-legacy, so the task also looks regularly. It is not part of the keeper, because commands are slow on a busy machine, and
//! the marks of dead nodes must not wait for them.

use std::future::pending;
use std::io;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::core::causes::chain;
use crate::network::NetworkError;
use crate::network::io::nft_events::NftEvents;
use crate::network::io::{firewalld, iptables, nft, sysctl};

const TICK: Duration = Duration::from_secs(5);
/// How soon to look again after a loss, because dockerd may still be putting its own chains back.
const SOON: Duration = Duration::from_secs(1);

/// The result of the last look.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// The nftables table is not there.
    pub table_is_gone: bool,
    /// What could not be checked or repaired, as texts for the user.
    pub problems: Vec<String>,
}

/// Runs until it is dropped.
pub async fn run(seen: watch::Sender<Seen>) {
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut events = NftEvents::open().inspect_err(log_deafness).ok();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            heard = loss(events.as_ref()) => match heard {
                Ok(()) => tick.reset_after(SOON),
                Err(error) => {
                    log_deafness(&error);
                    events = None;
                }
            },
        }
        look(&seen).await;
    }
}

async fn loss(events: Option<&NftEvents>) -> io::Result<()> {
    match events {
        Some(events) => events.loss().await,
        None => pending().await,
    }
}

fn log_deafness(error: &io::Error) {
    tracing::warn!(
        error = %chain(error),
        "cannot hear of changes to nftables; flushed rules are found within {} s", TICK.as_secs()
    );
}

async fn look(seen: &watch::Sender<Seen>) {
    let table = nft::exists().await;
    // The keeper is told at once, because the other checks may take long. It is told after each look, because it may have failed to
    // make the table again.
    let is_gone = matches!(table, Ok(false));
    seen.send_if_modified(|seen| {
        seen.table_is_gone = is_gone;
        is_gone
    });
    let (rules, zone) = tokio::join!(ensure_rules(), firewalld::ensure());
    let errors = [
        table.err().map(|error| error.to_string()),
        rules.err().map(|error| error.to_string()),
        zone.err().map(|error| error.to_string()),
    ];
    let problems: Vec<String> = errors.into_iter().flatten().collect();
    seen.send_if_modified(|seen| {
        let is_new = seen.problems != problems;
        seen.problems = problems;
        is_new
    });
}

async fn ensure_rules() -> Result<(), NetworkError> {
    if iptables::ensure().await? && !sysctl::is_forwarding()? {
        sysctl::forward()?;
    }
    Ok(())
}
