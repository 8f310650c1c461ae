//! The rules of encrypted networks: the lifetime of WireGuard key pairs, the UDP ports, the peers and the
//! MTU. The task in `agent/network/src/encryption/io/tunnel.rs` applies these rules.
//!
//! Each key pair has its own WireGuard device. The device's number is called the *slot*. During a key
//! rotation, the old key's device keeps working until all nodes have learned the new key. So no packet is
//! delayed or lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use skep_ebpf_loader::TUNNEL_ADDRESSES;
use skep_model::{Assignments, PeerAssignment, TunnelKey};
use skep_wireguard::device::Peer;
use skep_wireguard::key::{Bytes, PrivateKey};

use crate::peers::core::peer_addresses;

/// The UDP port of the first WireGuard device (slot 0). The second device uses the next port.
const FIRST_PORT: u16 = 7947;
/// How many low bits of a tunnel address hold the node's index. The next bit selects one of the node's two
/// WireGuard devices.
const INDEX_BITS: u32 = 27;
/// A key pair is replaced after this many seconds, as in Swarm.
const KEY_LIFETIME_SECS: u64 = 12 * 3600;
/// How many seconds the old key pair is kept for packets that are still in flight.
const OLD_KEY_GRACE_SECS: u64 = 10;

/// A node's address inside the tunnel. The address is unique, because node indexes are never reused.
pub fn address(index: u32, slot: u32) -> Ipv4Addr {
    let index = index & ((1 << INDEX_BITS) - 1);
    Ipv4Addr::from(TUNNEL_ADDRESSES | (slot & 1) << INDEX_BITS | index)
}

pub fn port(slot: u32) -> u16 {
    FIRST_PORT + (slot & 1) as u16
}

/// The MTU of a WireGuard device, given the containers' MTU on unencrypted networks. It is the underlay's MTU
/// minus the headers (IPv4 20, UDP 8, WireGuard 32), rounded down to WireGuard's padding of 16 bytes.
pub const fn device_mtu(overlay_mtu: u32) -> u32 {
    (overlay_mtu + VXLAN_OVERHEAD).saturating_sub(60) & !15
}

/// The MTU of containers on encrypted networks.
pub const fn encrypted_mtu(overlay_mtu: u32) -> u32 {
    device_mtu(overlay_mtu).saturating_sub(VXLAN_OVERHEAD)
}

/// The bytes that VXLAN over IPv4 adds to a packet, including the inner Ethernet header.
const VXLAN_OVERHEAD: u32 = 50;

/// Whether this node has anything to encrypt.
pub fn is_needed(assignments: &Assignments) -> bool {
    is_mesh_encrypted(assignments) || assignments.networks.values().any(|network| network.encrypted)
}

/// Whether packets of published ports are encrypted.
pub fn is_mesh_encrypted(assignments: &Assignments) -> bool {
    assignments
        .swarm
        .as_ref()
        .is_some_and(|swarm| swarm.mesh_encrypted)
}

fn nodes(assignments: &Assignments) -> impl Iterator<Item = &PeerAssignment> {
    assignments
        .peers
        .values()
        .filter(|peer| !peer.tunnel_keys.is_empty())
}

fn keys(peer: &PeerAssignment) -> impl Iterator<Item = (u32, Bytes)> {
    let keys = peer.tunnel_keys.iter();
    keys.filter_map(|key| Some((key.slot, key.public_key.as_slice().try_into().ok()?)))
}

/// The peers of this node's devices, by public key. If two nodes claim the same key, that key is left out.
pub fn peers(assignments: &Assignments) -> BTreeMap<Bytes, Peer> {
    let mut peers = BTreeMap::new();
    let mut duplicates = BTreeSet::new();
    for node in nodes(assignments) {
        let Some(underlay) = peer_addresses::peer_address(assignments, node) else {
            continue;
        };
        for (slot, key) in keys(node) {
            let peer = Peer {
                endpoint: SocketAddr::new(underlay, port(slot)),
                address: address(node.index, slot),
            };
            if peers.insert(key, peer).is_some() {
                duplicates.insert(key);
            }
        }
    }
    peers.retain(|key, _| !duplicates.contains(key));
    peers
}

/// Each node's addresses inside the tunnel, by node index. Packets may come from any of these addresses, and
/// are sent to the last one. The last address belongs to the newest key that has a WireGuard session, so a
/// new key is used only after its handshake has succeeded.
///
/// The address of an unused slot is included too. A node sends from that address as soon as its new key has a
/// session, and the receiver's data plane might otherwise not know the address yet. WireGuard itself refuses
/// an address that has no key.
pub fn tunnel_addresses(
    assignments: &Assignments,
    peers: &BTreeMap<Bytes, Peer>,
    sessions: &BTreeSet<Bytes>,
) -> BTreeMap<u32, Vec<Ipv4Addr>> {
    let node_addresses = |node: &PeerAssignment| {
        let keys = keys(node).filter(|(_, key)| peers.contains_key(key));
        let (slot, _) = keys.max_by_key(|(_, key)| sessions.contains(key))?;
        let addresses = [slot ^ 1, slot].map(|slot| address(node.index, slot));
        Some((node.index, addresses.to_vec()))
    };
    nodes(assignments).filter_map(node_addresses).collect()
}

