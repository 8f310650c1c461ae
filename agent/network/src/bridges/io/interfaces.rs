//! Creates the Linux bridge of `docker_gwbridge`, and Skep's port on it.

use netlink_packet_route::neighbour::{NeighbourFlags, NeighbourState};
use rtnetlink::{LinkBridge, LinkUnspec, LinkVeth, NeighbourMessageBuilder};
use skep_ebpf_loader::GATEWAY_MAC;

use crate::io::sysctl;
use crate::links::core::interfaces::{BRIDGE_PORT_NAME, BRIDGE_PORT_PEER_NAME, Link, Snapshot};
use crate::links::io::netlink::{LinkError, Links, netlink_error};

/// The MAC address of the bridge that Skep creates. Without one, it would change when ports come and go.
pub const BRIDGE_MAC: [u8; 6] = [0x02, 0x73, 0x6b, 0x65, 0x70, 0x62];

/// Creates the bridge, unless an interface has that name.
///
/// # Errors
/// When the kernel refuses.
pub async fn ensure_bridge(links: &Links, name: &str) -> Result<(), LinkError> {
    if links.find_by_name(name).await?.is_none() {
        links
            .add(
                name,
                LinkBridge::new(name).address(BRIDGE_MAC.to_vec()).up().build(),
            )
            .await?;
        // Docker does the same for the bridges that it creates.
        sysctl::ignore_router_advertisements(name)?;
    }
    Ok(())
}

/// Makes a veth a port of `bridge`, and returns its index. The data plane takes the frames before they leave
/// the port, so the other end only provides the carrier. `mtu` is the MTU of containers, in bytes.
///
/// # Errors
/// When the kernel refuses a change. The next call completes the work.
pub async fn ensure_port(
    links: &Links,
    snapshot: &Snapshot,
    bridge: &Link,
    mtu: u32,
) -> Result<u32, LinkError> {
    // A port with a smaller MTU would lower that of the bridge.
    let mtu = mtu.max(bridge.mtu);
    let port = snapshot.by_name(BRIDGE_PORT_NAME);
    if let Some(port) = port
        && port.running
        && port.bridge == Some(bridge.index)
        && port.mtu >= mtu
    {
        return Ok(port.index);
    }
    if port.is_none() {
        let pair = LinkVeth::new(BRIDGE_PORT_NAME, BRIDGE_PORT_PEER_NAME);
        links.add(BRIDGE_PORT_NAME, pair.build()).await?;
    }
    sysctl::disable_ipv6(BRIDGE_PORT_NAME)?;
    sysctl::disable_ipv6(BRIDGE_PORT_PEER_NAME)?;
    let peer = LinkUnspec::new_with_name(BRIDGE_PORT_PEER_NAME).arp(false).up();
    links.set("set up", BRIDGE_PORT_PEER_NAME, peer.build()).await?;
    let index = links.index_of(BRIDGE_PORT_NAME).await?;
    let port = LinkUnspec::new_with_ifindex(index)
        .mtu(mtu)
        .controller(bridge.index)
        .up();
    links.set("set up", BRIDGE_PORT_NAME, port.build()).await?;
    Ok(index)
}

/// Makes the bridge send the frames for [`GATEWAY_MAC`] only to `port`. The entry is sticky, so that a
/// container on the bridge cannot attract these frames by sending from that address.
///
/// # Errors
/// When the kernel refuses.
pub async fn pin_gateway_mac(links: &Links, port: u32) -> Result<(), LinkError> {
    let entry = NeighbourMessageBuilder::new()
        .ifindex(port)
        .link_layer_address(&GATEWAY_MAC)
        .state(NeighbourState::NoArp)
        .flags(NeighbourFlags::Controller | NeighbourFlags::Sticky);
    let result = links.handle.neighbour().replace(entry.build()).execute().await;
    result.map_err(netlink_error("add the forwarding entry of", BRIDGE_PORT_NAME))
}
