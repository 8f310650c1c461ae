//! Sends and receives the datagrams that show whether the UDP ports of encrypted networks are open.
//!
//! Probes get no reply, and come from another port. So they pass a firewall only if a rule admits them, and
//! not as replies to the receiver's own probes.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::Context;
use skep_common::address::wildcard;
use skep_model::NodeId;

use crate::core::tunnel_ports::{Arrival, ports};

/// A probe is this text, followed by the id of its sender.
const PREFIX: &str = "skep-migrate probe from ";
/// The most datagrams that one call reads from a port, so that a flood cannot hold up the call.
const MAX_DATAGRAMS: usize = 4096;

#[derive(Default)]
pub struct ProbeListener {
    sockets: Vec<(u16, UdpSocket)>,
    received: BTreeSet<Arrival>,
}

impl ProbeListener {
    /// Starts to listen, in the address family of `address`.
    ///
    /// # Errors
    /// Fails if a port is in use.
    pub fn open(&mut self, address: IpAddr) -> anyhow::Result<()> {
        self.close();
        for port in ports() {
            let what = || format!("listen on UDP {port}, which encrypted networks need");
            let socket = UdpSocket::bind((wildcard(address), port)).with_context(what)?;
            socket.set_nonblocking(true).with_context(what)?;
            self.sockets.push((port, socket));
        }
        Ok(())
    }

    pub fn close(&mut self) {
        *self = Self::default();
    }

    /// Returns all probes that have arrived since [`Self::open`].
    pub fn received(&mut self) -> anyhow::Result<&BTreeSet<Arrival>> {
        let mut buffer = [0; 128];
        for (port, socket) in &self.sockets {
            for _ in 0..MAX_DATAGRAMS {
                let length = match socket.recv(&mut buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    result => result.with_context(|| format!("receive on UDP {port}"))?,
                };
                if let Some(sender) = String::from_utf8_lossy(&buffer[..length]).strip_prefix(PREFIX) {
                    self.received.insert((sender.into(), *port));
                }
            }
        }
        Ok(&self.received)
    }
}

/// Sends one probe to each target.
///
/// # Errors
/// Fails if this host has no route to a target, or if its own firewall drops the probe.
pub fn send(sender: &NodeId, targets: &[SocketAddr]) -> anyhow::Result<()> {
    let probe = format!("{PREFIX}{sender}");
    for target in targets {
        let socket = UdpSocket::bind((wildcard(target.ip()), 0));
        let sent = socket.and_then(|socket| socket.send_to(probe.as_bytes(), target));
        sent.with_context(|| format!("send to UDP {target}"))?;
    }
    Ok(())
}