/// Whether this node has a WireGuard session with every live node. A node without a session has not learned
/// this node's key yet.
pub fn has_all_sessions(
    assignments: &Assignments,
    sessions: &BTreeSet<Bytes>,
    is_alive: impl Fn(u32) -> bool,
) -> bool {
    nodes(assignments)
        .filter(|node| is_alive(node.index))
        .all(|node| keys(node).any(|(_, key)| sessions.contains(&key)))
}

/// This node's own key pairs. There is one pair, or two during a rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The newest pair is last.
    pub pairs: Vec<TunnelKeyPair>,
    /// The slot (WireGuard device) through which this node sends.
    pub sending: u32,
    /// The Unix time in seconds at which this node began to send with the newest key pair.
    since_s: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelKeyPair {
    pub slot: u32,
    private_key: Bytes,
    /// The Unix time in seconds at which the pair was generated.
    created_at_s: u64,
}

impl TunnelKeyPair {
    fn new(slot: u32, key: &PrivateKey, now_s: u64) -> Self {
        Self {
            slot,
            private_key: *key.bytes(),
            created_at_s: now_s,
        }
    }

    pub fn private_key(&self) -> PrivateKey {
        PrivateKey::new(self.private_key)
    }
}

impl Keys {
    pub fn new(key: &PrivateKey, now_s: u64) -> Self {
        Self {
            pairs: vec![TunnelKeyPair::new(0, key, now_s)],
            sending: 0,
            since_s: now_s,
        }
    }

    /// Whether the key pair should be replaced. A pair whose creation time is far in the future (a wrong
    /// clock) is replaced, too.
    pub fn is_expired(&self, now_s: u64) -> bool {
        let newest = self.pairs.last();
        newest.is_none_or(|pair| now_s.abs_diff(pair.created_at_s) >= KEY_LIFETIME_SECS)
    }

    /// Starts a key rotation. Returns `false` if one is already in progress.
    pub fn start_rotation(&mut self, key: &PrivateKey, now_s: u64) -> bool {
        let [old] = self.pairs.as_slice() else {
            return false;
        };
        let free_slot = 1 - (old.slot & 1);
        self.pairs.push(TunnelKeyPair::new(free_slot, key, now_s));
        true
    }

    /// Takes the next step of a key rotation if it is due, and returns whether anything changed. `reached` is
    /// true if all other nodes have a WireGuard session with this node's newest key.
    pub fn advance(&mut self, reached: bool, now_s: u64) -> bool {
        let [_, new] = self.pairs.as_slice() else {
            return false;
        };
        if self.sending != new.slot {
            if reached {
                self.sending = new.slot;
                self.since_s = now_s;
            }
            return reached;
        }
        // Remove the old key pair after a short grace period. Other nodes stop using the old key once they
        // have a session with the new key.
        let is_finished = reached && now_s.abs_diff(self.since_s) >= OLD_KEY_GRACE_SECS;
        if is_finished {
            self.pairs.remove(0);
        }
        is_finished
    }

    /// Drops all key pairs except the newest. Call this only while no WireGuard device exists, because a
    /// device may still use an older pair.
    pub fn retain_newest(&mut self) {
        if let Some(newest) = self.pairs.pop() {
            self.sending = newest.slot;
            self.pairs = vec![newest];
        }
    }

    /// The public keys, in the form that is sent to other nodes.
    pub fn public(&self) -> Vec<TunnelKey> {
        let key = |pair: &TunnelKeyPair| TunnelKey {
            slot: pair.slot,
            public_key: pair.private_key().public().to_vec(),
        };
        self.pairs.iter().map(key).collect()
    }
}

#[cfg(test)]
mod tests {
    use skep_model::NetworkAssignment;

    use super::*;

    fn key(byte: u8) -> Bytes {
        [byte; 32]
    }

    fn peer(index: u32, keys: &[(u32, u8)]) -> Assignments {
        let key = |&(slot, byte): &(u32, u8)| TunnelKey {
            slot,
            public_key: key(byte).to_vec(),
        };
        Assignments::single(PeerAssignment {
            node_id: format!("n{index}").into(),
            index,
            underlay: format!("192.0.2.{index}"),
            tunnel_keys: keys.iter().map(key).collect(),
            ..PeerAssignment::default()
        })
    }

