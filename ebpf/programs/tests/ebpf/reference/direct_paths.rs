//! The reference's verdicts while the first node has an open direct path to the second, and on the packets
//! that the second node sends.

use skep_ebpf_loader::*;

use super::peer_mesh::Tunnel;
use super::{Allowed, MESH_VNI, Packet, Reference, TUNNEL_PORT, drop, redirect, v4};
use crate::lab::node_address;
use crate::packets::{TCP, UDP};

impl Reference {
    /// Returns the verdict on a frame that would get `verdict` without direct paths.
    pub fn with_direct_path(&self, verdict: Verdict, frame: &[u8], segment: u32) -> Verdict {
        let Verdict::Redirect {
            how: Redirect::Tunnel,
            vni,
            remote,
            ..
        } = verdict
        else {
            return verdict;
        };
        // A client's packet must be for this node's address. A task's reply must be for any other.
        let mut endpoints = self.tables.endpoints.iter();
        let is_reply = endpoints.any(|entry| frame[26..30] == v4(entry.address).octets());
        let is_for_this_node = frame[30..34] == node_address(1).octets();
        let is_direct = frame.len() >= 42
            && (segment > 0 || frame.len() <= 14 + 1450)
            && frame[22] != DIRECT_TEST_TTL
            && [TCP, UDP].contains(&frame[23])
            && (frame[20] & 0x3f, frame[21]) == (0, 0)
            && !Self::looks_like_vxlan(frame)
            && (vni != MESH_VNI || is_for_this_node != is_reply);
        if !is_direct {
            return verdict;
        }
        Verdict::Redirect {
            how: Redirect::Plain,
            ifindex: self.uplink,
            vni,
            remote,
        }
    }

    pub fn looks_like_vxlan(frame: &[u8]) -> bool {
        frame.len() >= 42
            && (frame[14], frame[23]) == (0x45, UDP)
            && (frame[20] & 0x3f, frame[21]) == (0, 0)
            && frame[36..38] == TUNNEL_PORT.to_be_bytes()
    }

    /// Returns the headers of a frame from the second node, and the verdicts that the frame may get in either
    /// form. Returns `None` if the frame belongs neither to the mesh nor to an overlay network.
    pub fn peer(&mut self, frame: &[u8], segment: u32) -> Option<(Tunnel, Allowed)> {
        let mut packet = Packet::read(frame).filter(|_| frame[12..14] == [8, 0])?;
        if let Some(found) = self.peer_mesh(&mut packet, segment) {
            return Some(found);
        }
        let mut networks = self.tables.networks.iter();
        let destination = std::net::IpAddr::V4(packet.destination);
        let vni = networks
            .find(|network| network.subnet.contains(&destination))?
            .vni;
        let macs = (GATEWAY_MAC, GATEWAY_MAC);
        Some((Tunnel { vni, macs }, self.arriving(vni, &packet)))
    }

    fn arriving(&mut self, vni: u32, packet: &Packet) -> Allowed {
        if let Some(reason) = packet.invalid_reason() {
            return drop(reason);
        }
        let mut services = self.tables.services.iter();
        let is_vip = services.any(|service| v4(service.vip) == packet.destination);
        let local = match self.endpoint(vni, packet.destination) {
            None if !is_vip => return drop(DropReason::NoSuchEndpoint),
            endpoint => endpoint.and_then(|endpoint| endpoint.local),
        };
        if self.tables.networks.iter().any(|n| n.vni == vni && n.ingress) {
            return drop(DropReason::IngressNetwork);
        }
        let Some(local) = local else {
            return drop(DropReason::NotLocal);
        };
        if self
            .endpoint(vni, packet.flow.source)
            .is_none_or(|source| source.node != 2)
        {
            return drop(DropReason::PeerSpoofed);
        }
        let mut allowed = Vec::new();
        if packet.offset > 0 {
            allowed.extend(drop(DropReason::FragmentUnknown));
        }
        if !self.ports(vni, packet).is_empty() {
            allowed.push(redirect(Redirect::Peer, local.ifindex));
            // The packet may be a reply to a client of its service's VIP.
            if !packet.can_be_translated() {
                allowed.extend(drop(DropReason::RewriteFailed));
            }
        }
        allowed
    }
}
