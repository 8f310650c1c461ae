//! Gives a task an IPv6 default route through each of its networks that has IPv6 and is not internal.
//!
//! Docker adds a placeholder route when the task's interface is ready, and Skep replaces it with the default
//! route. This happens only once. So if the task deletes its default route, as a VPN's kill switch does, the
//! route does not come back when the agent restarts.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::Duration;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAddress, RouteAttribute};
use rtnetlink::RouteMessageBuilder;
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::core::endpoint::ConnectedEndpoint;
use crate::driver::core::records::route_placeholder;
use crate::driver::io::port_handover::connect;
use crate::io::namespace;
use crate::links::io::dump;
use crate::links::io::netlink::{LinkError, netlink_error};

type EndpointsReceiver = watch::Receiver<Arc<BTreeMap<String, ConnectedEndpoint>>>;

/// The base metric of the default routes. A route's metric is this base plus the endpoint's interface index.
/// The base is above the kernel's default of 1024, so that a default route that the task adds itself takes
/// precedence.
const BASE_METRIC: u32 = 1 << 20;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Gives a new endpoint its IPv6 default route. Polls until the placeholder exists, because Docker adds the
/// endpoint's routes only after the network driver has responded. Gives up if the endpoint is disconnected.
pub async fn add(locals: EndpointsReceiver, endpoint_id: String) {
    let start = Instant::now();
    loop {
        sleep((start.elapsed() / 20).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        let Some(local) = locals.borrow().get(&endpoint_id).cloned() else {
            return;
        };
        if try_add(&local).await {
            return;
        }
    }
}

/// Adds the routes of tasks that were starting when the previous agent stopped.
pub async fn resume(locals: EndpointsReceiver) {
    let locals = locals.borrow().clone();
    for local in locals.values().filter(|local| local.address_v6.is_some()) {
        try_add(local).await;
    }
}

/// Returns whether the route was added.
async fn try_add(local: &ConnectedEndpoint) -> bool {
    replace_placeholder(local).await.unwrap_or_else(|error| {
        tracing::warn!(error = %chain(&error), address = %local.address, "cannot add a task's IPv6 default route");
        false
    })
}

/// Replaces the placeholder with a default route. Returns `false` if the namespace or the placeholder does
/// not exist.
///
/// # Errors
/// When the kernel refuses a request. The placeholder then stays.
async fn replace_placeholder(local: &ConnectedEndpoint) -> Result<bool, LinkError> {
    let path = &local.namespace;
    let address = route_placeholder(local.address);
    if !namespace::is_mounted(path) {
        return Ok(false);
    }
    let (handle, _connection) = connect(path)?;
    let routes = dump::routes(&handle, AddressFamily::Inet6).await?;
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
    let mut default = RouteMessageBuilder::<Ipv6Addr>::new_static()
        .priority(BASE_METRIC + local.ifindex)
        .build();
    default.attributes.extend(next_hop.cloned());
    let added = handle.route().replace(default).execute().await;
    added.map_err(netlink_error("add route to", "::/0"))?;
    let deleted = handle.route().del(placeholder).execute().await;
    deleted.map_err(netlink_error("delete route to", &address))?;
    Ok(true)
}
