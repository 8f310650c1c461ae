//! Map entries for traffic that is not between two endpoints. This is traffic between a container and its
//! host, and traffic through a container that acts as a router.

/// The value of `HOST_ALIASES`: an endpoint's address, and its alias in the subnet of `docker_gwbridge`. The
/// entry is stored under both addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct HostAliasValue {
    pub address_be: u32,
    pub alias_be: u32,
    /// The gateway of the endpoint's network.
    pub gateway_be: u32,
    /// The host end of the endpoint's veth.
    pub ifindex: u32,
    pub bridge_address_be: u32,
    pub bridge_ifindex: u32,
    pub bridge_mac: [u8; 6],
    /// 1 if the endpoint has egress rules.
    pub has_egress_rules: u16,
}

/// The max number of networks that one endpoint routes for.
pub const MAX_ROUTED_NETWORKS: usize = 16;

/// The value of `ROUTERS`: the IPv4 networks for which an endpoint acts as a router (`skep.network.sources`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct RouterValue {
    /// Pairs of network address and mask. An unused pair has the mask 0.
    pub networks_be: [[u32; 2]; MAX_ROUTED_NETWORKS],
}

impl RouterValue {
    #[inline(always)]
    pub fn contains(&self, address_be: u32) -> bool {
        let mut networks = self.networks_be.iter();
        networks.any(|&[network_be, mask_be]| mask_be != 0 && address_be & mask_be == network_be)
    }
}

const _: () = assert!(size_of::<HostAliasValue>() == 32);

// SAFETY: both types are repr(C), Copy, made of integers, and have no padding.
#[cfg(feature = "user")]
unsafe impl aya::Pod for HostAliasValue {}
#[cfg(feature = "user")]
unsafe impl aya::Pod for RouterValue {}