    #[test]
    fn only_nodes_with_keys_are_peers() {
        let items = Assignments::from_iter([peer(1, &[]), peer(2, &[(0, 2)]), peer(3, &[(0, 3), (1, 4)])]);
        let peers = peers(&items);
        let shown: Vec<String> = peers
            .iter()
            .map(|(key, peer)| format!("{} {} {}", key[0], peer.endpoint, peer.address))
            .collect();
        assert_eq!(
            shown,
            [
                "2 192.0.2.2:7947 240.0.0.2",
                "3 192.0.2.3:7947 240.0.0.3",
                "4 192.0.2.3:7948 248.0.0.3",
            ]
        );
        // The new key is used only once it has a session.
        let way = |sessions: &[u8]| {
            tunnel_addresses(&items, &peers, &sessions.iter().map(|k| key(*k)).collect())[&3].clone()
        };
        let old = Ipv4Addr::new(240, 0, 0, 3);
        let new = Ipv4Addr::new(248, 0, 0, 3);
        assert_eq!(way(&[]), [old, new]);
        assert_eq!(way(&[3]), [new, old]);
        assert_eq!(way(&[3, 4]), [old, new]);
        let none = BTreeMap::new();
        assert!(tunnel_addresses(&items, &none, &BTreeSet::new()).is_empty());
    }

    #[test]
    fn the_next_address_of_a_node_is_known_before_its_next_key() {
        let items = Assignments::from_iter([peer(2, &[(0, 2)]), peer(3, &[(1, 3)])]);
        let addresses = tunnel_addresses(&items, &peers(&items), &BTreeSet::new());
        assert_eq!(addresses[&2], [address(2, 1), address(2, 0)]);
        assert_eq!(addresses[&3], [address(3, 0), address(3, 1)]);
    }

    #[test]
    fn key_shared_by_two_nodes_is_ignored() {
        let items = Assignments::from_iter([peer(2, &[(0, 2)]), peer(3, &[(0, 2), (1, 4)])]);
        assert_eq!(peers(&items).into_keys().collect::<Vec<_>>(), [key(4)]);
    }

    #[test]
    fn key_rotation_waits_for_all_live_peers() {
        let items = Assignments::from_iter([peer(2, &[(0, 2)]), peer(3, &[(0, 3), (1, 4)])]);
        let sessions = |keys: &[u8]| keys.iter().map(|k| key(*k)).collect();
        assert!(!has_all_sessions(&items, &sessions(&[2]), |_| true));
        assert!(has_all_sessions(&items, &sessions(&[2]), |index| index != 3));
        assert!(has_all_sessions(&items, &sessions(&[2, 4]), |_| true));

        let mut keys = Keys::new(&PrivateKey::new(key(1)), 0);
        assert!(!keys.is_expired(KEY_LIFETIME_SECS - 1) && keys.is_expired(KEY_LIFETIME_SECS));
        assert!(!keys.advance(true, 1));
        assert!(keys.start_rotation(&PrivateKey::new(key(2)), KEY_LIFETIME_SECS));
        assert!(!keys.start_rotation(&PrivateKey::new(key(3)), KEY_LIFETIME_SECS));
        assert!(!keys.is_expired(KEY_LIFETIME_SECS));
        assert_eq!(keys.public().iter().map(|k| k.slot).collect::<Vec<_>>(), [0, 1]);
        assert!(!keys.advance(false, KEY_LIFETIME_SECS) && keys.sending == 0);
        assert!(keys.advance(true, KEY_LIFETIME_SECS + 1) && keys.sending == 1);
        assert!(!keys.advance(true, KEY_LIFETIME_SECS + OLD_KEY_GRACE_SECS) && keys.pairs.len() == 2);
        assert!(keys.advance(true, KEY_LIFETIME_SECS + 1 + OLD_KEY_GRACE_SECS) && keys.pairs.len() == 1);
        assert!(keys.start_rotation(&PrivateKey::new(key(4)), 2 * KEY_LIFETIME_SECS));
        assert_eq!(keys.public().iter().map(|k| k.slot).collect::<Vec<_>>(), [1, 0]);
        keys.retain_newest();
        assert_eq!((keys.pairs.len(), keys.sending), (1, 0));
    }

    #[test]
    fn mtus_account_for_both_headers() {
        assert_eq!((device_mtu(1450), encrypted_mtu(1450)), (1440, 1390));
        // 1410 is rounded down to a multiple of 16, because WireGuard's padding would otherwise make the
        // packet too big.
        assert_eq!((device_mtu(1420), encrypted_mtu(1420)), (1408, 1358));
    }

    #[test]
    fn a_node_without_encrypted_networks_needs_no_tunnel() {
        let network = |encrypted| {
            Assignments::single(NetworkAssignment {
                encrypted,
                ..NetworkAssignment::default()
            })
        };
        assert!(!is_needed(&Assignments::from_iter([
            network(false),
            peer(2, &[])
        ])));
        assert!(is_needed(&Assignments::from_iter([network(true)])));
    }

    #[test]
    fn key_from_the_future_still_expires() {
        let now_s = 1_800_000_000;
        let ahead_s = 1_900_000_000;
        let mut keys = Keys::new(&PrivateKey::new([1; 32]), ahead_s);
        assert!(!keys.is_expired(ahead_s - 60) && keys.is_expired(now_s));
        assert!(keys.start_rotation(&PrivateKey::new([2; 32]), ahead_s) && keys.advance(true, ahead_s));
        assert!(keys.advance(true, now_s) && keys.pairs.len() == 1);
    }
}
