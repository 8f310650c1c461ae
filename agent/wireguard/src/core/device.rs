//! Compares a WireGuard device's key, port and peers with the desired state, and computes the changes. Also
//! sets the keepalive interval.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::key::{Bytes, PrivateKey};

/// The keepalive interval for idle peers, in seconds. Keepalives hold firewall state open. They also trigger
/// a handshake after a key change, which proves that the peer has the new key.
pub const KEEPALIVE_SECS: u16 = 25;

/// The configuration of a WireGuard device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    pub private_key: Option<PrivateKey>,
    pub port: u16,
    /// The peers, by public key.
    pub peers: BTreeMap<Bytes, Peer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub endpoint: SocketAddr,
    /// The peer's only address inside the tunnel.
    pub address: Ipv4Addr,
}

impl Peer {
    /// A placeholder for a peer whose settings are missing or unexpected. It differs from every desired peer.
    pub(crate) fn unspecified() -> Self {
        Self {
            endpoint: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
            address: Ipv4Addr::UNSPECIFIED,
        }
    }
}

/// The actual state of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceStatus {
    pub device: Device,
    /// The time of each peer's last handshake in Unix seconds, by public key.
    pub handshakes: BTreeMap<Bytes, u64>,
}

/// The changes to apply to a device. Unchanged peers are left out, because rewriting a peer would end its
/// session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    pub private_key: Option<PrivateKey>,
    pub port: Option<u16>,
    pub remove: Vec<Bytes>,
    pub put: BTreeMap<Bytes, Peer>,
}

impl Device {
    /// Returns the changes that turn `from` into `self`, or `None` if the two are equal.
    pub fn diff_from(&self, from: &Device) -> Option<Change> {
        let key_changed = self.private_key != from.private_key;
        let is_new = |(key, peer): &(&Bytes, &Peer)| from.peers.get(*key) != Some(*peer);
        let change = Change {
            private_key: self.private_key.clone().filter(|_| key_changed),
            port: (self.port != from.port).then_some(self.port),
            remove: from
                .peers
                .keys()
                .filter(|key| !self.peers.contains_key(*key))
                .copied()
                .collect(),
            put: self
                .peers
                .iter()
                .filter(is_new)
                .map(|(key, peer)| (*key, peer.clone()))
                .collect(),
        };
        (change != Change::default()).then_some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(peers: &[(u8, u8)]) -> Device {
        let peer = |&(key, last): &(u8, u8)| {
            let peer = Peer {
                endpoint: SocketAddr::from(([192, 0, 2, last], 7947)),
                address: Ipv4Addr::new(240, 0, 0, last),
            };
            ([key; 32], peer)
        };
        Device {
            private_key: Some(PrivateKey::new([1; 32])),
            port: 7947,
            peers: peers.iter().map(peer).collect(),
        }
    }

    #[test]
    fn diff_contains_only_changes() {
        let before = device(&[(1, 1), (2, 2), (3, 3)]);
        assert_eq!(before.diff_from(&before), None);
        let after = device(&[(1, 1), (2, 9), (4, 4)]);
        let change = after.diff_from(&before).unwrap();
        assert_eq!((change.private_key.clone(), change.port), (None, None));
        assert_eq!(change.remove, [[3; 32]]);
        assert_eq!(change.put.keys().map(|key| key[0]).collect::<Vec<_>>(), [2, 4]);
        let all = after.diff_from(&Device::default()).unwrap();
        assert_eq!((all.port, all.put), (Some(7947), after.peers.clone()));
        assert_eq!(all.private_key, after.private_key);
    }
}
