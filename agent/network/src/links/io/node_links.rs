//! Creates and removes the interfaces that every node has: two VXLAN devices and one veth pair. Creating the
//! VXLAN device fails if another VXLAN device already uses the `--data-path-port`.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsRawFd;

use rtnetlink::{LinkUnspec, LinkVeth, LinkVxlan};

use crate::core::constants::RESOLVER;
use crate::io::namespace::Namespace;
use crate::io::sysctl;
use crate::links::core::interfaces::{
    HOST_MAC, HOST_NAME, HOST_PEER_NAME, Link, NODE_LINKS, Snapshot, TUNNEL_NAME, VXLAN_NAME, Vxlan,
    node_link_mtu,
};
use crate::links::io::netlink::{LinkError, Links};

/// A placeholder VNI for creating the VXLAN device. An `external` device ignores it, because each packet has
/// its own VNI.
const NO_VNI: u32 = 0;

/// Indexes of the interfaces that the data plane is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLinks {
    pub vxlan: u32,
    /// The VXLAN device of encrypted networks.
    pub tunnel: u32,
    pub host: u32,
    pub host_peer: u32,
}

impl Links {
    /// Creates the node's own interfaces if they are missing: the VXLAN devices and one veth pair. The veth
    /// pair also gets the link-local address `RESOLVER`.
    ///
    /// # Errors
    /// When another VXLAN device has the port, or the kernel refuses a change. Earlier changes are not
    /// undone.
    pub async fn ensure_node_links(
        &self,
        inside: &Namespace,
        port: u16,
        mtu: u32,
    ) -> Result<NodeLinks, LinkError> {
        let snapshot = self.snapshot().await?;
        self.ensure_vxlan(&snapshot, port).await?;
        let tunnel_links = inside.run(Links::open)??;
        self.ensure_tunnel(&tunnel_links, port).await?;
        if snapshot.by_name(HOST_NAME).is_none() || snapshot.by_name(HOST_PEER_NAME).is_none() {
            self.remove(HOST_NAME).await?;
            let pair = LinkVeth::new(HOST_NAME, HOST_PEER_NAME).address(HOST_MAC.to_vec());
            self.add(HOST_NAME, pair.build()).await?;
            sysctl::disable_ipv6(HOST_NAME)?;
        }
        set_node_sysctls()?;
        let snapshot = self.snapshot().await?;
        let vxlan = find(&snapshot, VXLAN_NAME)?;
        let host = find(&snapshot, HOST_NAME)?;
        let tunnel = find(&snapshot, TUNNEL_NAME)?;
        let host_peer = find(&snapshot, HOST_PEER_NAME)?;
        for link in [vxlan, tunnel, host, host_peer] {
            let mtu = node_link_mtu(&link.name, mtu);
            if link.mtu != mtu || !link.up {
                let change = LinkUnspec::new_with_ifindex(link.index).mtu(mtu).up().build();
                self.set("set up", &link.name, change).await?;
            }
        }
        if host.mac != HOST_MAC {
            let change = LinkUnspec::new_with_ifindex(host.index).address(HOST_MAC.to_vec());
            self.set("set the MAC address of", HOST_NAME, change.build())
                .await?;
        }
        if !host.addresses.contains(&IpAddr::V4(RESOLVER)) {
            self.add_address(host.index, RESOLVER).await?;
        }
        Ok(NodeLinks {
            vxlan: vxlan.index,
            tunnel: tunnel.index,
            host: host.index,
            host_peer: host_peer.index,
        })
    }

    async fn ensure_vxlan(&self, snapshot: &Snapshot, port: u16) -> Result<(), LinkError> {
        // The kernel allows several VXLAN devices on one port if their VNIs differ. Skep refuses to share the
        // port, because its flow-based device would either steal or lose packets, depending on the order of
        // the devices.
        let conflicting = snapshot
            .links
            .iter()
            .filter(|link| ![VXLAN_NAME, TUNNEL_NAME].contains(&link.name.as_str()))
            .filter(|link| link.vxlan.is_some_and(|vxlan| vxlan.port == port));
        for link in conflicting {
            if !is_left_by_swarm(link) {
                let name = link.name.clone();
                return Err(LinkError::PortTaken { name, port });
            }
            tracing::info!(
                device = link.name,
                "removing a VXLAN device that Docker Swarm left behind"
            );
            self.remove(&link.name).await?;
        }
        if let Some(ours) = snapshot.by_name(VXLAN_NAME) {
            if ours.vxlan == Some(Vxlan { port, external: true }) {
                return Ok(());
            }
            self.remove(VXLAN_NAME).await?;
        }
        self.create_vxlan(VXLAN_NAME, port).await
    }

    /// Makes the VXLAN device of encrypted networks in the tunnel's namespace (`inside`), and moves it to the
    /// node's namespace. Does nothing if the device exists.
    async fn ensure_tunnel(&self, inside: &Links, port: u16) -> Result<(), LinkError> {
        if self.find_by_name(TUNNEL_NAME).await?.is_some() {
            return Ok(());
        }
        inside.remove(TUNNEL_NAME).await?;
        inside.create_vxlan(TUNNEL_NAME, port).await?;
        let index = inside.index_of(TUNNEL_NAME).await?;
        // Move the device to the node's namespace. The device's UDP socket stays behind in the tunnel's
        // namespace, where the device was created.
        let node = File::open("/proc/thread-self/ns/net").map_err(LinkError::Open)?;
        let change = LinkUnspec::new_with_ifindex(index).setns_by_fd(node.as_raw_fd());
        inside.set("move", TUNNEL_NAME, change.build()).await
    }

    async fn create_vxlan(&self, name: &str, port: u16) -> Result<(), LinkError> {
        let device = LinkVxlan::new(name, NO_VNI).port(port).learning(false);
        self.add(name, device.collect_metadata(true).build()).await
    }

    /// Removes the interfaces that [`Links::ensure_node_links`] created.
    ///
    /// # Errors
    /// The error of the first interface that could not be removed. The other interfaces are still removed.
    pub async fn remove_node_links(&self) -> Result<(), LinkError> {
        let vxlan = self.remove(VXLAN_NAME).await;
        let tunnel = self.remove(TUNNEL_NAME).await;
        self.remove(HOST_NAME).await?;
        vxlan.and(tunnel)
    }
}

/// Whether the VXLAN device is a leftover of Docker's overlay driver. That driver names its devices
/// `vx-VNI-NETWORK`, with six hex digits for the VNI, and sets them up only in their network's namespace.
fn is_left_by_swarm(link: &Link) -> bool {
    let vni = link
        .name
        .strip_prefix("vx-")
        .and_then(|rest| rest.split_once('-'));
    !link.up && vni.is_some_and(|(vni, _)| vni.len() == 6 && vni.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

pub(super) fn set_node_sysctls() -> Result<(), LinkError> {
    NODE_LINKS
        .into_iter()
        .try_for_each(sysctl::configure_container_facing)?;
    // `overlay/io/egress_ipv6.rs` may have turned IPv6 on for the node's end of the veth pair.
    let mut others = NODE_LINKS.into_iter().filter(|name| *name != HOST_NAME);
    others.try_for_each(sysctl::disable_ipv6)?;
    Ok(sysctl::route_localnet(HOST_NAME, true)?)
}

fn find<'a>(snapshot: &'a Snapshot, name: &str) -> Result<&'a Link, LinkError> {
    snapshot
        .by_name(name)
        .ok_or_else(|| LinkError::Vanished(name.to_string()))
}
