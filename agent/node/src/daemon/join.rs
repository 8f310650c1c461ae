//! Implements `docker swarm init` and `join`. Sets how long `join` waits before it continues in the
//! background. Chooses the node's addresses if the options omit them. `agent/host/src/core/address.rs`
//! validates the addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use skep_api::{ApiError, InitRequest, JoinRequest};
use skep_common::blocking::in_place;
use skep_host::core::address::{self, AddressError, DEFAULT_PORT, Interface, advertise, parse};
use skep_host::core::node_addresses::NodeAddresses;
use skep_host::error_format::chain;
use skep_host::io::system;
use skep_manager::{InitParams, JoinError, JoinParams};
use skep_model::NodeDescription;
use skep_model::desired_state::DesiredState;
use skep_network::firewall::io::nftables;
use skep_network::io::tool_error::ToolError;
use skep_network::remove_local_networks;
use tokio::sync::oneshot;

use super::errors::{already_in_a_swarm, error, join_timeout};
use super::{Daemon, MemberGuard, State};
use crate::io::{local_networks, nat};
use crate::member::StartParams;
use crate::state::AgentContext;

/// How long `join` waits before it responds to the client and continues in the background, as in Docker (moby
/// daemon/cluster: swarmConnectTimeout).
const JOIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Where this node listens and how others reach it.
pub(super) struct Addresses {
    pub(super) listen: SocketAddr,
    pub(super) advertise: SocketAddr,
    /// The data path address. If it is empty, `advertise` is used.
    pub(super) data_path: String,
}

impl Addresses {
    pub(super) fn to_node_addresses(&self) -> NodeAddresses {
        NodeAddresses {
            listen: self.listen,
            advertise: self.advertise,
            data_path: self.data_path.parse().unwrap_or(self.advertise.ip()),
        }
    }
}

impl Daemon {
    /// Detects and stores whether the node is behind NAT with these addresses.
    pub(super) fn store_nat(&self, addresses: &NodeAddresses) -> Result<(), ApiError> {
        if !self.context.has_data_plane {
            return Ok(());
        }
        let detected = nat::detect(addresses).map_err(|failure| {
            let address = addresses.data_path;
            error(
                400,
                format!(
                    "this host does not have the address {address}, and cannot use it through NAT: {}",
                    chain(&failure)
                ),
            )
        })?;
        if let Some(nat) = detected {
            if nat.public.is_ipv6() {
                let text = format!(
                    "this host does not have the address {}, and Skep supports no NAT for IPv6",
                    nat.public
                );
                return Err(error(400, text));
            }
            tracing::info!(public = %nat.public, local = %nat.local, "no interface has the advertised address: assuming one-to-one NAT");
        }
        in_place(|| nat::store(&self.context.state_dir, detected))
            .map_err(|failure| error(500, format!("store the node's local address: {failure}")))
    }

    pub(super) async fn init_swarm(
        &self,
        request: InitRequest,
        slot: MemberGuard,
    ) -> Result<String, ApiError> {
        let slot = self.prepare_for_new_swarm(slot).await?;
        let interfaces = interfaces()?;
        let addresses = addresses(
            &request.listen_addr,
            &request.advertise_addr,
            &request.data_path_addr,
            &interfaces,
        )?;
        self.store_nat(&addresses.to_node_addresses())?;
        let description = describe(&self.context).await;
        let params = InitParams {
            spec: request.spec,
            default_address_pools: request.default_addr_pool,
            subnet_size: request.subnet_size,
            data_path_port: request.data_path_port,
            address: addresses.advertise.ip().to_string(),
            data_path_address: addresses.data_path.clone(),
            description: description.clone(),
            availability: request.availability,
            newest_level: self.context.newest_level,
            clock: self.context.clock.clone(),
        };
        let advertise = addresses.advertise.to_string();
        let created = skep_manager::init(&self.context.state_dir, addresses.listen, &advertise, params).await;
        let (running, identity) = created.map_err(|e| error(500, chain(&e)))?;
        let node_id = identity.node_id.clone();
        let start = StartParams {
            identity,
            managers: vec![advertise.clone()].into(),
            advertise,
            running: Some(running),
            stored_raft_id: None,
            unlock_key: None,
            address: addresses.advertise.ip().to_string(),
            data_path_address: addresses.data_path,
            description: Some(description),
            desired: DesiredState::default(),
            network: None,
        };
        self.start_member_and_wait(start, slot).await;
        Ok(node_id.into())
    }

