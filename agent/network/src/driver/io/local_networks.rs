//! Gives the Docker Engine a local network for each swarm network that a container on this node uses. Removes
//! the local network once the swarm network is gone and no container uses it. The options and the errors for
//! clashes are in `agent/docker/src/engine/networks.rs`.
//!
//! Overlays use Skep's driver. *External* networks are those that another driver creates, such as macvlan.

use std::sync::atomic::{AtomicBool, Ordering};

use skep_common::chain;
use skep_docker::engine::networks::LocalNetworkError;
use skep_docker::engine::{DRIVER, Engine, EngineError, EngineInfo};
use skep_host::io::dockerd;
use skep_model::{Assignments, NetworkAssignment, NetworkId};
use tokio::sync::{Mutex, watch};

use crate::driver::io::gwbridge_network;
use crate::{DesiredNetworkState, Driver, NetworkError};

#[derive(Debug)]
pub struct LocalNetworks {
    engine: Engine,
    driver: Driver,
    desired: watch::Receiver<DesiredNetworkState>,
    /// Held while a local Docker network is checked for clashes and created, so that no other network is
    /// created in between.
    lock: Mutex<()>,
    /// Set when the node leaves its swarm. It prevents the creation of new networks.
    is_leaving: AtomicBool,
    /// The last response to `/info`, with the id of its dockerd. dockerd starts programs for each such request,
    /// which would delay the start of every task.
    engine_info: Mutex<Option<((u32, u64), EngineInfo)>>,
}

impl LocalNetworks {
    pub fn new(engine: Engine, driver: Driver, desired: watch::Receiver<DesiredNetworkState>) -> Self {
        Self {
            engine,
            driver,
            desired,
            lock: Mutex::default(),
            is_leaving: AtomicBool::new(false),
            engine_info: Mutex::default(),
        }
    }

    /// Removes all local networks when the node leaves its swarm. None is created afterwards.
    ///
    /// # Errors
    /// See [`remove_local_networks`].
    pub async fn remove_all(&self) -> Result<(), NetworkError> {
        self.is_leaving.store(true, Ordering::Release);
        let _guard = self.lock.lock().await;
        remove_local_networks(&self.engine, &self.driver).await
    }

    /// See [`crate::Network::ensure_local_network`].
    pub async fn ensure(&self, network: &NetworkAssignment) -> Result<String, NetworkError> {
        let _guard = self.lock.lock().await;
        if self.is_leaving.load(Ordering::Acquire) {
            return Err(NetworkError::Stopped);
        }
        if network.is_node_local() {
            self.remove_unused_external_networks().await?;
            let engine_id = self.engine.ensure_node_local(network).await?;
            self.driver
                .register_external_network(&engine_id, &network.network_id)
                .await?;
            return Ok(engine_id);
        }
        let engine_id = self.find_or_create_local_network(network).await?;
        // `docker_gwbridge` is created after the local network, so that Docker does not give the bridge that
        // network's subnet. A failure is only logged: containers can run without the bridge, and the network
        // reconciler reports that it is missing.
        if !network.internal
            && let Err(error) = self.ensure_gwbridge().await
        {
            tracing::warn!(error = %chain(&error), "cannot create docker_gwbridge");
        }
        Ok(engine_id)
    }

    /// Restores `docker_gwbridge` after it was removed or replaced, if a container needs it. If Docker's rules
    /// close it (`is_filtered`), replaces it anyway, because the routing mesh needs it open.
    ///
    /// # Errors
    /// When the Engine or the kernel refuses a change.
    pub async fn repair_gwbridge(&self, is_filtered: bool) -> Result<(), NetworkError> {
        let _guard = self.lock.lock().await;
        let locals = self.driver.connected_endpoints().borrow().clone();
        let is_needed = is_filtered || locals.values().any(|local| !local.internal);
        if self.is_leaving.load(Ordering::Acquire) || !is_needed {
            return Ok(());
        }
        self.ensure_gwbridge().await
    }

    async fn ensure_gwbridge(&self) -> Result<(), NetworkError> {
        let dockerd = dockerd::Process::find().map(|process| process.id);
        let mut cached = self.engine_info.lock().await;
        let info = match cached.take() {
            Some((id, info)) if Some(id) == dockerd => info,
            _ => self.engine.info().await?,
        };
        *cached = dockerd.map(|id| (id, info.clone()));
        gwbridge_network::ensure(&self.engine, &info, &self.driver).await
    }

