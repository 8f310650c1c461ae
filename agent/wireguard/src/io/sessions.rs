//! The peers of a user-space device. gotatun implements the protocol for each peer, and this file finds the
//! peer that a packet belongs to. A `send` callback only ever gets WireGuard messages, never plaintext.

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use gotatun::noise::errors::WireGuardError;
use gotatun::noise::handshake::parse_handshake_anon;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::noise::{Tunn, TunnResult};
use gotatun::packet::{Packet, WgKind};
use gotatun::tun::MtuWatcher;
use gotatun::x25519::{PublicKey, StaticSecret};
use nix::errno::Errno;

use crate::core::device::{Change, DeviceStatus, KEEPALIVE_SECS, Peer};
use crate::core::packet::Ipv4;
use crate::key::{Bytes, PrivateKey};

/// Between two ticks, a device processes this many handshake initiations, and one more for each peer. Further
/// senders must prove their address with a cookie. gotatun's own limit is for each source address, so a
/// flood from forged addresses would never reach it.
const INITIATION_LIMIT: usize = 25;
/// The first byte of a handshake initiation.
const INITIATION: u8 = 1;
/// WireGuard pads packets to a multiple of this many bytes.
const PADDING: usize = 16;

pub struct Sessions {
    identity: Option<Identity>,
    peers: HashMap<Bytes, Box<Session>>,
    by_address: HashMap<Ipv4Addr, Bytes>,
    /// The peers by the indexes that this device has put into handshakes. Peers quote them in messages.
    by_index: HashMap<u32, Bytes>,
    indexes: IndexTable,
    /// The number of handshake initiations that were processed since the last tick.
    initiations: usize,
}

struct Identity {
    key: PrivateKey,
    secret: StaticSecret,
    public: PublicKey,
    /// Never asks for a cookie.
    limiter: Arc<RateLimiter>,
    /// Always asks for a cookie.
    cookie_limiter: RateLimiter,
}

struct Session {
    key: Bytes,
    peer: Peer,
    noise: Tunn,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            identity: None,
            peers: HashMap::new(),
            by_address: HashMap::new(),
            by_index: HashMap::new(),
            indexes: IndexTable::from_os_rng(),
            initiations: 0,
        }
    }
}

impl Sessions {
    /// Applies everything in `change` except the port. A changed peer keeps its session. Fails if a peer is
    /// added before the private key is set.
    pub fn apply(&mut self, change: &Change) -> io::Result<()> {
        if let Some(key) = &change.private_key {
            self.set_key(key);
        }
        for key in &change.remove {
            self.release_address(key);
            self.peers.remove(key);
        }
        for (key, peer) in &change.put {
            self.release_address(key);
            let identity = self.identity.as_ref().ok_or(Errno::ENOKEY)?;
            let session = self.peers.entry(*key).or_insert_with(|| {
                let noise = Tunn::new(
                    identity.secret.clone(),
                    PublicKey::from(*key),
                    None,
                    Some(KEEPALIVE_SECS),
                    self.indexes.clone(),
                    identity.limiter.clone(),
                );
                Box::new(Session {
                    key: *key,
                    peer: peer.clone(),
                    noise,
                })
            });
            session.peer = peer.clone();
            // As in the kernel's WireGuard, an address has one peer, so its previous peer loses it.
            if let Some(previous) = self.by_address.insert(peer.address, *key)
                && let Some(previous) = self.peers.get_mut(&previous)
            {
                previous.peer.address = Ipv4Addr::UNSPECIFIED;
            }
        }
        Ok(())
    }

    fn set_key(&mut self, key: &PrivateKey) {
        if self
            .identity
            .as_ref()
            .is_some_and(|identity| identity.key == *key)
        {
            return;
        }
        let secret = StaticSecret::from(*key.bytes());
        let public = PublicKey::from(&secret);
        let limiter = Arc::new(RateLimiter::new(&public, u64::MAX));
        for session in self.peers.values_mut() {
            session
                .noise
                .set_static_private(secret.clone(), public, limiter.clone());
        }
        self.identity = Some(Identity {
            key: key.clone(),
            secret,
            public,
            limiter,
            cookie_limiter: RateLimiter::new(&public, 0),
        });
    }

    fn release_address(&mut self, key: &Bytes) {
        if let Some(session) = self.peers.get(key)
            && self.by_address.get(&session.peer.address) == Some(key)
        {
            self.by_address.remove(&session.peer.address);
        }
    }

    pub fn status(&self, port: u16) -> DeviceStatus {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut status = DeviceStatus::default();
        status.device.private_key = self.identity.as_ref().map(|identity| identity.key.clone());
        status.device.port = port;
        for (key, session) in &self.peers {
            status.device.peers.insert(*key, session.peer.clone());
            if let Some(age) = session.noise.time_since_last_handshake() {
                status.handshakes.insert(*key, now.saturating_sub(age).as_secs());
            }
        }
        status
    }

    /// Whether every peer has a session.
    pub fn has_all_sessions(&self) -> bool {
        let mut peers = self.peers.values();
        peers.all(|session| session.noise.time_since_last_handshake().is_some())
    }

