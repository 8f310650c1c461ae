//! Compares a WireGuard device's key, port and peers with the desired state, and computes the changes. Also sets the keepalive
//! interval.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::key::{Bytes, PrivateKey};

/// Seconds after which a silent peer is sent something: it keeps ways through firewalls open, and a node that knows a new key
/// shows it by the handshake.
pub const KEEPALIVE_S: u16 = 25;

/// A device: whoever has the private key and listens on the port, and whom it knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    pub private_key: Option<PrivateKey>,
    pub port: u16,
    /// By public key.
    pub peers: BTreeMap<Bytes, Peer>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub endpoint: SocketAddr,
    /// The one address that packets from it and to it have inside the tunnel.
    pub address: Ipv4Addr,
}

impl Peer {
    /// What a peer is taken for as far as it is not as this program makes them: it differs from whatever is wanted.
    pub(crate) fn nobody() -> Self {
        Self {
            endpoint: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
            address: Ipv4Addr::UNSPECIFIED,
        }
    }
}

/// A device as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    pub device: Device,
    /// By public key: Unix time in seconds of the last handshake.
    pub handshakes: BTreeMap<Bytes, u64>,
}

/// What has to be told to a device. Peers that stay as they are are not named: they would lose their session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    pub private_key: Option<PrivateKey>,
    pub port: Option<u16>,
    pub remove: Vec<Bytes>,
    pub put: BTreeMap<Bytes, Peer>,
}

impl Device {
    /// What makes `self` of `from`; `None`: nothing.
    pub fn change(&self, from: &Device) -> Option<Change> {
        let is_other = self.private_key != from.private_key;
        let is_new = |(key, peer): &(&Bytes, &Peer)| from.peers.get(*key) != Some(*peer);
        let change = Change {
            private_key: self.private_key.clone().filter(|_| is_other),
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
    fn only_what_differs_is_told() {
        let before = device(&[(1, 1), (2, 2), (3, 3)]);
        assert_eq!(before.change(&before), None);
        let after = device(&[(1, 1), (2, 9), (4, 4)]);
        let change = after.change(&before).unwrap();
        assert_eq!((change.private_key.clone(), change.port), (None, None));
        assert_eq!(change.remove, [[3; 32]]);
        assert_eq!(change.put.keys().map(|key| key[0]).collect::<Vec<_>>(), [2, 4]);
        let all = after.change(&Device::default()).unwrap();
        assert_eq!((all.port, all.put), (Some(7947), after.peers.clone()));
        assert_eq!(all.private_key, after.private_key);
    }
}
