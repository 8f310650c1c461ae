//! Adds and removes floating IPs and routes through rtnetlink. An address expires after
//! [`ADDRESS_LIFETIME_S`] unless it is renewed. `floating_ip/core/address_plan.rs` decides which changes to
//! make.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage, AddressProtocol,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, RouteMessageBuilder};
use skep_ebpf_loader::ADDRESS_LIFETIME_S;

use crate::core::constants::ROUTE_PROTOCOL;
use crate::floating_ip::core::address_plan::{Change, Installed};
use crate::links::io::dump::{dump, routes};
use crate::links::io::netlink::{LinkError, connect, netlink_error};
use crate::links::io::parse::{is_floating_ip, read_subnet};

/// A high metric, so that any other route to the subnet takes precedence.
const ROUTE_METRIC: u32 = 4096;

/// An rtnetlink connection that manages the floating IPs on this node's interfaces.
#[derive(Debug, Clone)]
pub struct Interfaces(Handle);

impl Interfaces {
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The netlink socket cannot be opened.
    pub fn open() -> Result<Self, LinkError> {
        connect().map(Self)
    }

    /// Lists Skep's floating IPs and their routes.
    ///
    /// # Errors
    /// The addresses or routes cannot be listed.
    pub async fn installed(&self) -> Result<Installed, LinkError> {
        let addresses = dump(|| self.0.address().dump().execute()).await;
        let addresses = addresses.map_err(netlink_error("list", "addresses"))?;
        let mut all_routes = routes(&self.0, AddressFamily::Inet).await?;
        all_routes.extend(routes(&self.0, AddressFamily::Inet6).await?);
        let ours = addresses.iter().filter(|message| is_floating_ip(message));
        Ok(Installed {
            addresses: ours
                .filter_map(|message| Some((message.header.index, read_subnet(message)?.addr())))
                .collect(),
            routes: all_routes.iter().filter_map(read_route).collect(),
        })
    }

    /// Applies one change. Idempotent.
    ///
    /// # Errors
    /// The kernel refuses the change.
    pub async fn apply(&self, change: Change) -> Result<(), LinkError> {
        let (operation, object, ifindex) = match change {
            Change::AddRoute(ifindex, subnet) => ("add route to", subnet.to_string(), ifindex),
            Change::AddAddress(ifindex, address) => ("add address", address.to_string(), ifindex),
            Change::RemoveAddress(ifindex, address) => ("remove address", address.to_string(), ifindex),
            Change::RemoveRoute(ifindex, subnet) => ("remove route to", subnet.to_string(), ifindex),
        };
        let object = format!("{object} on interface {ifindex}");
        // If the interface is gone, so are its addresses and routes.
        ignore_errno(self.execute(change).await, libc::ENODEV).map_err(netlink_error(operation, &object))
    }

    async fn execute(&self, change: Change) -> Result<(), rtnetlink::Error> {
        match change {
            Change::AddRoute(ifindex, subnet) => {
                self.0.route().replace(route(ifindex, subnet)).execute().await
            }
            Change::AddAddress(ifindex, address) => {
                self.0
                    .address()
                    .replace(address_message(ifindex, address))
                    .execute()
                    .await
            }
            Change::RemoveAddress(ifindex, address) => {
                let request = self.0.address().del(address_message(ifindex, address));
                ignore_errno(request.execute().await, libc::EADDRNOTAVAIL)
            }
            Change::RemoveRoute(ifindex, subnet) => {
                let request = self.0.route().del(route(ifindex, subnet));
                ignore_errno(request.execute().await, libc::ESRCH)
            }
        }
    }
}

/// Uses a host prefix instead of the subnet's, so that the address is never the subnet's primary address.
/// Removing a primary address would also remove the node's own addresses (net/ipv4/devinet.c,
/// __inet_del_ifa).
fn address_message(ifindex: u32, address: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    };
    message.header.prefix_len = IpNet::from(address).prefix_len();
    message.header.index = ifindex;
    let mut lifetime = AddressCacheInfo::default();
    lifetime.ifa_valid = ADDRESS_LIFETIME_S;
    // The address is deprecated from the start, so that the node's own connections do not use it as their
    // source.
    lifetime.ifa_preferred = 0;
    // Duplicate address detection would delay a takeover, and fail while the previous active node still has
    // the address.
    let mut flags = AddressFlags::NoPrefixRoute;
    flags.set(AddressFlags::NoDad, address.is_ipv6());
    message.attributes = vec![
        AddressAttribute::Local(address),
        AddressAttribute::Address(address),
        AddressAttribute::Flags(flags),
        AddressAttribute::CacheInfo(lifetime),
        AddressAttribute::Protocol(AddressProtocol::Other(ROUTE_PROTOCOL)),
    ];
    message
}

fn route(ifindex: u32, subnet: IpNet) -> RouteMessage {
    let mut route = match subnet {
        IpNet::V4(subnet) => RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(subnet.network(), subnet.prefix_len())
            .scope(RouteScope::Link)
            .build(),
        IpNet::V6(subnet) => RouteMessageBuilder::<Ipv6Addr>::new_static()
            .destination_prefix(subnet.network(), subnet.prefix_len())
            .build(),
    };
    route.header.protocol = RouteProtocol::Other(ROUTE_PROTOCOL);
    route.attributes.extend([
        RouteAttribute::Oif(ifindex),
        RouteAttribute::Priority(ROUTE_METRIC),
    ]);
    route
}

/// Parses a floating IP's route. The metric distinguishes it from Skep's routes to containers.
fn read_route(message: &RouteMessage) -> Option<(u32, IpNet)> {
    let length = message.header.destination_prefix_length;
    let is_ours = message.header.protocol == RouteProtocol::Other(ROUTE_PROTOCOL)
        && message.header.kind == RouteType::Unicast
        && message
            .attributes
            .contains(&RouteAttribute::Priority(ROUTE_METRIC));
    let mut ifindex = None;
    let mut subnet = None;
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Oif(index) => ifindex = Some(*index),
            RouteAttribute::Destination(RouteAddress::Inet(address)) => subnet = Some(IpAddr::V4(*address)),
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => subnet = Some(IpAddr::V6(*address)),
            _ => {}
        }
    }
    is_ours.then_some((ifindex?, IpNet::new(subnet?, length).ok()?))
}

fn ignore_errno(result: Result<(), rtnetlink::Error>, code: i32) -> Result<(), rtnetlink::Error> {
    match result {
        Err(rtnetlink::Error::NetlinkError(message)) if message.code == -code => Ok(()),
        result => result,
    }
}
