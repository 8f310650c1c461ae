//! Creates the VXLAN device and the kernel WireGuard devices of encrypted networks, when
//! `agent/network/src/encryption/io/tunnel.rs` needs them.
//!
//! The VXLAN device's socket is in a network namespace that has only the WireGuard devices, so packets have
//! no other way in or out.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use rtnetlink::{LinkUnspec, LinkWireguard};
use skep_ebpf_loader::TUNNEL_ADDRESSES;

use crate::io::namespace::Namespace;
use crate::links::core::interfaces::TUNNEL_NAME;
use crate::links::io::netlink::{LinkError, Links};

/// The prefix length of the subnet that holds all tunnel addresses.
const TUNNEL_PREFIX_LEN: u8 = 4;

impl Links {
    /// Makes the VXLAN device of encrypted networks in the tunnel's namespace (`inside`), and moves it to the
    /// node's namespace. Does nothing if the device exists.
    pub(crate) async fn ensure_tunnel(&self, inside: &Links, port: u16) -> Result<(), LinkError> {
        if self.find_by_name(TUNNEL_NAME).await?.is_some() {
            return Ok(());
        }
        inside.remove(TUNNEL_NAME).await?;
        inside.create_vxlan(TUNNEL_NAME, port).await?;
        let index = inside.index_of(TUNNEL_NAME).await?;
        // Move the device to the node's namespace. The device's UDP socket stays behind in the tunnel's
        // namespace, where the device was created.
        let node = File::open("/proc/thread-self/ns/net").map_err(LinkError::Open)?;
        let change = LinkUnspec::new_with_index(index).setns_by_fd(node.as_raw_fd());
        inside.set("move", TUNNEL_NAME, change.build()).await
    }

    /// Makes a kernel WireGuard device in the namespace `inside`. The device's encrypted packets use the
    /// routes of the node's namespace, because the device is created from the node's namespace.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn create_wireguard(&self, name: &str, inside: &Namespace) -> Result<(), LinkError> {
        let device = LinkWireguard::new(name).setns_by_fd(inside.fd());
        self.add(name, device.build()).await
    }

    /// Sets a WireGuard device's address and MTU. `self` must be connected to the tunnel's namespace.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn set_up_wireguard(&self, name: &str, address: Ipv4Addr, mtu: u32) -> Result<(), LinkError> {
        let index = self.index_of(name).await?;
        self.add_address(index, address).await?;
        let up = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
        self.set("set up", name, up).await
    }

    /// Routes all tunnel addresses through the named WireGuard device. `self` must be connected to the
    /// tunnel's namespace.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn route_through_wireguard(&self, name: &str, address: Ipv4Addr) -> Result<(), LinkError> {
        let index = self.index_of(name).await?;
        let subnet = Ipv4Addr::from(TUNNEL_ADDRESSES);
        self.add_route(subnet, TUNNEL_PREFIX_LEN, index, Some(address))
            .await
    }
}
