//! The saved state of Skep's network driver, and the checks of Docker's requests. When a container joins an
//! overlay, this module checks its address ("is not assigned to this node", "is in use by another
//! container"), and chooses its routes, gateway and MAC address. Timeouts, MTU and `docker run -p` are in
//! `io/handlers.rs`.
//!
//! The driver stores each network's options, because Docker sends them only once. Docker does not send them
//! again after Docker or the agent restarts. The driver also stores each endpoint, because the endpoint's
//! veth outlives the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use skep_docker::core::driver_protocol;
use skep_docker::core::driver_protocol::{NETWORK_ID_OPTION, VNI_OPTION};
use skep_docker::engine::gwbridge::GwbridgeSpec;
use skep_model::{Assignments, MTU_OPTION, NO_GATEWAY_OPTION, NetworkAttachment, NetworkId, v4};

use crate::bridges::core::gwbridge::Bridges;
use crate::core::endpoint::{ConnectedEndpoint, format_mac, mac};
use crate::core::ports::PortRecord;
use crate::links::core::interfaces::{NAME_PREFIX, Snapshot};

/// The reason why the driver refuses a request from Docker. The user sees it as the error of `docker run` or
/// of a task.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error(
        "networks of driver skep are created by Skep: use `docker network create --driver overlay` on Skep's socket"
    )]
    NotAnOverlay,
    #[error("network {network} has {what} {value:?}, which is not valid")]
    BadOption {
        network: String,
        what: &'static str,
        value: String,
    },
    #[error("network {0} is unknown to skep: remove it and let Skep recreate it")]
    UnknownNetwork(String),
    #[error("endpoint {0} is unknown to skep")]
    UnknownEndpoint(String),
    #[error(
        "address {address} on network {network} is not assigned to this node: create the container through Skep's socket"
    )]
    NotAssigned { address: String, network: String },
    #[error("address {address} on network {network} is in use by another container of this node")]
    InUse { address: Ipv4Addr, network: String },
}

/// The driver's persistent state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverRecords {
    /// The local Docker networks that represent overlays, by the Engine's network id.
    pub local_networks: BTreeMap<String, LocalNetworkRecord>,
    /// Maps the Engine's network id to the swarm's network id, for swarm networks that another driver has
    /// created on this node.
    pub external_networks: BTreeMap<String, NetworkId>,
    /// The container endpoints, by the Engine's endpoint id.
    pub endpoints: BTreeMap<String, EndpointRecord>,
    /// The most recently assigned container number. All endpoints of a container share its number.
    pub last_container: u32,
    pub bridges: Bridges,
    /// The network `docker_gwbridge` that Skep has replaced, and restores when the node leaves.
    pub replaced_gwbridge: Option<GwbridgeSpec>,
}

