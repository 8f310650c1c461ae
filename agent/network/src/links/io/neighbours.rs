//! Lists the kernel's neighbours (`ip neighbour`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};

use crate::links::core::interfaces::Neighbours;
use crate::links::io::dump::dump;
use crate::links::io::netlink::{LinkError, Links, netlink_error};

impl Links {
    /// Returns the neighbours whose MAC address is known.
    ///
    /// # Errors
    /// When the kernel does not list the neighbours.
    pub async fn neighbours(&self) -> Result<Neighbours, LinkError> {
        let messages = self.neighbour_messages().await?;
        let resolved = |message| Some((read_key(message)?, read_mac(message)?));
        Ok(messages.iter().filter_map(resolved).collect())
    }

    /// Returns the permanent neighbour entries, as pairs of interface index and address.
    ///
    /// # Errors
    /// When the kernel does not list the neighbours.
    pub async fn permanent_neighbours(&self) -> Result<BTreeSet<(u32, IpAddr)>, LinkError> {
        let messages = self.neighbour_messages().await?;
        let permanent = messages
            .iter()
            .filter(|message| message.header.state == NeighbourState::Permanent);
        Ok(permanent.filter_map(read_key).collect())
    }

    async fn neighbour_messages(&self) -> Result<Vec<NeighbourMessage>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        let messages = dump(|| self.handle.neighbour().dump().execute()).await;
        messages.map_err(netlink_error("list", "neighbours"))
    }
}

/// Returns the interface index and the IP address.
fn read_key(message: &NeighbourMessage) -> Option<(u32, IpAddr)> {
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        _ => None,
    });
    Some((message.header.ifindex, address?))
}

fn read_mac(message: &NeighbourMessage) -> Option<[u8; 6]> {
    message.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(bytes) => bytes.as_slice().try_into().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::test_namespace;

    #[test]
    #[ignore = "needs root"]
    fn lists_resolved_and_permanent_neighbours() {
        let script = "ip link add one index 7 type veth peer name two
            ip neighbour add 192.0.2.1 dev one lladdr 02:02:02:02:02:02 nud permanent
            ip neighbour add 2001:db8::1 dev one lladdr 04:04:04:04:04:04 nud stale
            ip neighbour add 192.0.2.3 dev one nud failed";
        let (mut resolved, permanent) = test_namespace::run(script, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                let links = Links::open().unwrap();
                let resolved = links.neighbours().await.unwrap();
                (resolved, links.permanent_neighbours().await.unwrap())
            })
        });
        let key = |address: &str| (7, address.parse().unwrap());
        resolved.retain(|(interface, _), _| *interface == 7);
        let expected = [(key("192.0.2.1"), [2; 6]), (key("2001:db8::1"), [4; 6])];
        assert_eq!(resolved, expected.into());
        assert_eq!(permanent, [key("192.0.2.1")].into());
    }
}
