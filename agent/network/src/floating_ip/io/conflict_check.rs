//! Regularly asks whether another host answers for the floating IPs that this node holds. The result is only
//! reported. `ingress/failover/src/core/lease/address/probing.rs` decides when a node gives an address up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::blocking;
use skep_common::timer_grid;
use skep_common::watch_channel::publish;
use skep_failover::LeaseStatus;
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::endpoint::format_mac;
use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::core::announce::unicast_answer_probe;
use crate::floating_ip::core::placement::{Interface, Placement};
use crate::floating_ip::io::address_probe::is_conflict;
use crate::floating_ip::io::raw_socket::{NeighbourSockets, RawSocketError};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a probe waits for answers. Linux delays the answers of proxy ARP by up to 0.8 s.
const PROBE_WAIT: Duration = Duration::from_secs(1);
/// An address that no host has: the network address of TEST-NET-2 (RFC 5737).
const UNUSED_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 0));

/// The MAC address of the other host, by the index of the floating IP.
type Conflicts = BTreeMap<u32, String>;

/// Runs until it is dropped.
pub async fn run(
    self_index: u32,
    local: watch::Receiver<Arc<LocalFloatingIps>>,
    leases: watch::Receiver<Arc<BTreeMap<u32, LeaseStatus>>>,
    conflicts: watch::Sender<Conflicts>,
) {
    let check = || {
        let (local, leases) = (local.borrow().clone(), leases.borrow().clone());
        async move {
            let is_held = |index: &u32| {
                leases
                    .get(index)
                    .is_some_and(|lease| lease.holder == Some(self_index))
            };
            find_conflicts(&local, is_held).await
        }
    };
    poll(check, &conflicts).await;
}

/// A result counts when two checks in a row agree. The previous holder may answer during a handover, and a
/// probe may be lost.
async fn poll<F>(check: impl Fn() -> F, conflicts: &watch::Sender<Conflicts>)
where
    F: Future<Output = Result<Conflicts, RawSocketError>>,
{
    let mut previous = Conflicts::new();
    loop {
        timer_grid::sleep(CHECK_INTERVAL).await;
        let found = check().await.unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "cannot probe the floating IPs");
            Conflicts::new()
        });
        let mut confirmed = conflicts.borrow().clone();
        confirmed.retain(|index, _| previous.contains_key(index) || found.contains_key(index));
        previous.retain(|index, _| found.contains_key(index));
        confirmed.extend(std::mem::replace(&mut previous, found));
        publish(conflicts, confirmed);
    }
}

async fn find_conflicts(
    local: &LocalFloatingIps,
    is_held: impl Fn(&u32) -> bool,
) -> Result<Conflicts, RawSocketError> {
    let mut conflicts = Conflicts::new();
    // A cloud answers for every address, and routes it to only one node.
    let placements = local.placements.iter();
    let held = Vec::from_iter(placements.filter(|(index, placement)| is_held(index) && !placement.has_hook));
    let targets = held.iter().filter_map(|(_, placement)| target(placement));
    let answers = probe(local, Vec::from_iter(targets)).await?;
    // A router with proxy ARP also answers for this node's own address, or for any address that it can route.
    let controls = answers.iter().flat_map(|((interface, _), _)| {
        let addresses = interface.local_address.into_iter().chain([UNUSED_ADDRESS]);
        addresses.map(|address| (*interface, address))
    });
    let proxies = probe(local, Vec::from_iter(controls)).await?;
    for (index, placement) in held {
        let macs = answers
            .iter()
            .filter(|((_, address), _)| *address == placement.address);
        let hosts = macs
            .map(|(_, mac)| *mac)
            .filter(|mac| proxies.iter().all(|(_, proxy)| proxy != mac));
        conflicts.extend(hosts.min().map(|mac| (*index, format_mac(mac))));
    }
    Ok(conflicts)
}

/// An address to ask for, and where to ask.
type Target<'a> = (&'a Interface, IpAddr);

fn target(placement: &Placement) -> Option<Target<'_>> {
    let interface = placement
        .interface
        .as_ref()
        .filter(|interface| interface.carrier)?;
    Some((interface, placement.address))
}

/// Returns the answers of other hosts, each with its MAC address. A host counts once for each target.
async fn probe<'a>(
    local: &LocalFloatingIps,
    targets: Vec<Target<'a>>,
) -> Result<Vec<(Target<'a>, [u8; 6])>, RawSocketError> {
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let mut sockets = NeighbourSockets::default();
    for (interface, address) in &targets {
        if let Some(device) = local.devices.get(&interface.index) {
            sockets.send(device, *address, &unicast_answer_probe(interface.mac, *address))?;
        }
    }
    sleep(PROBE_WAIT).await;
    // Closing a packet socket waits for an RCU grace period.
    let replies = blocking(move || sockets.replies()).await?;
    let mut answers = Vec::new();
    for (interface, address) in targets {
        let replies = replies.iter();
        let replies = replies.filter(|reply| is_conflict(reply, interface.index, address, &local.devices));
        let macs = BTreeSet::from_iter(replies.map(|reply| reply.mac));
        answers.extend(macs.into_iter().map(|mac| ((interface, address), mac)));
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_single_check_neither_raises_nor_clears_a_conflict() {
        let answered = [true, false, true, true, false, true, false, false];
        let conflicts = watch::Sender::<Conflicts>::default();
        // Each check records the result of the checks before it.
        let reported = RefCell::new(Vec::new());
        let check = || {
            let is_answered = answered.get(reported.borrow().len()) == Some(&true);
            reported.borrow_mut().push(!conflicts.borrow().is_empty());
            ready(Ok(Conflicts::from_iter(
                is_answered.then(|| (1, "mac".to_string())),
            )))
        };
        assert!(
            timeout(CHECK_INTERVAL * 10, poll(check, &conflicts))
                .await
                .is_err()
        );
        assert_eq!(
            reported.take()[1..9],
            [false, false, false, true, true, true, true, false]
        );
    }
}