    pub(super) async fn join_swarm(&self, request: JoinRequest) -> Result<(), ApiError> {
        let slot = self.prepare_for_new_swarm(self.lock_member().await).await?;
        let addresses = joining_addresses(&request).await?;
        self.store_nat(&addresses.to_node_addresses())?;
        self.state.send_replace(State::Pending);
        let (result_tx, result_rx) = oneshot::channel();
        let daemon = self.clone();
        tokio::spawn(async move {
            let outcome = join(&daemon, request, addresses, slot).await;
            if let Err(failure) = &outcome {
                tracing::warn!(error = %chain(failure), "join");
            }
            // The send fails if the request has already returned after `JOIN_RESPONSE_TIMEOUT`.
            drop(result_tx.send(outcome));
        });
        match tokio::time::timeout(JOIN_RESPONSE_TIMEOUT, result_rx).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(error(500, "the join was given up")),
            Err(_) => Err(join_timeout()),
        }
    }

    /// Checks that this node can enter a new swarm, and removes the leftovers of an earlier one.
    pub(super) async fn prepare_for_new_swarm(&self, slot: MemberGuard) -> Result<MemberGuard, ApiError> {
        if slot.is_some() {
            return Err(already_in_a_swarm());
        }
        if self.context.has_data_plane {
            check_firewall_support().await?;
        }
        // If this node did not leave its previous swarm cleanly, that swarm's Docker networks may still exist
        // here. Remove them, because their names could conflict with networks of the new swarm.
        let has_local_networks = !self.context.driver.local_networks().borrow().is_empty();
        if has_local_networks
            && let Err(failure) = remove_local_networks(&self.context.engine, &self.context.driver).await
        {
            tracing::warn!(error = %chain(&failure), "remove local networks of an earlier swarm");
        }
        Ok(slot)
    }
}

/// Fails if the host rejects Skep's firewall rules, because the node would have no network.
async fn check_firewall_support() -> Result<(), ApiError> {
    match nftables::check().await {
        Ok(()) => Ok(()),
        // A timeout means that the host is busy, not that it rejects the rules. So the check passes.
        Err(failure @ ToolError::TimedOut(..)) => {
            tracing::warn!(error = %chain(&failure), "try the firewall rules");
            Ok(())
        }
        Err(failure) => {
            let text = format!(
                "the network of this node would not come up: {}. sudo skep doctor shows what to do",
                chain(&failure)
            );
            Err(error(503, text))
        }
    }
}

async fn join(
    daemon: &Daemon,
    request: JoinRequest,
    addresses: Addresses,
    slot: MemberGuard,
) -> Result<(), ApiError> {
    let context = &daemon.context;
    let description = describe(context).await;
    let address = addresses.advertise.ip().to_string();
    let params = JoinParams {
        address: address.clone(),
        data_path_address: addresses.data_path.clone(),
        description: description.clone(),
        availability: request.availability,
        newest_level: context.newest_level,
        clock: context.clock.clone(),
    };
    let advertise = addresses.advertise.to_string();
    let remotes: Vec<String> = request
        .remote_addrs
        .iter()
        .map(|r| with_default_port(r))
        .collect();
    let joined = skep_manager::join(
        &context.state_dir,
        addresses.listen,
        &advertise,
        &remotes,
        &request.join_token,
        params,
    )
    .await;
    let joined = match joined {
        Ok(joined) => joined,
        Err(failure) => {
            daemon.state.send_replace(State::Inactive);
            return Err(join_error(&failure));
        }
    };
    let start = StartParams {
        identity: joined.identity,
        managers: joined.managers,
        advertise,
        running: joined.running,
        stored_raft_id: None,
        unlock_key: None,
        address,
        data_path_address: addresses.data_path,
        description: Some(description),
        desired: DesiredState::default(),
        network: None,
    };
    daemon.start_member_and_wait(start, slot).await;
    Ok(())
}

fn join_error(failure: &JoinError) -> ApiError {
    match failure {
        JoinError::InvalidToken | JoinError::Fingerprint { .. } => error(400, chain(failure)),
        other => error(503, chain(other)),
    }
}

pub(super) fn with_default_port(remote: &str) -> String {
    let bare: Result<IpAddr, _> = remote.parse();
    match bare {
        Ok(IpAddr::V6(v6)) => format!("[{v6}]:{DEFAULT_PORT}"),
        _ if remote.contains(':') && !remote.ends_with(']') => remote.to_string(),
        _ => format!("{remote}:{DEFAULT_PORT}"),
    }
}

/// Looks up a manager. Prefers addresses that this host has a route to. Among those, prefers IPv4.
pub(super) async fn resolve(manager: &str) -> Result<SocketAddr, ApiError> {
    let found = tokio::net::lookup_host(with_default_port(manager)).await;
    let found = found.map_err(|failure| error(400, format!("look up {manager}: {failure}")))?;
    let best = found.min_by_key(|address| (system::source_address_for(*address).is_err(), address.is_ipv6()));
    best.ok_or_else(|| error(400, format!("{manager} has no address")))
}