    /// Encrypts a packet for the peer that has its destination address, or drops it if there is none. While
    /// the peer has no session, up to 256 packets wait for one.
    pub fn encrypt(&mut self, packet: &[u8], mut send: impl FnMut(SocketAddr, &[u8])) {
        let key = Ipv4::parse(packet).and_then(|ip| self.by_address.get(&ip.destination));
        let Some(session) = key.and_then(|key| self.peers.get_mut(key)) else {
            return;
        };
        let mut plaintext: Packet = Packet::default();
        plaintext.buf_mut().reserve(packet.len() + PADDING);
        plaintext.buf_mut().extend_from_slice(packet);
        if let Some(message) = session
            .noise
            .handle_outgoing_packet(plaintext, Some(&mut any_mtu()))
        {
            session.transmit(message, &mut self.by_index, &mut send);
        }
    }

    /// Handles a datagram from the network. Returns the packet in it, if the datagram is authentic and the
    /// packet's source address belongs to the sender.
    pub fn decrypt(
        &mut self,
        from: SocketAddr,
        datagram: &[u8],
        mut send: impl FnMut(SocketAddr, &[u8]),
    ) -> Option<Packet> {
        let identity = self.identity.as_ref()?;
        let is_under_load = self.initiations >= INITIATION_LIMIT + self.peers.len();
        let limiter: &RateLimiter = if is_under_load && datagram.first() == Some(&INITIATION) {
            &identity.cookie_limiter
        } else {
            &identity.limiter
        };
        let message = match limiter.verify_packet(from, Packet::copy_from(datagram)) {
            Ok(message) => message,
            Err(TunnResult::WriteToNetwork(cookie)) => {
                let cookie: Packet = cookie.into();
                send(from, &cookie);
                return None;
            }
            Err(_) => return None,
        };
        let key = match &message {
            WgKind::HandshakeInit(initiation) => {
                self.initiations += 1;
                let sender = parse_handshake_anon(&identity.secret, &identity.public, initiation);
                sender.ok()?.peer_static_public
            }
            WgKind::HandshakeResp(response) => *self.by_index.get(&response.receiver_idx.get())?,
            WgKind::CookieReply(cookie) => *self.by_index.get(&cookie.receiver_idx.get())?,
            WgKind::Data(data) => *self.by_index.get(&data.header.receiver_idx.get())?,
        };
        let session = self.peers.get_mut(&key)?;
        // The responder may use a session only after the initiator has used it.
        let confirms_session = !matches!(message, WgKind::HandshakeInit(_));
        let (reply, plaintext) = match session.noise.handle_incoming_packet(message) {
            TunnResult::WriteToNetwork(reply) => (Some(reply), None),
            TunnResult::WriteToTunnel(plaintext) => (None, Some(plaintext)),
            TunnResult::Done | TunnResult::Err(_) => return None,
        };
        session.peer.endpoint = from;
        if let Some(reply) = reply {
            session.transmit(reply, &mut self.by_index, &mut send);
        }
        if confirms_session {
            let queued: Vec<WgKind> = session.noise.get_queued_packets(&mut any_mtu()).collect();
            for message in queued {
                session.transmit(message, &mut self.by_index, &mut send);
            }
        }
        let mut packet = plaintext?;
        let ip = Ipv4::parse(&packet)?;
        packet.truncate(ip.length);
        (self.by_address.get(&ip.source) == Some(&key)).then_some(packet)
    }

    /// Sends the handshakes and keepalives that are due. Must be called several times a second while
    /// packets flow.
    pub fn tick(&mut self, mut send: impl FnMut(SocketAddr, &[u8])) {
        self.by_index.retain(|index, _| self.indexes.in_use(*index));
        self.initiations = 0;
        // The limiters keep a table of source addresses, which must not grow without bound.
        if let Some(identity) = &self.identity {
            identity.limiter.try_reset_count();
            identity.cookie_limiter.try_reset_count();
        }
        for session in self.peers.values_mut() {
            match session.noise.update_timers() {
                Ok(Some(message)) => session.transmit(message, &mut self.by_index, &mut send),
                Ok(None) => {}
                // gotatun gives up on a silent peer. Like the kernel, this device keeps trying.
                Err(WireGuardError::ConnectionExpired) => session.noise.reset(),
                Err(error) => tracing::warn!(?error, "a peer's WireGuard timers failed"),
            }
        }
    }
}

impl Session {
    fn transmit(
        &self,
        message: WgKind,
        by_index: &mut HashMap<u32, Bytes>,
        send: &mut impl FnMut(SocketAddr, &[u8]),
    ) {
        let new_index = match &message {
            WgKind::HandshakeInit(initiation) => Some(initiation.sender_idx.get()),
            WgKind::HandshakeResp(response) => Some(response.sender_idx.get()),
            WgKind::CookieReply(_) | WgKind::Data(_) => None,
        };
        if let Some(index) = new_index {
            by_index.insert(index, self.key);
        }
        let datagram: Packet = message.into();
        send(self.peer.endpoint, &datagram);
    }
}

/// The MTU only limits WireGuard's padding. No limit is needed, because the device's real MTU is a multiple
/// of [`PADDING`].
fn any_mtu() -> MtuWatcher {
    MtuWatcher::new(u16::MAX)
}

#[cfg(test)]
mod tests;
