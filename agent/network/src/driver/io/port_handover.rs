//! Keeps a container's published ports working while Docker moves them to another driver's network.
//!
//! When such a network is connected, Docker moves the default route to it, revokes the overlay's ports, and
//! only then publishes them again. Skep releases the sockets at once, but keeps forwarding for a while. It also
//! routes the packets of the overlay's address through the overlay, so that open connections survive.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::RouteHeader;
use rtnetlink::{Handle, RouteMessageBuilder, RuleMessageBuilder, new_connection};
use skep_host::error_format::chain;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::driver::core::records::DriverRecords;
use crate::driver::io::state::Driver;
use crate::io::namespace;
use crate::links::io::dump;
use crate::links::io::netlink::{LinkError, drive, errno, netlink_error};
use crate::links::io::parse::read_hops;

/// How long revoked ports are still forwarded. Docker does not say when the other driver has published them.
const HANDOVER_TIME: Duration = Duration::from_secs(10);
/// An endpoint's routing table in its container is this number plus the endpoint's interface index.
const BASE_TABLE: u32 = 1 << 20;
/// The priority of the first of two routing rules. They come just before the main table's rule.
const RULE_PRIORITY: u32 = 32_764;

impl Driver {
    /// Releases an endpoint's ports. Docker requests that when it disconnects the endpoint, and when the
    /// container's default route has moved.
    pub(super) async fn revoke_ports(&self, endpoint_id: &str) {
        let state = &mut *self.shared.state.lock().await;
        let Some(endpoint) = state.records.endpoints.get_mut(endpoint_id) else {
            return;
        };
        let ports = std::mem::take(&mut endpoint.ports);
        let Some(joined) = endpoint.joined.as_ref().filter(|_| !ports.is_empty()) else {
            return;
        };
        state
            .previous_ports
            .insert(joined.sandbox_key.clone(), ports.clone());
        state.save_after_removal();
        match keep_reply_route(&state.records, endpoint_id).await {
            Ok(true) => {
                state.records.set_revoked_ports(endpoint_id, ports);
                tokio::spawn(self.clone().end_handover(endpoint_id.to_string()));
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(error = %chain(&error), "cannot keep the connections to a container's ports");
            }
        }
        self.publish(state);
    }

    async fn end_handover(self, endpoint_id: String) {
        sleep(HANDOVER_TIME).await;
        let mut state = self.shared.state.lock().await;
        state.records.set_revoked_ports(&endpoint_id, Vec::new());
        self.publish(&state);
    }
}

/// If the container's default route leads through another driver's network, gives the endpoint's address a
/// default route of its own and returns true.
async fn keep_reply_route(records: &DriverRecords, endpoint_id: &str) -> Result<bool, LinkError> {
    let local = records.connected_endpoints().remove(endpoint_id);
    let Some(local) = local.filter(|local| namespace::is_mounted(&local.namespace)) else {
        return Ok(false);
    };
    let overlays = || records.local_networks.values();
    let Some(own) = overlays().find(|network| network.network_id == local.network_id) else {
        return Ok(false);
    };
    let (handle, _connection) = connect(&local.namespace)?;
    let gateways = default_gateways(&handle).await?;
    let is_overlay = |gateway: &Ipv4Addr| overlays().any(|network| network.gateway == *gateway);
    if gateways.iter().all(is_overlay) {
        return Ok(false);
    }
    route_by_source(&handle, local.address, own.gateway, BASE_TABLE + local.ifindex).await?;
    Ok(true)
}

/// Opens rtnetlink in a container's network namespace. The handle works until the second value is dropped.
pub(super) fn connect(path: &Path) -> Result<(Handle, AbortOnDropHandle<()>), LinkError> {
    let (connection, handle, _) = namespace::run_at_path(path, new_connection)?.map_err(LinkError::Open)?;
    Ok((handle, AbortOnDropHandle::new(tokio::spawn(drive(connection)))))
}

async fn default_gateways(handle: &Handle) -> Result<Vec<Ipv4Addr>, LinkError> {
    let routes = dump::routes(handle, AddressFamily::Inet).await?;
    let defaults = routes.iter().filter(|route| {
        route.header.table == RouteHeader::RT_TABLE_MAIN && route.header.destination_prefix_length == 0
    });
    Ok(defaults
        .flat_map(read_hops)
        .filter_map(|(_, gateway)| gateway)
        .collect())
}

/// Makes packets from `source` use `gateway` in place of the main table's default route. The kernel removes
/// the route together with the interface. The rules then have no effect.
async fn route_by_source(
    handle: &Handle,
    source: Ipv4Addr,
    gateway: Ipv4Addr,
    table: u32,
) -> Result<(), LinkError> {
    let route = RouteMessageBuilder::<Ipv4Addr>::new_static()
        .gateway(gateway)
        .table_id(table);
    let added = handle.route().replace(route.build()).execute().await;
    added.map_err(netlink_error("add route through", &gateway))?;
    let rule = |table, priority| {
        RuleMessageBuilder::<Ipv4Addr>::new()
            .source_prefix(source, 32)
            .table_id(table)
            .priority(priority)
    };
    let specific = rule(RouteHeader::RT_TABLE_MAIN.into(), RULE_PRIORITY).suppress_prefix_len(0);
    for rule in [specific, rule(table, RULE_PRIORITY + 1)] {
        match handle.rule().add(rule.build()).execute().await {
            Err(error) if errno(&error) == Some(libc::EEXIST) => {}
            added => added.map_err(netlink_error("add routing rule for", &source))?,
        }
    }
    Ok(())
}
