//! Adds and removes floating IPs and routes through rtnetlink. Sets the metric of the routes, and how long an
//! address stays after the agent dies. `floating_ip/core/address_plan.rs` decides which changes to make.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressMessage, AddressProtocol, CacheInfo,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, RouteMessageBuilder, new_connection};

use crate::core::constants::ROUTE_PROTOCOL;
use crate::floating_ip::core::address_plan::{Change, Installed};
use crate::io::links::parse::{is_floating_ip, read_subnet};
use crate::io::links::{self, LinkError};

/// An address expires after this many seconds unless it is renewed.
const ADDRESS_LIFETIME_S: u32 = 10;
/// A high metric, so that any other route to the subnet takes precedence.
const ROUTE_METRIC: u32 = 4096;

/// An rtnetlink connection.
#[derive(Debug, Clone)]
pub struct Interfaces(Handle);

impl Interfaces {
    /// Call it within a tokio runtime.
    ///
    /// # Errors
    /// The netlink socket cannot be opened.
    pub fn open() -> Result<Self, LinkError> {
        let (connection, handle, _) = new_connection().map_err(LinkError::Open)?;
        tokio::spawn(connection);
        Ok(Self(handle))
    }

    /// Lists Skep's floating IPs and their routes.
    ///
    /// # Errors
    /// The addresses or routes cannot be listed.
    pub async fn installed(&self) -> Result<Installed, LinkError> {
        let addresses = self.0.address().get().execute().try_collect::<Vec<_>>();
        let addresses = addresses
            .await
            .map_err(links::netlink_error("list", "addresses"))?;
        let mut routes = Vec::new();
        for all in [
            RouteMessageBuilder::<Ipv4Addr>::new().build(),
            RouteMessageBuilder::<Ipv6Addr>::new().build(),
        ] {
            let found = self.0.route().get(all).execute().try_collect::<Vec<_>>();
            routes.extend(found.await.map_err(links::netlink_error("list", "routes"))?);
        }
        let ours = addresses.iter().filter(|message| is_floating_ip(message));
        Ok(Installed {
            addresses: ours
                .filter_map(|message| Some((message.header.index, read_subnet(message)?.addr())))
                .collect(),
            routes: routes.iter().filter_map(read_route).collect(),
        })
    }

    /// Applies one change. Idempotent.
    ///
    /// # Errors
    /// The kernel refuses the change.
    pub async fn apply(&self, change: Change) -> Result<(), LinkError> {
        let (operation, object, interface, result) = match change {
            Change::AddRoute(ifindex, subnet) => (
                "add route to",
                subnet.to_string(),
                ifindex,
                self.add_route(ifindex, subnet).await,
            ),
            Change::AddAddress(ifindex, address) => (
                "add address",
                address.to_string(),
                ifindex,
                self.add_address(ifindex, address).await,
            ),
            Change::RemoveAddress(ifindex, address) => {
                let message = address_message(ifindex, address);
                let result = self.0.address().del(message).execute().await;
                (
                    "remove address",
                    address.to_string(),
                    ifindex,
                    ignore_errno(result, libc::EADDRNOTAVAIL),
                )
            }
            Change::RemoveRoute(ifindex, subnet) => {
                let result = self.0.route().del(route(ifindex, subnet)).execute().await;
                (
                    "remove route to",
                    subnet.to_string(),
                    ifindex,
                    ignore_errno(result, libc::ESRCH),
                )
            }
        };
        // If the interface is gone, so are its addresses and routes.
        let object = format!("{object} on interface {interface}");
        ignore_errno(result, libc::ENODEV).map_err(links::netlink_error(operation, &object))
    }

    async fn add_address(&self, ifindex: u32, address: IpAddr) -> Result<(), rtnetlink::Error> {
        let mut request = self
            .0
            .address()
            .add(ifindex, address, host_prefix_len(address))
            .replace();
        *request.message_mut() = address_message(ifindex, address);
        request.execute().await
    }

    async fn add_route(&self, ifindex: u32, subnet: IpNet) -> Result<(), rtnetlink::Error> {
        self.0
            .route()
            .add(route(ifindex, subnet))
            .replace()
            .execute()
            .await
    }
}

/// Uses a host prefix instead of the subnet's, so that the address is never the subnet's primary address.
/// Removing a primary address would also remove the node's own addresses (net/ipv4/devinet.c,
/// __inet_del_ifa).
fn address_message(ifindex: u32, address: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = match address {
        IpAddr::V4(_) => netlink_packet_route::AddressFamily::Inet,
        IpAddr::V6(_) => netlink_packet_route::AddressFamily::Inet6,
    };
    message.header.prefix_len = host_prefix_len(address);
    message.header.index = ifindex;
    let mut lifetime = CacheInfo::default();
    lifetime.ifa_valid = ADDRESS_LIFETIME_S;
    // The address is deprecated from the start, so that the node's own connections do not use it as their
    // source.
    lifetime.ifa_preferred = 0;
    // Duplicate address detection would delay a takeover, and fail while the previous active node still has
    // the address.
    let mut flags = AddressFlags::Noprefixroute;
    flags.set(AddressFlags::Nodad, address.is_ipv6());
    message.attributes = vec![
        AddressAttribute::Local(address),
        AddressAttribute::Address(address),
        AddressAttribute::Flags(flags),
        AddressAttribute::CacheInfo(lifetime),
        AddressAttribute::Protocol(AddressProtocol::Other(ROUTE_PROTOCOL)),
    ];
    message
}

const fn host_prefix_len(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}

fn route(ifindex: u32, subnet: IpNet) -> RouteMessage {
    let mut route = match subnet {
        IpNet::V4(subnet) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(subnet.network(), subnet.prefix_len())
            .scope(RouteScope::Link)
            .build(),
        IpNet::V6(subnet) => RouteMessageBuilder::<Ipv6Addr>::new()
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
        Err(rtnetlink::Error::NetlinkError(message)) if message.raw_code() == -code => Ok(()),
        result => result,
    }
}
