//! Takes a new address when this node's address has changed, for example with DHCP, even if that happened while the agent was off.
//! Decides how long the old address must be gone before the node takes the new one. How the new address is chosen: `core/card.rs`.
//!
//! If the node is a manager, it tells the others its new address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_control::run::{self, Facts};

use super::alone::lock_of;
use super::{Daemon, State, restart};
use crate::common::Common;
use crate::core::card::{Fate, fate, learn};
use crate::core::causes::chain;
use crate::core::desired::Desired;
use crate::io::cards::CardFile;
use crate::io::ledger::Ledger;
use crate::network::core::links::Snapshot;
use crate::network::io::links::Links;

/// The kernel tells of changes, which come in bursts. An address that is gone has to stay away for so long.
const PAUSE: Duration = Duration::from_secs(1);
/// In case it did not tell.
const LOOK: Duration = Duration::from_secs(30);

/// Takes the addresses that this node has now. Where nothing says which one is next, all stays as it was.
pub async fn follow(common: &Common, facts: &mut Facts, desired: &mut Desired) {
    let snapshot = match common.driver.links().snapshot().await {
        Ok(snapshot) => snapshot,
        Err(error) => return tracing::warn!(error = %chain(&error), "look for this node's address"),
    };
    let cards = CardFile::new(&common.state_dir).load();
    let next = |address: IpAddr| match fate(address, &cards, &snapshot) {
        Fate::Follows(next) => Some(next),
        Fate::Stays(_) | Fate::Gone => None,
    };
    let mut errors = Vec::new();
    let data_path: Option<IpAddr> = desired
        .underlay_of(&desired.node_id)
        .and_then(|text| text.parse().ok());
    if let Some(address) = data_path.and_then(next) {
        desired.move_to(address.to_string());
        let stored = Ledger::new(&common.state_dir).store(desired);
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    let advertised: Option<SocketAddr> = facts.advertise.parse().ok();
    if let Some(before) = advertised
        && let Some(address) = next(before.ip())
    {
        tracing::info!(before = %before.ip(), %address, "this node has another address");
        if facts.listen.ip() == before.ip() {
            facts.listen.set_ip(address);
        }
        facts.advertise = SocketAddr::new(address, before.port()).to_string();
        let stored = run::store_facts(&common.state_dir, facts);
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    for error in errors {
        // The next start finds the address again.
        tracing::warn!(error, "keep the new address");
    }
    // It may change again before anybody has looked.
    let advertised = facts
        .advertise
        .parse()
        .map(|now: SocketAddr| now.ip().to_string());
    let data_path = desired.underlay_of(&desired.node_id).unwrap_or_default();
    let own = addresses(&advertised.unwrap_or_default(), data_path);
    remember(common, &own, &BTreeSet::new(), &snapshot);
}

/// Remembers which cards have this node's addresses, and takes the membership up anew when one has changed. Runs as long as the
/// agent.
pub async fn watch(daemon: Arc<Daemon>) {
    let mut links = match Links::watch() {
        Ok(links) => links,
        Err(error) => return tracing::warn!(error = %chain(&error), "no change of address is followed"),
    };
    let mut state = daemon.state.subscribe();
    let (mut seen, mut was_gone) = (BTreeSet::new(), false);
    loop {
        state.mark_unchanged();
        links.mark_unchanged();
        let is_gone = daemon.look_at_cards(&mut seen).await;
        if is_gone && was_gone {
            daemon.go_on_elsewhere().await;
        }
        was_gone = is_gone && !was_gone;
        if !is_gone {
            tokio::select! {
                Ok(()) = links.changed() => {}
                Ok(()) = state.changed() => {}
                () = tokio::time::sleep(LOOK) => {}
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// By which others reach this node.
fn addresses(address: &str, data_path: &str) -> BTreeSet<IpAddr> {
    let texts = [address, data_path].into_iter();
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Writes down which cards have this node's addresses. `true`: one is gone, and another one follows it.
fn remember(
    common: &Common,
    own: &BTreeSet<IpAddr>,
    settled: &BTreeSet<IpAddr>,
    snapshot: &Snapshot,
) -> bool {
    let file = CardFile::new(&common.state_dir);
    let known = file.load();
    let (cards, has_moved) = learn(own, settled, &known, snapshot);
    if cards != known
        && let Err(error) = file.store(&cards)
    {
        tracing::warn!(%error, "remember which network card has this node's address");
    }
    has_moved
}

impl Daemon {
    /// `true`: an address is gone, and its card has another. `seen`: addresses whose cards were looked at in this run.
    async fn look_at_cards(&self, seen: &mut BTreeSet<IpAddr>) -> bool {
        let view = match &*self.state.borrow() {
            State::Member(view) => view.clone(),
            _ => return false,
        };
        let Ok(snapshot) = self.common.driver.links().snapshot().await else {
            return false;
        };
        let own = addresses(&view.address, &view.data_path_address);
        let has_moved = remember(&self.common, &own, seen, &snapshot);
        seen.extend(own);
        has_moved
    }

    /// Containers and forwarding go on meanwhile.
    async fn go_on_elsewhere(&self) {
        let mut slot = self.turn().await;
        let Some(member) = slot.take() else { return };
        let lock = match lock_of(&member) {
            Ok(lock) => lock,
            Err(failure) => {
                *slot = Some(member);
                return tracing::warn!(error = %failure, "go on at another address");
            }
        };
        for failure in member.stop(false).await {
            tracing::warn!(error = %failure, "go on at another address");
        }
        self.state.send_replace(State::Pending(String::new()));
        restart::take_up(self, lock, &mut slot).await;
    }
}
