//! Records which network interfaces have this node's addresses. When an interface's address changes, stores the new address. `moved.rs` watches for such a change, and `core/card.rs` chooses the new address.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use skep_common::blocking::in_place;
use skep_host::causes::chain;
use skep_host::core::nat::Nat;
use skep_manager::{Facts, state_dir};
use skep_model::desired::Desired;
use skep_network::core::links::Snapshot;

use crate::common::Common;
use crate::core::card::{Fate, fate, learn};
use crate::io::cards::CardFile;
use crate::io::ledger::Ledger;
use crate::io::nat;

/// Updates the stored addresses to those that the node has now. An address without a known successor is left unchanged.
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
        let stored = in_place(|| state_dir::store_facts(&common.state_dir, facts));
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    let mut nat = nat::load(&common.state_dir);
    if let Some(nat) = &mut nat
        && let Some(address) = next(nat.local)
    {
        if facts.listen.ip() == nat.local {
            facts.listen.set_ip(address);
            let stored = in_place(|| state_dir::store_facts(&common.state_dir, facts));
            errors.extend(stored.err().map(|error| chain(&error)));
        }
        nat.local = address;
        let stored = in_place(|| nat::store(&common.state_dir, Some(*nat)));
        errors.extend(stored.err().map(|error| chain(&error)));
    }
    for error in errors {
        // The next start finds the address again.
        tracing::warn!(error, "keep the new address");
    }
    // Record the interfaces now, because the address may change again before the watcher has seen it.
    let advertised = facts
        .advertise
        .parse()
        .map(|now: SocketAddr| now.ip().to_string());
    let data_path = desired.underlay_of(&desired.node_id).unwrap_or_default();
    let own = addresses(&advertised.unwrap_or_default(), data_path, nat);
    remember(common, &own, &BTreeSet::new(), &snapshot);
}

/// The addresses by which others reach this node.
pub fn addresses(address: &str, data_path: &str, nat: Option<Nat>) -> BTreeSet<IpAddr> {
    let texts = [address, data_path].into_iter();
    texts
        .filter_map(|text| text.parse().ok())
        .chain(nat.map(|nat| nat.local))
        .collect()
}

/// Records which interfaces have this node's addresses. Returns `true` if an address was replaced by another.
pub fn remember(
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
        tracing::warn!(error = %chain(&error), "remember which network card has this node's address");
    }
    has_moved
}
