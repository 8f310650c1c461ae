//! Finds out whether another host uses an address, with ARP probes (RFC 5227) or duplicate address detection
//! (RFC 4862). `ingress/failover/src/core/lease/address/probing.rs` decides when an existing floating IP is
//! probed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use nix::sys::socket::LinkAddr;
use skep_failover::AddressProbe;
use skep_model::FloatingIpAssignment;
use skep_model::api::ingress::AddressUse;

use crate::core::endpoint::format_mac;
use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::core::announce::address_probe;
use crate::floating_ip::core::placement::{Interface, choose_interface};
use crate::floating_ip::io::raw_socket::{self, NeighbourSockets, RawSocketError, Reply};
use crate::links::core::interfaces::Snapshot;

/// How many probes a new address gets, and how long each waits for an answer.
const PROBE_COUNT: usize = 3;
const PROBE_WAIT: Duration = Duration::from_millis(200);
/// The pause before an answer is confirmed. A node answers for a removed floating IP until it learns of the
/// removal, and users change an address's interface by removing and adding it.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(1);

/// Probes an address that is about to become a floating IP, on the interface that would carry it here.
///
/// # Errors
/// The probes cannot be sent, or the answers cannot be read.
pub async fn check_new(
    floating_ip: &FloatingIpAssignment,
    snapshot: &Snapshot,
    data_path_address: IpAddr,
) -> Result<AddressUse, RawSocketError> {
    let address = floating_ip.address.ip();
    if let Some(link) = snapshot.by_address(address) {
        return Ok(AddressUse::UsedBy(format!(
            "interface {} of this node",
            link.name
        )));
    }
    let interface = match choose_interface(floating_ip, snapshot, data_path_address) {
        Ok(interface) => interface.filter(|interface| interface.carrier),
        Err(reason) => return Ok(AddressUse::Unknown(reason)),
    };
    let devices = raw_socket::devices()?;
    let found = interface.and_then(|interface| Some((*devices.get(&interface.index)?, interface)));
    let Some((device, interface)) = found else {
        return Ok(AddressUse::Unknown(
            "the interface for that address has no link".to_string(),
        ));
    };
    if find_user(address, &interface, &device, &devices).await? == AddressUse::Unused {
        return Ok(AddressUse::Unused);
    }
    tokio::time::sleep(CONFIRMATION_DELAY).await;
    find_user(address, &interface, &device, &devices).await
}

async fn find_user(
    address: IpAddr,
    interface: &Interface,
    device: &LinkAddr,
    devices: &BTreeMap<u32, LinkAddr>,
) -> Result<AddressUse, RawSocketError> {
    let mut sockets = NeighbourSockets::default();
    for _ in 0..PROBE_COUNT {
        sockets.send(device, address, &address_probe(interface.mac, address))?;
        tokio::time::sleep(PROBE_WAIT).await;
        let replies = sockets.replies()?;
        let is_answer = |reply: &&Reply| is_conflict(reply, interface.index, address, devices);
        if let Some(reply) = replies.iter().find(is_answer) {
            return Ok(AddressUse::UsedBy(describe_sender(reply)));
        }
    }
    Ok(AddressUse::Unused)
}

/// Probes floating IPs for the leases. It never blocks, because it runs on the probe thread.
#[derive(Debug, Default)]
pub struct AddressProber {
    sockets: NeighbourSockets,
    /// The answers that were read but not returned yet, by lease index.
    answers: BTreeMap<u32, Reply>,
    /// The problem that the last probe of each address found, by lease index.
    problems: BTreeMap<u32, String>,
}

impl AddressProber {
    /// Implements [`skep_failover::Sink::probe_address`]. Also returns a log message if the probe has
    /// found a new problem.
    pub fn probe(&mut self, local: &LocalFloatingIps, index: u32) -> (AddressProbe, Option<String>) {
        let Some(placement) = local.placements.get(&index) else {
            return (AddressProbe::Failed, None);
        };
        // A cloud answers for every address, and routes it to only one node.
        if placement.has_hook {
            return (AddressProbe::Unanswered, None);
        }
        let interface = placement.interface.as_ref();
        let sender =
            interface.and_then(|interface| Some((local.devices.get(&interface.index)?, interface.mac)));
        let Some((device, mac)) = sender else {
            return (AddressProbe::Failed, None);
        };
        let address = placement.address;
        let sent = self
            .read_answers(local)
            .and_then(|()| self.sockets.send(device, address, &address_probe(mac, address)));
        let (result, problem) = match (self.answers.remove(&index), sent) {
            (Some(reply), _) => {
                let problem = format!("{address} is in use by {}", describe_sender(&reply));
                (AddressProbe::Answered, problem)
            }
            (None, Err(error)) => (AddressProbe::Failed, format!("cannot probe {address}: {error}")),
            (None, Ok(())) => {
                self.problems.remove(&index);
                return (AddressProbe::Unanswered, None);
            }
        };
        let is_new = self.problems.get(&index) != Some(&problem);
        self.problems.insert(index, problem.clone());
        (result, is_new.then_some(problem))
    }

    /// Closes the sockets that no probe has used for some time.
    pub fn close_idle(&mut self) {
        self.sockets.close_idle();
    }

    fn read_answers(&mut self, local: &LocalFloatingIps) -> Result<(), RawSocketError> {
        for reply in self.sockets.replies()? {
            for (index, placement) in &local.placements {
                if let Some(interface) = &placement.interface
                    && is_conflict(&reply, interface.index, placement.address, &local.devices)
                {
                    self.answers.insert(*index, reply);
                }
            }
        }
        Ok(())
    }
}

/// Whether another host has answered for `address` on this interface. The node itself may answer through a
/// second interface in the same network.
pub(super) fn is_conflict(
    reply: &Reply,
    ifindex: u32,
    address: IpAddr,
    devices: &BTreeMap<u32, LinkAddr>,
) -> bool {
    reply.ifindex == ifindex
        && reply.address == address
        && devices.values().all(|device| device.addr() != Some(reply.mac))
}

fn describe_sender(reply: &Reply) -> String {
    format!("the host with the MAC address {}", format_mac(reply.mac))
}
