//! The reference's verdicts on the routing mesh's packets from the second node. They are the same for VXLAN
//! and for a direct path.

use skep_ebpf_common::{MESH_FORWARD, MeshHeader};
use skep_ebpf_loader::*;

use super::{Allowed, MESH_VNI, Packet, Reference, drop, redirect, v4};
use crate::lab::node_address;
use crate::packets::TCP;

/// VNI of mesh packets after their first hop.
const FORWARDED_VNI: u32 = 2;

/// The headers that a frame from the second node has in VXLAN, and that a direct path implies.
pub struct Tunnel {
    pub vni: u32,
    /// The inner destination and source MAC addresses.
    pub macs: ([u8; 6], [u8; 6]),
}

impl Reference {
    /// Returns `None` if the packet is neither a client's packet for the second node's address, nor a reply
    /// from the first node's address.
    pub(super) fn peer_mesh(&mut self, packet: &mut Packet, segment: u32) -> Option<(Tunnel, Allowed)> {
        let is_request = packet.destination == node_address(2);
        let is_reply = packet.source == node_address(1) && packet.destination != node_address(1);
        let header = if is_request {
            MeshHeader {
                hop: 1,
                ..MeshHeader::new(MESH_FORWARD, 2)
            }
        } else if is_reply {
            MeshHeader::reply(2)
        } else {
            return None;
        };
        let allowed = match packet.invalid_reason() {
            Some(reason) => drop(reason),
            None if is_request => self.forwarded_request(packet, segment),
            None => self.relayed_reply(packet),
        };
        let tunnel = Tunnel {
            vni: MESH_VNI,
            macs: header.macs(),
        };
        Some((tunnel, allowed))
    }

    fn relayed_reply(&self, packet: &Packet) -> Allowed {
        let flow = &packet.flow;
        let is_published = self.tables.published.iter().any(|entry| {
            entry.protocol.number() == flow.protocol && entry.published_port == flow.source_port
        });
        if packet.offset == 0 && !(is_published && flow.source == packet.source) {
            return drop(DropReason::UnpublishedReply);
        }
        if packet.offset == 0 && packet.is_for_node_port() {
            return drop(DropReason::ControlPort);
        }
        vec![redirect(Redirect::Neighbour, self.uplink)]
    }

    fn forwarded_request(&mut self, packet: &mut Packet, segment: u32) -> Allowed {
        let mut allowed = Vec::new();
        if packet.offset > 0 {
            allowed.extend(drop(DropReason::FragmentUnknown));
        }
        for (source_port, destination_port) in self.ports(0, packet) {
            packet.flow.source_port = source_port;
            packet.flow.destination_port = destination_port;
            let entry = self.tables.published.iter().find(|entry| {
                entry.protocol.number() == packet.flow.protocol && entry.published_port == destination_port
            });
            let Some(entry) = entry else {
                allowed.extend(drop(DropReason::NoBackend));
                continue;
            };
            let target_port = entry.target_port;
            match entry.tasks.first().map(|task| (v4(task.address), task.node)) {
                _ if packet.is_from_node_port() => allowed.extend(drop(DropReason::ControlPort)),
                Some((task, 1)) => {
                    self.remote_clients.insert(packet.flow.source);
                    allowed.extend(self.task(packet, task, target_port));
                    if packet.carried == TCP && packet.opens() {
                        allowed.extend(drop(DropReason::SynFlood));
                    }
                }
                // Without a local task, the packet returns to the second node, and always in VXLAN.
                _ if packet.is_too_big(segment, 1450) => allowed.extend(drop(DropReason::TooBig)),
                _ => allowed.push(self.tunnel(FORWARDED_VNI, 2)),
            }
        }
        allowed
    }
}