pub(super) fn interfaces() -> Result<Vec<Interface>, ApiError> {
    system::interfaces().map_err(|e| error(500, chain(&e)))
}

fn bad_address(failure: AddressError) -> ApiError {
    error(400, failure.to_string())
}

pub(super) fn addresses(
    listen: &str,
    advertised: &str,
    data_path: &str,
    interfaces: &[Interface],
) -> Result<Addresses, ApiError> {
    let listen = if listen.is_empty() { "0.0.0.0" } else { listen };
    let listen: SocketAddr = parse(listen, DEFAULT_PORT, interfaces)
        .map_err(|e| bad_address(e.for_option(AddressError::Listen)))?
        .into();
    // A specific listen address is the default for the advertised address.
    let listen_ip = listen.ip().to_string();
    let advertised = if advertised.is_empty() && !listen.ip().is_unspecified() {
        &listen_ip
    } else {
        advertised
    };
    let advertise: SocketAddr = advertise(advertised, listen.port(), interfaces)
        .map_err(|e| bad_address(e.for_option(AddressError::Unspecified)))?
        .into();
    let data_path = match data_path {
        "" => String::new(),
        text => address::data_path(text, interfaces)
            .map_err(bad_address)?
            .to_string(),
    };
    Ok(Addresses {
        listen: address::listen_for(listen, advertise.ip()),
        advertise,
        data_path,
    })
}

/// Without `--advertise-addr`, a joining node advertises its source address towards the manager.
async fn joining_addresses(request: &JoinRequest) -> Result<Addresses, ApiError> {
    let interfaces = interfaces()?;
    let mut advertised = request.advertise_addr.clone();
    if advertised.is_empty() {
        let remote = request
            .remote_addrs
            .first()
            .ok_or_else(|| error(400, "at least 1 RemoteAddr is required to join"))?;
        let remote = resolve(remote).await?;
        advertised = system::source_address_for(remote)
            .map_err(|e| error(503, chain(&e)))?
            .to_string();
    }
    addresses(
        &request.listen_addr,
        &advertised,
        &request.data_path_addr,
        &interfaces,
    )
}

/// Describes this node with the Engine's info. If the Engine is down, the description has only the host's
/// data. The session sends the rest later.
pub(super) async fn describe(context: &AgentContext) -> NodeDescription {
    // The local networks are read here, because the first subnets are chosen before there is a session.
    let local_networks = local_networks::read().await.unwrap_or_else(|failure| {
        tracing::warn!(error = %chain(&failure), "read the networks of this node");
        Vec::new()
    });
    let described = match context.engine.info().await {
        Ok(info) => info.description,
        Err(failure) => {
            tracing::warn!(error = %chain(&failure), "describe this node without the Engine");
            NodeDescription {
                hostname: system::hostname().unwrap_or_default(),
                ..NodeDescription::default()
            }
        }
    };
    NodeDescription {
        local_networks,
        agent_version: skep_common::version::get().to_string(),
        ..described
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn system() -> Vec<Interface> {
        vec![Interface {
            name: "eth0".into(),
            addresses: vec!["192.168.50.1".parse().unwrap()],
        }]
    }

    fn chosen(listen: &str, advertised: &str, data_path: &str) -> (String, String, String) {
        let found = addresses(listen, advertised, data_path, &system()).unwrap();
        (
            found.listen.to_string(),
            found.advertise.to_string(),
            found.data_path,
        )
    }

    #[test]
    fn defaults_to_wildcard_on_2377_and_the_only_address() {
        let expected = ("0.0.0.0:2377".into(), "192.168.50.1:2377".into(), String::new());
        assert_eq!(chosen("", "", ""), expected);
    }

    #[test]
    fn the_advertised_port_follows_the_listening_one() {
        assert_eq!(chosen("0.0.0.0:4000", "eth0", "").1, "192.168.50.1:4000");
        assert_eq!(chosen("10.9.9.9:4000", "", "").1, "10.9.9.9:4000");
        assert_eq!(chosen("0.0.0.0:4000", "10.9.9.9:5000", "eth0").1, "10.9.9.9:5000");
        assert_eq!(chosen("", "10.9.9.9", "eth0").2, "192.168.50.1");
    }

    #[test]
    fn remotes_get_the_default_port() {
        assert_eq!(with_default_port("10.0.0.1"), "10.0.0.1:2377");
        assert_eq!(with_default_port("10.0.0.1:4000"), "10.0.0.1:4000");
        assert_eq!(with_default_port("2001:db8::1"), "[2001:db8::1]:2377");
        assert_eq!(with_default_port("manager.example"), "manager.example:2377");
    }
}
