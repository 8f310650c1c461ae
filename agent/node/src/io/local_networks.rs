//! Reads this node's non-swarm networks from the kernel's routes, and watches for changes.
//! `core/local_networks.rs` selects the networks to report to the managers, so that overlay networks avoid
//! those subnets.

use std::time::Duration;

use ipnet::Ipv4Net;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use skep_host::error_format::chain;
use skep_network::core::constants::ROUTE_PROTOCOL;
use skep_network::links::io::dump;
use skep_network::links::io::netlink::{LinkError, Links, connect};
use tokio::time::sleep;

use crate::core::local_networks::local_networks;
use crate::state::SelfReporter;

/// The pause between two reads of the routes. Changes come in bursts, and most of them concern containers.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);

/// Returns the networks in CIDR notation, without the default route and Skep's own routes.
///
/// # Errors
/// The routes cannot be listed.
pub async fn read() -> Result<Vec<String>, LinkError> {
    let routes = dump::routes(&connect()?, AddressFamily::Inet).await?;
    let networks: Vec<Ipv4Net> = routes.iter().filter_map(destination).collect();
    Ok(local_networks(&networks))
}

fn destination(route: &RouteMessage) -> Option<Ipv4Net> {
    let is_other = route.header.kind == RouteType::Unicast
        && route.header.protocol != RouteProtocol::Other(ROUTE_PROTOCOL);
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(*address),
        _ => None,
    });
    Ipv4Net::new(
        address.filter(|_| is_other)?,
        route.header.destination_prefix_length,
    )
    .ok()
}

/// Keeps the networks in the node's self-report up to date. Runs until it is dropped.
pub async fn run(reporter: SelfReporter) {
    let mut changes = match Links::watch() {
        Ok(changes) => changes,
        Err(error) => {
            tracing::warn!(error = %chain(&error), "cannot watch this node's networks for changes");
            return;
        }
    };
    loop {
        match read().await {
            Ok(networks) => {
                reporter.update(|self_report| self_report.local_networks = networks);
            }
            Err(error) => tracing::warn!(error = %chain(&error), "read the networks of this node"),
        }
        sleep(DEBOUNCE_DELAY).await;
        if changes.changed().await.is_err() {
            return;
        }
    }
}
