//! Creates and configures the kernel's WireGuard devices, when `tunnel.rs` needs them.
//!
//! The socket of the encrypted networks' VXLAN device is in a network namespace that has only the WireGuard
//! devices, so packets have no other way in or out.

use std::net::Ipv4Addr;

use rtnetlink::{LinkUnspec, LinkWireguard};
use skep_ebpf_loader::TUNNEL_ADDRESSES;

use crate::io::namespace::Namespace;
use crate::links::io::netlink::{LinkError, Links};

/// The prefix length of the subnet that holds all tunnel addresses.
const TUNNEL_PREFIX_LEN: u8 = 4;

impl Links {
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
        let up = LinkUnspec::new_with_ifindex(index).mtu(mtu).up().build();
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
