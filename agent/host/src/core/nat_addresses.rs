//! The addresses of a node behind one-to-one NAT. `agent/node/src/io/nat.rs` detects and stores them, and
//! `agent/network/src/peers/core/peer_addresses.rs` chooses which one other nodes use.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nat {
    /// The advertised data path address, which no interface of the host has.
    pub public: IpAddr,
    /// The address that the router translates `public` to.
    pub local: IpAddr,
    /// The port of the node's manager, which may differ from the advertised port.
    pub listen_port: u16,
}

impl Nat {
    /// Translates the `advertised` address of the node's manager to its address behind the NAT. Returns
    /// `None` if the IP address in `advertised` is not `self.public`.
    pub fn local_manager(&self, advertised: &str) -> Option<SocketAddr> {
        let advertised: SocketAddr = advertised.parse().ok()?;
        (advertised.ip() == self.public).then_some(SocketAddr::new(self.local, self.listen_port))
    }
}

/// Translates the advertised `address` to the address on the host's interface.
pub fn local_address(nat: Option<Nat>, address: IpAddr) -> IpAddr {
    nat.filter(|nat| nat.public == address)
        .map_or(address, |nat| nat.local)
}
