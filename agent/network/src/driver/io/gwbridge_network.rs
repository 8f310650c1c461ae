//! Owns `docker_gwbridge` while the node is in a swarm. The network's settings are in
//! `agent/docker/src/engine/gwbridge.rs`.
//!
//! Skep creates the Linux bridge before the network, so that `docker network prune` leaves the bridge and its
//! connections alone. A network that Swarm or the administrator has created is replaced by an open copy, and
//! is restored when the node leaves.

use ipnet::IpNet;
use skep_common::FileError;
use skep_docker::core::engine_version;
use skep_docker::engine::gwbridge::GwbridgeSpec;
use skep_docker::engine::{Engine, EngineInfo};
use skep_host::io::dockerd;
use skep_model::GWBRIDGE;

use crate::bridges::io::interfaces::{BRIDGE_MAC, ensure_bridge};
use crate::{Driver, NetworkError};

/// Makes `docker_gwbridge` an open network of Skep's. A network that has containers stays as it is. A later
/// call completes the work of one that failed halfway.
///
/// # Errors
/// When the Engine or the kernel refuses a change, or the driver's records cannot be saved.
pub async fn ensure(engine: &Engine, info: &EngineInfo, driver: &Driver) -> Result<(), NetworkError> {
    let network = engine.gwbridge().await?;
    let foreign = network.as_ref().and_then(|network| network.spec.clone());
    let original = (foreign.filter(|spec| !spec.is_own())).or(driver.replaced_gwbridge().await);
    let release = engine_version::parse(&info.description.engine_version);
    // The stored settings lack the option if an older agent has read them.
    let enables_ip6tables =
        release.is_none_or(|release| release >= (27, 0, 0)) || dockerd::settings()?.requests_ip6tables;
    driver
        .update_bridges(|bridges| {
            bridges.ports = network.as_ref().map_or(bridges.ports, |network| network.ports);
            bridges.has_icc = original.as_ref().is_some_and(GwbridgeSpec::has_icc);
            bridges.forwards_bridges = release >= Some((29, 0, 0));
            bridges.enables_ip6tables = Some(enables_ip6tables || bridges.dockerd.requests_ip6tables);
        })
        .await?;
    let (engine_id, spec) = match network {
        Some(network) => match network.spec.filter(|spec| !spec.is_open()) {
            Some(spec) => (Some(network.engine_id), spec),
            None => return Ok(()),
        },
        None => (None, missing_spec(driver).await?),
    };
    let open = spec.opened(info.uses_nftables);
    if let Some(engine_id) = engine_id {
        if open == spec {
            return Ok(());
        }
        if !spec.is_own() {
            driver.set_replaced_gwbridge(Some(spec)).await?;
        }
        if !engine.remove_network(&engine_id, GWBRIDGE).await? {
            return Ok(());
        }
        let previous = driver.bridges().await;
        if previous.gwbridge_name() != open.interface() {
            remove_unused_bridge(engine, driver, previous.gwbridge_name()).await?;
        }
    }
    ensure_bridge(driver.links(), open.interface()).await?;
    create(engine, &open).await?;
    let ports = engine.gwbridge().await?.map(|network| network.ports);
    Ok(driver
        .update_bridges(|bridges| bridges.ports = ports.unwrap_or(bridges.ports))
        .await?)
}

async fn create(engine: &Engine, spec: &GwbridgeSpec) -> Result<(), NetworkError> {
    let spec = spec.without_defaults(&dockerd::settings()?.bridge_defaults);
    Ok(engine.create_gwbridge(&spec).await?)
}

/// The settings for a network that does not exist. After a prune, they have the bridge's subnet, because
/// Docker would otherwise change its address.
async fn missing_spec(driver: &Driver) -> Result<GwbridgeSpec, NetworkError> {
    if let Some(replaced) = driver.replaced_gwbridge().await {
        return Ok(replaced);
    }
    let snapshot = driver.links().snapshot().await?;
    let mut subnets = snapshot
        .by_name(GWBRIDGE)
        .into_iter()
        .flat_map(|link| &link.subnets);
    Ok(GwbridgeSpec::new(subnets.find_map(|subnet| match subnet {
        IpNet::V4(address) => Some(*address),
        IpNet::V6(_) => None,
    })))
}

/// Removes Skep's network and its bridge, and restores the network that it has replaced.
///
/// # Errors
/// When a container is still on Skep's network, or as for [`ensure`].
pub async fn release(engine: &Engine, driver: &Driver) -> Result<(), NetworkError> {
    let replaced = driver.replaced_gwbridge().await;
    if let Some(network) = engine.gwbridge().await? {
        let Some(own) = network.spec.filter(GwbridgeSpec::is_own) else {
            return Ok(driver.set_replaced_gwbridge(None).await?);
        };
        // An open network must not stay, because nothing would protect its containers.
        engine.force_remove_network(&network.engine_id, GWBRIDGE).await?;
        driver.links().remove(own.interface()).await?;
    } else {
        let interface = replaced.as_ref().map_or(GWBRIDGE, GwbridgeSpec::interface);
        remove_unused_bridge(engine, driver, interface).await?;
    }
    if let Some(replaced) = replaced {
        create(engine, &replaced).await?;
    }
    Ok(driver.set_replaced_gwbridge(None).await?)
}

/// Removes a bridge that Skep has created, if no network uses it.
async fn remove_unused_bridge(engine: &Engine, driver: &Driver, name: &str) -> Result<(), NetworkError> {
    let link = driver.links().find_by_name(name).await?;
    if link.is_some_and(|link| link.mac == BRIDGE_MAC) && !engine.bridge_networks().await?.contains_key(name)
    {
        driver.links().remove(name).await?;
    }
    Ok(())
}

impl Driver {
    async fn replaced_gwbridge(&self) -> Option<GwbridgeSpec> {
        self.shared.state.lock().await.records.replaced_gwbridge.clone()
    }

    async fn set_replaced_gwbridge(&self, spec: Option<GwbridgeSpec>) -> Result<(), FileError> {
        let mut state = self.shared.state.lock().await;
        state.records.replaced_gwbridge = spec;
        state.save()
    }
}
