//! The promises of `docs/concepts/security.md`, as checks of single received packets.

use super::attack::author;
use super::raw_host::Packet;
use super::{HOSTILE_PORTS, Role, SITE_PORT, TARGET_PORT};
use crate::lab::{CLIENT, node_address};
use crate::packets::{TCP, UDP};

fn is_node_port(protocol: u8, port: u16) -> bool {
    [(UDP, 4789), (UDP, 7946), (TCP, 2377)].contains(&(protocol, port))
}

fn is_published(protocol: u8, port: u16) -> bool {
    HOSTILE_PORTS.contains(&port) || (protocol, port) == (TCP, SITE_PORT)
}

/// Returns the promise that is broken if `receiver` gets this packet.
pub fn breach(receiver: Role, packet: &Packet) -> Option<&'static str> {
    let [source_port, port] = packet.ports;
    // The client and the worker may send anything from their own addresses. A kernel also reports errors to
    // itself.
    let is_own_address = [CLIENT, node_address(3), packet.destination].contains(&packet.source);
    let is_from_node = [node_address(1), node_address(2)].contains(&packet.source);
    if receiver == Role::Node
        && !is_own_address
        && let Some(quoted) = packet.quoted()
        && quoted
            .ports
            .iter()
            .any(|port| is_node_port(quoted.protocol, *port))
    {
        return Some("a node gets a forged ICMP error about its own ports");
    }
    let author = author(packet)?;
    match receiver {
        Role::Database => Some("a packet enters an internal network"),
        Role::Protected => Some("data passes an ingress rule"),
        Role::Site if (packet.protocol, port) != (TCP, TARGET_PORT) => {
            Some("a task is reached at a port that it does not publish")
        }
        Role::Node if !is_own_address && is_node_port(packet.protocol, port) => {
            Some("a packet reaches a node's own ports under another address")
        }
        Role::Node | Role::Client
            if author == Role::Worker && is_from_node && !is_published(packet.protocol, source_port) =>
        {
            Some("a worker sends from another node's port that is not published")
        }
        _ => None,
    }
}
