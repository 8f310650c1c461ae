//! Recognizes the responses of Docker's resolver that ignore isolation.
//!
//! That resolver knows the names of all containers on the node, and prefers them to public names. On an
//! isolated network, the table has every name that the client may resolve. So if Docker's resolver answers
//! from such a network, the query is sent to the servers behind it.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::relay::address_records;

/// When and how a client's queries bypass Docker's resolver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypass {
    /// The subnets of the client's isolated networks.
    pub subnets: Vec<RangeInclusive<IpAddr>>,
    /// The container's own name servers (`--dns`). Without any, Docker's resolver uses the node's.
    pub name_servers: Vec<SocketAddr>,
}

impl Bypass {
    pub(crate) fn covers(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// Whether the response has an address on an isolated network.
    pub(crate) fn covers_response(&self, response: &[u8]) -> bool {
        let records = address_records(response);
        let mut addresses = records.iter().filter_map(|record| record.data.ip_addr());
        addresses.any(|address| self.covers(address))
    }
}

/// Whether Docker's resolver queries this server of the node from the node's network namespace. The address
/// has another meaning inside a container.
pub(crate) fn is_node_only(server: SocketAddr) -> bool {
    server.ip().is_loopback() || matches!(server, SocketAddr::V6(v6) if v6.scope_id() != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_on_isolated_networks_are_covered() {
        let bypass = Bypass {
            subnets: vec![IpAddr::from([10, 0, 1, 0])..=IpAddr::from([10, 0, 1, 255])],
            name_servers: Vec::new(),
        };
        let response = |address: [u8; 4]| {
            let question = b"\0\x07\x81\x80\0\x01\0\x01\0\0\0\0\x03www\0\0\x01\0\x01";
            [
                &question[..],
                &b"\xc0\x0c\0\x01\0\x01\0\0\0\x05\0\x04"[..],
                &address[..],
            ]
            .concat()
        };
        assert!(bypass.covers_response(&response([10, 0, 1, 23])));
        assert!(!bypass.covers_response(&response([10, 0, 2, 23])));
        assert!(!bypass.covers("::a00:117".parse().unwrap()));
    }
}