/// The settings of the local Docker network that represents an overlay on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNetworkRecord {
    /// The network's id in the swarm.
    pub network_id: NetworkId,
    pub vni: u32,
    /// The network's first IPv4 subnet, in CIDR notation.
    pub subnet: String,
    pub gateway: Ipv4Addr,
    pub internal: bool,
    /// The network's other IPv4 subnets and all its IPv6 subnets, in CIDR notation.
    pub more_subnets: Vec<String>,
    /// The network's MTU option as the user wrote it.
    pub mtu: Option<String>,
    /// The gateway of the first IPv6 subnet.
    pub gateway_v6: Option<Ipv6Addr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRecord {
    /// The Engine's id of the endpoint's network.
    pub engine_network_id: String,
    pub address: Ipv4Addr,
    pub address_v6: Option<Ipv6Addr>,
    /// Whether the container's default route leads through another driver's network.
    pub routes_via_other_network: bool,
    /// The namespace of the running container that got this endpoint, if the container had a default route
    /// already. The container gets another namespace at its next start.
    pub routed_namespace: Option<String>,
    /// The endpoint's connection to its container. Set between Docker's Join and Leave calls.
    pub joined: Option<JoinRecord>,
    /// The ports that the container publishes with `docker run -p`.
    pub ports: Vec<PortRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRecord {
    pub sandbox_key: String,
    /// The container's number, which all its endpoints share.
    pub container: u32,
    /// The name of the veth's host end.
    pub host_name: String,
    /// The interface index of the veth's host end; `None` until the veth exists.
    pub ifindex: Option<u32>,
    /// The prefix length of this endpoint's route to the resolver.
    pub resolver_prefix: Option<u8>,
    /// The index of the endpoint's alias address on `docker_gwbridge`. `None` on an internal network.
    pub alias_index: Option<u32>,
    /// The ports that are still forwarded while another driver takes them over (`io/port_handover.rs`).
    #[serde(skip)]
    pub revoked_ports: Vec<PortRecord>,
}

/// The prefix lengths for a container's routes to the DNS resolver. Each of the container's endpoints has one
/// such route. Docker refuses duplicate routes, so each additional endpoint gets a shorter prefix. The kernel
/// uses the most specific route. When that route's endpoint is removed, the next route takes over. Apart from
/// the resolver, no address within these prefixes is in use.
const RESOLVER_PREFIXES: [u8; 6] = [32, 31, 30, 29, 28, 27];

/// The kernel changes that Docker's Join call requires, and the response to that call.
#[derive(Debug, PartialEq, Eq)]
pub struct JoinPlan {
    /// The network's id in the swarm.
    pub network_id: NetworkId,
    pub host_name: String,
    /// The name of the veth end that Docker moves into the container.
    pub container_name: String,
    /// Whether the response has a route to [`route_placeholder`].
    pub has_route_placeholder: bool,
    pub address: Ipv4Addr,
    pub has_v6: bool,
    /// Whether this is the container's first endpoint on any of our networks.
    pub is_first: bool,
    /// The network's MTU option.
    pub mtu: Option<String>,
    pub response: driver_protocol::JoinResponse,
}

impl DriverRecords {
    /// Records a network that Docker has created.
    ///
    /// # Errors
    /// When the network lacks the options with which Skep ties it to an overlay.
    pub fn create_network(&mut self, request: &driver_protocol::CreateNetwork) -> Result<(), RequestError> {
        let options = request.generic_options();
        let (Some(network_id), Some(vni)) = (options.get(NETWORK_ID_OPTION), options.get(VNI_OPTION)) else {
            return Err(RequestError::NotAnOverlay);
        };
        let bad = |what, value: &str| RequestError::BadOption {
            network: network_id.clone(),
            what,
            value: value.to_string(),
        };
        let mut pools = request.ipv4_data.iter().flatten();
        let first = pools.next();
        let mut pools_v6 = request.ipv6_data.iter().flatten().peekable();
        let gateway_v6: Option<Ipv6Addr> = pools_v6
            .peek()
            .and_then(|data| address_part(&data.gateway).parse().ok());
        let pools = pools.chain(pools_v6);
        let (pool, gateway) = first.map_or(("", ""), |data| (data.pool.as_str(), data.gateway.as_str()));
        let subnet = |pool: &str| match pool.parse::<IpNet>() {
            Ok(subnet) => Ok(subnet.to_string()),
            Err(_) => Err(bad("subnet", pool)),
        };
        let record = LocalNetworkRecord {
            network_id: network_id.clone().into(),
            vni: vni.parse().map_err(|_| bad("VNI", vni))?,
            subnet: subnet(pool)?,
            more_subnets: pools.map(|data| subnet(&data.pool)).collect::<Result<_, _>>()?,
            mtu: options.get(MTU_OPTION).cloned(),
            gateway: address_part(gateway)
                .parse()
                .map_err(|_| bad("gateway", gateway))?,
            internal: request.internal(),
            gateway_v6,
        };
        self.local_networks.insert(request.network_id.clone(), record);
        Ok(())
    }

    /// Forgets a network and its endpoints.
    pub fn delete_network(&mut self, engine_id: &str) {
        self.local_networks.remove(engine_id);
        self.external_networks.remove(engine_id);
        self.endpoints
            .retain(|_, endpoint| endpoint.engine_network_id != engine_id);
    }

    /// Creates an endpoint, if the swarm has assigned the endpoint's address to this node.
    ///
    /// # Errors
    /// When the network is unknown, the address is not assigned to this node, or a connected endpoint already
    /// has the address.
    pub fn create_endpoint(
        &mut self,
        assignments: &Assignments,
        request: &driver_protocol::CreateEndpoint,
    ) -> Result<driver_protocol::CreateEndpointResponse, RequestError> {
        let local_network = self.local_network(&request.network_id)?;
        let requested = request.interface.clone().unwrap_or_default();
        let address = address_part(&requested.address).parse::<Ipv4Addr>().ok();
        let assigned = assigned_addresses(assignments, &local_network.network_id);
        let not_assigned = |address: &str| RequestError::NotAssigned {
            address: address.to_string(),
            network: local_network.network_id.to_string(),
        };
        let Some(address) = address.filter(|address| assigned.contains(&IpAddr::V4(*address))) else {
            return Err(not_assigned(&requested.address));
        };
        let address_v6 = match address_part(&requested.address_ipv6) {
            "" => None,
            text => {
                let address = text.parse().ok();
                let verified = address.filter(|address| assigned.contains(&IpAddr::V6(*address)));
                Some(verified.ok_or_else(|| not_assigned(text))?)
            }
        };
        let options = request.options.as_ref();
        let no_gateway = options.and_then(|options| options.get(NO_GATEWAY_OPTION)?.as_str());
        let routes_via_other_network = no_gateway == Some("true")
            || has_external_gateway(assignments, &local_network.network_id, address);
        let taken = self.endpoints.iter().any(|(id, other)| {
            *id != request.endpoint_id
                && other.engine_network_id == request.network_id
                && other.address == address
                && other.joined.is_some()
        });
        if taken {
            let network = local_network.network_id.to_string();
            return Err(RequestError::InUse { address, network });
        }
        // Removes any stale endpoint with this address. Such an endpoint remains when Docker never sends a
        // Leave for a container.
        self.endpoints
            .retain(|_, other| other.engine_network_id != request.network_id || other.address != address);
        let record = EndpointRecord {
            engine_network_id: request.network_id.clone(),
            address,
            address_v6,
            routes_via_other_network,
            routed_namespace: no_gateway.filter(|value| *value != "true").map(String::from),
            joined: None,
            ports: Vec::new(),
        };
        self.endpoints.insert(request.endpoint_id.clone(), record);
        let mac_address = if requested.mac_address.is_empty() {
            format_mac(mac(address))
        } else {
            String::new()
        };
        Ok(driver_protocol::CreateEndpointResponse {
            interface: driver_protocol::Interface {
                mac_address,
                ..Default::default()
            },
        })
    }

    /// Forgets an endpoint. Returns the name of its veth, which may still exist.
    pub fn delete_endpoint(&mut self, endpoint_id: &str) -> Option<String> {
        let record = self.endpoints.remove(endpoint_id)?;
        record.joined.map(|joined| joined.host_name)
    }

    /// Chooses the interface names, container number and routes for a Join. The caller creates the veth, then
    /// calls [`Self::set_ifindex`].
    ///
    /// # Errors
    /// When the network or the endpoint is unknown.
    pub fn join(
        &mut self,
        request: &driver_protocol::Join,
        resolver: Ipv4Addr,
    ) -> Result<JoinPlan, RequestError> {
        let network = self.local_network(&request.network_id)?.clone();
        let endpoint_id = &request.endpoint_id;
        if !self.endpoints.contains_key(endpoint_id) {
            return Err(RequestError::UnknownEndpoint(endpoint_id.clone()));
        }
        let siblings: Vec<&JoinRecord> = self
            .endpoints
            .iter()
            .filter(|(id, _)| *id != endpoint_id)
            .filter_map(|(_, endpoint)| endpoint.joined.as_ref())
            .filter(|joined| joined.sandbox_key == request.sandbox_key)
            .collect();
        let taken = |prefix: &u8| {
            siblings
                .iter()
                .any(|joined| joined.resolver_prefix == Some(*prefix))
        };
        let resolver_prefix = RESOLVER_PREFIXES.into_iter().find(|prefix| !taken(prefix));
        let is_first = siblings.is_empty();
        let container = siblings.first().map(|joined| joined.container);
        let container = container.unwrap_or_else(|| self.next_container());
        let alias_index = self.free_alias_index().filter(|_| !network.internal);
        let short: String = endpoint_id.chars().take(10).collect();
        let host_name = format!("{NAME_PREFIX}{short}");
        let Some(record) = self.endpoints.get_mut(endpoint_id) else {
            return Err(RequestError::UnknownEndpoint(endpoint_id.clone()));
        };
        record.joined = Some(JoinRecord {
            sandbox_key: request.sandbox_key.clone(),
            container,
            host_name: host_name.clone(),
            ifindex: None,
            resolver_prefix,
            alias_index,
            revoked_ports: Vec::new(),
        });
        let container_name = container_end(&host_name);
        let to_resolver = resolver_prefix.and_then(|prefix| Ipv4Net::new(resolver, prefix).ok());
        Ok(JoinPlan {
            network_id: network.network_id.clone(),
            response: join_response(&container_name, &network, record, to_resolver),
            address: record.address,
            has_v6: record.address_v6.is_some(),
            is_first,
            has_route_placeholder: default_gateway_v6(&network, record).is_some(),
            mtu: network.mtu,
            host_name,
            container_name,
        })
    }

    /// Records the interface index of the veth that was created for a Join.
    pub fn set_ifindex(&mut self, endpoint_id: &str, ifindex: u32) {
        let record = self.endpoints.get_mut(endpoint_id);
        if let Some(joined) = record.and_then(|endpoint| endpoint.joined.as_mut()) {
            joined.ifindex = Some(ifindex);
        }
    }

    pub fn set_revoked_ports(&mut self, endpoint_id: &str, ports: Vec<PortRecord>) {
        let record = self.endpoints.get_mut(endpoint_id);
        if let Some(joined) = record.and_then(|endpoint| endpoint.joined.as_mut()) {
            joined.revoked_ports = ports;
        }
    }

    /// Marks an endpoint as disconnected. Returns its Join record, which names the veth that the caller must
    /// remove.
    pub fn leave(&mut self, endpoint_id: &str) -> Option<JoinRecord> {
        let record = self.endpoints.get_mut(endpoint_id)?;
        record.ports.clear();
        record.joined.take()
    }

    /// Whether the container with this namespace is on any of our networks.
    pub fn is_joined(&self, sandbox_key: &str) -> bool {
        self.joins().any(|joined| joined.sandbox_key == sandbox_key)
    }

    /// Returns the host ends of the veths whose container Docker has removed without a Leave call.
    ///
    /// - Docker gives the call up while the agent is away, and moves the container's end back to the host. That end is
    ///   also there during a Join, but has not been up yet, unless a DHCP client has brought it up.
    /// - At its start, Docker only unmounts the namespaces of the containers that have outlasted a crash. Their DNS
    ///   sockets keep them alive. Older Engines mount a namespace only after the Join, but always before they move the
    ///   veth's end into it.
    pub fn abandoned_veths(&self, snapshot: &Snapshot, is_unmounted: impl Fn(&str) -> bool) -> Vec<String> {
        let is_abandoned = |joined: &&JoinRecord| {
            let is_unused = match [&joined.host_name, &container_end(&joined.host_name)]
                .map(|name| snapshot.by_name(name))
            {
                [None, _] => false,
                [Some(host_end), Some(other)] => host_end.had_carrier && !other.up,
                [Some(_), None] => true,
            };
            is_unused && is_unmounted(&joined.sandbox_key)
        };
        let abandoned = self.joins().filter(is_abandoned);
        abandoned.map(|joined| joined.host_name.clone()).collect()
    }

    /// Disconnects endpoints whose veth is gone, as after a reboot or a missing Leave call. Returns whether
    /// anything changed.
    pub fn prune(&mut self, exists: impl Fn(&str, u32) -> bool) -> bool {
        let mut changed = false;
        for endpoint in self.endpoints.values_mut() {
            // An endpoint without an interface index is kept, because its Join is still in progress.
            if let Some(joined) = &endpoint.joined
                && let Some(ifindex) = joined.ifindex
                && !exists(&joined.host_name, ifindex)
            {
                endpoint.joined = None;
                endpoint.ports.clear();
                changed = true;
            }
        }
        changed
    }

    /// Returns the connected endpoints, by the Engine's endpoint id.
    pub fn connected_endpoints(&self) -> BTreeMap<String, ConnectedEndpoint> {
        let connected = self.endpoints.iter().filter_map(|(id, endpoint)| {
            let joined = endpoint.joined.as_ref()?;
            let network = self.local_networks.get(&endpoint.engine_network_id)?;
            let is_free = |port: &&PortRecord| self.host_ports().all(|(_, used)| used.port() != port.port());
            let revoked = joined.revoked_ports.iter().filter(is_free);
            let local = ConnectedEndpoint {
                network_id: network.network_id.clone(),
                vni: network.vni,
                address: endpoint.address,
                address_v6: endpoint.address_v6,
                ifindex: joined.ifindex?,
                container: joined.container,
                namespace: PathBuf::from(&joined.sandbox_key),
                internal: network.internal,
                alias_index: joined.alias_index,
                ports: endpoint.ports.iter().chain(revoked).copied().collect(),
            };
            Some((id.clone(), local))
        });
        connected.collect()
    }

    /// Lists the host ports of all endpoints, each with its endpoint's address.
    pub fn host_ports(&self) -> impl Iterator<Item = (Ipv4Addr, PortRecord)> {
        let endpoints = self.endpoints.values();
        endpoints.flat_map(|endpoint| endpoint.ports.iter().map(|port| (endpoint.address, *port)))
    }

    /// Maps the Engine's id of each local network to the swarm's id of that network.
    pub fn local_network_ids(&self) -> BTreeMap<String, NetworkId> {
        let networks = self.local_networks.iter();
        let networks = networks.map(|(id, network)| (id.clone(), network.network_id.clone()));
        networks.chain(self.external_networks.clone()).collect()
    }

    fn local_network(&self, engine_id: &str) -> Result<&LocalNetworkRecord, RequestError> {
        self.local_networks
            .get(engine_id)
            .ok_or_else(|| RequestError::UnknownNetwork(engine_id.to_string()))
    }

    fn joins(&self) -> impl Iterator<Item = &JoinRecord> {
        self.endpoints
            .values()
            .filter_map(|endpoint| endpoint.joined.as_ref())
    }

    fn free_alias_index(&self) -> Option<u32> {
        let used: BTreeSet<u32> = self.joins().filter_map(|joined| joined.alias_index).collect();
        (0..u32::MAX).find(|index| !used.contains(index))
    }

    /// Returns an unused container number, never 0.
    fn next_container(&mut self) -> u32 {
        let used: BTreeSet<u32> = self.joins().map(|joined| joined.container).collect();
        let mut number = self.last_container;
        loop {
            number = number.wrapping_add(1).max(1);
            if !used.contains(&number) {
                self.last_container = number;
                return number;
            }
        }
    }
}

/// Returns `10.0.0.1` for `10.0.0.1/24`.
fn address_part(cidr: &str) -> &str {
    cidr.split_once('/').map_or(cidr, |(address, _)| address)
}

/// Returns the destination of a placeholder route, which `io/ipv6_default_route.rs` replaces with
/// `::/0`. The placeholder is needed because Engine 28 fails to start a container whose driver requests
/// `::/0` itself. The address is in the discard prefix (RFC 6666).
pub fn route_placeholder(endpoint: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::new(0x100, 0, 0, 0, 0x736b, 0x6570, 0, 0) | endpoint.to_ipv6_compatible()
}

fn default_gateway_v6(network: &LocalNetworkRecord, endpoint: &EndpointRecord) -> Option<Ipv6Addr> {
    network
        .gateway_v6
        .filter(|_| endpoint.address_v6.is_some() && !network.internal)
}

/// The name that a veth's other end has until Docker moves it into the container.
fn container_end(host_name: &str) -> String {
    host_name.replacen(NAME_PREFIX, &format!("{NAME_PREFIX}c"), 1)
}

/// Builds the response to Docker's Join call. All subnets of a network are on-link and share the first
/// subnet's gateway. For IPv6, the response has a static route ([`route_placeholder`]) instead of a gateway.
/// Given a gateway, Docker would take the IPv4 and IPv6 default routes from the same network, although IPv6
/// clients may come in through another network.
fn join_response(
    container_name: &str,
    network: &LocalNetworkRecord,
    endpoint: &EndpointRecord,
    resolver: Option<Ipv4Net>,
) -> driver_protocol::JoinResponse {
    let address = endpoint.address;
    let is_other_subnet = |subnet: &&String| match subnet.parse::<IpNet>() {
        Ok(IpNet::V4(subnet)) => !subnet.contains(&address),
        Ok(IpNet::V6(subnet)) => endpoint
            .address_v6
            .is_some_and(|address| !subnet.contains(&address)),
        Err(_) => false,
    };
    let subnets = [&network.subnet].into_iter().chain(&network.more_subnets);
    let neighbours = subnets.filter(is_other_subnet).cloned();
    let resolver = resolver.map(|resolver| resolver.trunc().to_string());
    let routes = neighbours
        .chain(resolver)
        .map(|destination| driver_protocol::StaticRoute {
            destination,
            route_type: driver_protocol::ROUTE_CONNECTED,
            next_hop: String::new(),
        });
    let default_v6 = default_gateway_v6(network, endpoint);
    let default_v6 = default_v6.map(|gateway| driver_protocol::StaticRoute {
        destination: format!("{}/128", route_placeholder(endpoint.address)),
        route_type: driver_protocol::ROUTE_NEXT_HOP,
        next_hop: gateway.to_string(),
    });
    let namespace = endpoint.joined.as_ref().map(|joined| &joined.sandbox_key);
    let has_no_gateway = network.internal
        || endpoint.routes_via_other_network
        || endpoint.routed_namespace.as_ref() == namespace;
    driver_protocol::JoinResponse {
        interface_name: driver_protocol::InterfaceName {
            src_name: container_name.to_string(),
            dst_prefix: "eth".to_string(),
        },
        gateway: if has_no_gateway {
            String::new()
        } else {
            network.gateway.to_string()
        },
        static_routes: routes.chain(default_v6).collect(),
        // Docker's gateway service gives a container a default route through `docker_gwbridge` if the
        // container loses the network that provided its default route. Disable this fallback only on internal
        // networks.
        disable_gateway_service: network.internal,
    }
}

/// Whether the task with this address is also on a network in which the local Engine assigns the addresses.
/// If so, the task's default route uses that network's gateway, as in Swarm.
fn has_external_gateway(assignments: &Assignments, network_id: &NetworkId, address: Ipv4Addr) -> bool {
    let is_this_endpoint = |attachment: &NetworkAttachment| {
        attachment.network_id == network_id && v4(&attachment.addresses) == Some(address)
    };
    let has_gateway = |attachment: &NetworkAttachment| {
        let network = assignments.networks.get(&attachment.network_id);
        attachment.addresses.is_empty() && !network.is_some_and(|network| network.internal)
    };
    let mut tasks = assignments.tasks.values();
    tasks.any(|task| task.networks.iter().any(is_this_endpoint) && task.networks.iter().any(has_gateway))
}

/// The addresses that the swarm has assigned in this network to this node's tasks and attached containers.
fn assigned_addresses(assignments: &Assignments, network_id: &NetworkId) -> BTreeSet<IpAddr> {
    let from_tasks = assignments.tasks.values().flat_map(|task| &task.networks);
    let from_containers = assignments
        .attachments
        .values()
        .map(|attachment| &attachment.network);
    let attachments = from_tasks.chain(from_containers);
    let ours = attachments.filter(|attachment| attachment.network_id == network_id);
    let addresses = ours
        .flat_map(|attachment| &attachment.addresses)
        .map(|address| address.ip());
    addresses.collect()
}

#[cfg(test)]
mod tests;
