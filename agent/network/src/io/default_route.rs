//! Gives a task an IPv6 default route through each of its networks that has IPv6 and is not internal.
//!
//! Docker adds a placeholder route when the task's interface is ready, and Skep replaces it with the default
//! route. This happens only once. So if the task deletes its default route, as a VPN's kill switch does, the
//! route does not come back when the agent restarts.

use std::net::Ipv6Addr;

use futures_util::TryStreamExt;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use rtnetlink::{RouteMessageBuilder, new_connection};
use tokio_util::task::AbortOnDropHandle;

use crate::core::driver_records::{ConnectedEndpoint, route_placeholder};
use crate::io::links::{LinkError, netlink_error};
use crate::io::{container_sockets, namespace};

/// The base metric of the default routes. Each endpoint adds its interface index to it. It is above the
/// kernel's default of 1024, so that a default route that the task adds itself wins.
const BASE_METRIC: u32 = 1 << 20;

/// Replaces the placeholder with a default route. Returns `false` if the namespace or the placeholder does
/// not exist.
///
/// # Errors
/// When the kernel refuses a request. The placeholder then stays.
pub async fn replace_placeholder(local: &ConnectedEndpoint) -> Result<bool, LinkError> {
    let path = &local.namespace;
    let address = route_placeholder(local.address);
    if !container_sockets::exists(path) {
        return Ok(false);
    }
    let (connection, handle, _) = namespace::run_at_path(path, new_connection)?.map_err(LinkError::Open)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let routes = handle
        .route()
        .get(RouteMessageBuilder::<Ipv6Addr>::new().build())
        .execute();
    let routes: Vec<RouteMessage> = routes
        .try_collect()
        .await
        .map_err(netlink_error("list", "routes"))?;
    let destination = RouteAttribute::Destination(RouteAddress::Inet6(address));
    let Some(placeholder) = routes
        .into_iter()
        .find(|route| route.attributes.contains(&destination))
    else {
        return Ok(false);
    };
    let next_hop = placeholder
        .attributes
        .iter()
        .filter(|attribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Oif(_)));
    let mut default = RouteMessageBuilder::<Ipv6Addr>::new()
        .priority(BASE_METRIC + local.ifindex)
        .build();
    default.attributes.extend(next_hop.cloned());
    let add = handle.route().add(default).replace();
    add.execute()
        .await
        .map_err(netlink_error("add route to", "::/0"))?;
    let delete = handle.route().del(placeholder);
    delete
        .execute()
        .await
        .map_err(netlink_error("delete route to", &address))?;
    Ok(true)
}