    async fn find_or_create_local_network(
        &self,
        network: &NetworkAssignment,
    ) -> Result<String, NetworkError> {
        let registered = self.driver.local_networks().borrow().clone();
        let assignments = self.desired.borrow().assignments.clone();
        let mut has_leftover = false;
        for local in self.engine.local_networks().await? {
            if local.network_id != network.network_id {
                // A new swarm network can reuse the name and subnet of a removed one at once. So remove the
                // local Docker networks of removed swarm networks, which could conflict with the new network.
                let removed = !is_assigned(&assignments, &local.network_id);
                has_leftover |= removed && !self.engine.remove_network(&local.engine_id, &local.name).await?;
                continue;
            }
            if !registered.contains_key(&local.engine_id) {
                // The driver has lost this network's options, and Docker will not resend them. So the agent
                // reads them from the Engine and gives them to the driver.
                self.driver.register_network(&local.create_request).await?;
            }
            return Ok(local.engine_id);
        }
        match self.engine.create_local_network(network).await {
            Err(
                LocalNetworkError::NameConflict { driver, .. } | LocalNetworkError::Overlap { driver, .. },
            ) if has_leftover && driver == DRIVER => {
                let network = network.name.clone();
                Err(LocalNetworkError::RemovalPending { network }.into())
            }
            created => Ok(created?),
        }
    }

    /// See [`crate::Network::remove_unused_networks`].
    pub async fn remove_unused(&self) -> Result<(), NetworkError> {
        let assignments = self.desired.borrow().assignments.clone();
        let networks = self.driver.local_networks().borrow().clone();
        if networks
            .values()
            .all(|network_id| is_assigned(&assignments, network_id))
        {
            return Ok(());
        }
        let _guard = self.lock.lock().await;
        for local in self.engine.local_networks().await? {
            let is_unused = !is_assigned(&assignments, &local.network_id);
            if is_unused && !self.engine.remove_network(&local.engine_id, &local.name).await? {
                tracing::debug!(network = local.name, "an unassigned network still has containers");
            }
        }
        Ok(self.remove_unused_external_networks().await?)
    }

    /// Removes the local networks of other drivers (such as macvlan) that are unused and no longer assigned
    /// to this node.
    async fn remove_unused_external_networks(&self) -> Result<(), EngineError> {
        let assignments = self.desired.borrow().assignments.clone();
        for (engine_id, network_id) in self.driver.external_networks().await {
            if !is_assigned(&assignments, &network_id)
                && self.engine.remove_network(&engine_id, &network_id).await?
            {
                self.driver.unregister_network(&engine_id).await;
            }
        }
        Ok(())
    }
}

/// Removes the swarm's local Docker networks, even if in use, so that the next swarm can reuse their names
/// and subnets.
///
/// # Errors
/// The last error that occurred. The other networks are still removed.
pub async fn remove_local_networks(engine: &Engine, driver: &Driver) -> Result<(), NetworkError> {
    let mut result = Ok(());
    for network in engine.local_networks().await? {
        let removed = engine
            .force_remove_network(&network.engine_id, &network.name)
            .await;
        result = removed.and(result);
    }
    for (engine_id, network_id) in driver.external_networks().await {
        match engine.force_remove_network(&engine_id, &network_id).await {
            Ok(()) => driver.unregister_network(&engine_id).await,
            Err(error) => result = Err(error),
        }
    }
    gwbridge_network::release(engine, driver).await?;
    Ok(result?)
}

fn is_assigned(assignments: &Assignments, network_id: &NetworkId) -> bool {
    assignments.networks.contains_key(network_id)
}

#[cfg(test)]
mod tests {
    use bollard::models::Network;
    use skep_docker::engine::networks::{local_network_request, parse_local_network};
    use skep_model::{IpamConfig, NetworkAssignment};

    use crate::driver::core::records::DriverRecords;

    /// The Engine lists a network with the options that it was created with.
    #[test]
    fn network_unknown_to_driver_is_registered_again() {
        let mut app = NetworkAssignment {
            name: "app".to_string(),
            ipam: vec![IpamConfig::default()],
            ..Default::default()
        };
        app.ipam[0].subnet = "10.0.1.0/24".to_string();
        (app.network_id, app.vni, app.internal) = ("n1".into(), 4097, true);
        app.ipam[0].gateway = "10.0.1.1/24".to_string();
        let request = local_network_request(&app);
        let listed = Network {
            id: Some("e1".to_string()),
            name: Some(request.name),
            labels: request.labels,
            ipam: request.ipam,
            options: request.options,
            internal: request.internal,
            ..Default::default()
        };
        let mut records = DriverRecords::default();
        records
            .create_network(&parse_local_network(listed).unwrap().create_request)
            .unwrap();
        let known = &records.local_networks["e1"];
        assert_eq!(
            (known.network_id.as_str(), known.vni, known.internal),
            ("n1", 4097, true)
        );
        assert_eq!(
            (known.subnet.as_str(), known.gateway.to_string().as_str()),
            ("10.0.1.0/24", "10.0.1.1")
        );
    }
}
