//! Docker's network driver, which connects containers to overlay networks. This file has the driver's state,
//! and the methods through which the agent reads and changes that state. `socket.rs` receives Docker's
//! calls, and `handlers.rs` handles them.
//!
//! The data plane learns of new and removed endpoints from [`Driver::connected_endpoints`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skep_common::FileError;
use skep_common::watch_channel::publish;
use skep_docker::core::autostart::{NOT_APPLIED, NOT_UP, TIMED_OUT};
use skep_docker::core::driver_protocol;
use skep_host::error_format::chain;
use skep_host::io::dockerd;
use skep_model::NetworkId;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::DesiredNetworkState;
use crate::bridges::core::gwbridge::Bridges;
use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::PortRecord;
use crate::dns::io::{container_sockets, resolvers};
use crate::driver::core::records::{DriverRecords, JoinRecord, RequestError};
use crate::driver::io::records_file::RecordsFile;
use crate::encryption::io::tunnel;
use crate::host_ports::io::proxy::{Aliases, Proxy};
use crate::host_ports::io::reservation::{HostPorts, PortError};
use crate::io::namespace;
use crate::links::core::interfaces::Snapshot;
use crate::links::io::netlink::{LinkError, Links};

/// How long a call from Docker waits for the data plane to start. It normally starts from local files just
/// after the driver.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call from Docker waits for a running data plane to do its work. An overloaded node needs many
/// seconds. A timeout fails a standalone container, and the start of a task is retried. The agent gives each
/// attempt a minute.
pub(super) const WORK_TIMEOUT: Duration = Duration::from_secs(45);

/// Docker removes a container's network namespace within this time after the container exits. If the
/// namespace still exists after this time, the container is still running.
const NAMESPACE_TEARDOWN_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("{operation}: body not understood: {source}")]
    Body {
        operation: String,
        source: serde_json::Error,
    },
    #[error("{0} is not a network driver call")]
    UnknownCall(String),
    #[error("{NOT_UP}: {0}")]
    NotUp(String),
    #[error("{NOT_APPLIED}: {0}")]
    NotApplied(String),
    #[error(transparent)]
    Port(#[from] PortError),
    #[error(transparent)]
    Refused(#[from] RequestError),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// The channels through which the driver uses the running data plane.
#[derive(Debug, Clone)]
pub struct DataPlaneHandle {
    pub desired: watch::Receiver<DesiredNetworkState>,
    /// Sends requests to the network reconciler to apply the current state. The reconciler responds once a
    /// container may start (`reconciler/core/order.rs`).
    pub apply: mpsc::Sender<ApplyRequest>,
    /// MTU of containers' interfaces, in bytes.
    pub mtu: watch::Receiver<u32>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub resolvers: watch::Receiver<resolvers::Statuses>,
}

/// A request to apply the current state. If that fails, the response is an error message for the user.
pub type ApplyRequest = oneshot::Sender<Result<(), String>>;

/// The Docker network driver behind `skep.sock`. All clones share one state, which lives as long as the
/// process.
#[derive(Debug, Clone)]
pub struct Driver {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) state: Mutex<State>,
    pub(super) links: Links,
    locals: watch::Sender<Arc<BTreeMap<String, ConnectedEndpoint>>>,
    local_networks: watch::Sender<Arc<BTreeMap<String, NetworkId>>>,
    aliases: watch::Sender<Aliases>,
    data_plane: watch::Sender<Option<DataPlaneHandle>>,
    /// The reason why the data plane cannot start for now, if one is known.
    startup_error: watch::Sender<Option<String>>,
    /// The host ports in the records of the previous agent process, each with its endpoint's address.
    inherited_ports: Vec<(Ipv4Addr, PortRecord)>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) records: DriverRecords,
    file: RecordsFile,
    pub(super) ports: HostPorts,
    /// The host ports that each container last published, by the path of its network namespace (Docker's
    /// sandbox key). They are remembered because Docker moves the ports to another endpoint when the
    /// container's default route changes.
    pub(super) previous_ports: BTreeMap<String, Vec<PortRecord>>,
}

impl State {
    /// Saves the records after an addition, so that the addition survives a crash.
    pub(super) fn save(&mut self) -> Result<(), FileError> {
        self.file.save(&self.records)
    }

    /// Releases unused ports and saves the records, after an endpoint, its ports or a network was removed. If
    /// saving fails, the error is only logged, because [`Driver::prune`] cleans up later.
    pub(super) fn save_after_removal(&mut self) {
        self.ports.release_unused(self.records.host_ports());
        self.previous_ports
            .retain(|sandbox, _| self.records.is_joined(sandbox));
        if let Err(error) = self.save() {
            tracing::warn!(error = %chain(&error), "cannot save the driver's records after a removal");
        }
    }
}

impl Driver {
    /// Opens the driver with its stored records.
    ///
    /// # Errors
    /// When the in-memory records file cannot be set up, or the interfaces cannot be listed.
    pub async fn open(state_dir: &Path, run_dir: &Path) -> Result<Self, DriverError> {
        let mut file = RecordsFile::open(state_dir, run_dir)?;
        let mut records = file.load();
        for endpoint in records.endpoints.values_mut() {
            // Discards a `Join` call from Docker that an earlier agent process did not finish.
            endpoint.joined.take_if(|joined| joined.ifindex.is_none());
        }
        let local_networks = watch::Sender::new(Arc::new(records.local_network_ids()));
        let inherited_ports = Vec::from_iter(records.host_ports());
        let aliases = watch::Sender::default();
        let state = Mutex::new(State {
            records,
            file,
            ports: HostPorts::new(Proxy::new(aliases.subscribe())),
            previous_ports: BTreeMap::new(),
        });
        let shared = Shared {
            state,
            links: Links::open()?,
            locals: watch::Sender::default(),
            local_networks,
            aliases,
            data_plane: watch::Sender::default(),
            startup_error: watch::Sender::default(),
            inherited_ports,
        };
        let driver = Self {
            shared: Arc::new(shared),
        };
        let snapshot = driver.prune().await?;
        for conflict in driver.restore_ports(&snapshot).await {
            tracing::warn!("{conflict}");
        }
        Ok(driver)
    }

    /// The connected container endpoints, by the Engine's endpoint id.
    pub fn connected_endpoints(&self) -> watch::Receiver<Arc<BTreeMap<String, ConnectedEndpoint>>> {
        self.shared.locals.subscribe()
    }

    /// Maps the Engine's id of each local network to the swarm's id of that network.
    pub fn local_networks(&self) -> watch::Receiver<Arc<BTreeMap<String, NetworkId>>> {
        self.shared.local_networks.subscribe()
    }

    /// Binds the host ports in the driver's records that are not bound yet. Returns a message for each port
    /// that another process has bound.
    pub async fn restore_ports(&self, snapshot: &Snapshot) -> Vec<String> {
        let state = &mut *self.shared.state.lock().await;
        state.ports.restore(state.records.host_ports(), snapshot)
    }

    /// Stops the proxy of host ports, and leaves its sockets in [`crate::io::kept_sockets`].
    pub async fn hand_over_ports(&self) {
        self.shared.state.lock().await.ports.hand_over().await;
    }

    /// Returns the host ports that the previous agent process had, and that no longer exist.
    pub(crate) async fn lost_ports(&self) -> Vec<(Ipv4Addr, PortRecord)> {
        let state = self.shared.state.lock().await;
        let current = BTreeSet::from_iter(state.records.host_ports());
        let inherited = self.shared.inherited_ports.iter().copied();
        inherited.filter(|port| !current.contains(port)).collect()
    }

    pub fn set_aliases(&self, aliases: Aliases) {
        publish(&self.shared.aliases, aliases);
    }

    /// Translates a container's address on `docker_gwbridge` (its *alias*) to its overlay address. Any other
    /// address is returned unchanged.
    pub fn resolve_alias(&self, client: IpAddr) -> IpAddr {
        let aliases = self.shared.aliases.borrow();
        let found = aliases.iter().find(|(_, alias)| **alias == client);
        found.map_or(client, |(address, _)| (*address).into())
    }

    pub async fn bridges(&self) -> Bridges {
        self.shared.state.lock().await.records.bridges.clone()
    }

    /// Records the host's bridges, and updates the network if they have changed.
    ///
    /// # Errors
    /// When the records cannot be saved, or the update fails.
    pub async fn update_bridges(&self, update: impl FnOnce(&mut Bridges)) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let mut bridges = state.records.bridges.clone();
        update(&mut bridges);
        if state.records.bridges == bridges {
            return Ok(());
        }
        state.records.bridges = bridges;
        state.save()?;
        drop(state);
        self.apply_if_running().await
    }

    /// Records the settings of a dockerd that has started since the last call. Later changes of its file have no
    /// effect on ports, as in Docker.
    ///
    /// # Errors
    /// When the settings cannot be read, or the records cannot be saved.
    pub(crate) async fn follow_dockerd(&self) -> Result<(), FileError> {
        let running = dockerd::Process::find();
        let mut state = self.shared.state.lock().await;
        let Some(process) = running.filter(|process| process.id != state.records.bridges.dockerd_id) else {
            return Ok(());
        };
        match state
            .records
            .bridges
            .follow_dockerd(process.id, process.settings()?)
        {
            true => state.save(),
            false => Ok(()),
        }
    }

    pub fn links(&self) -> &Links {
        &self.shared.links
    }

    /// Waits until the node's network has applied its current inputs. Returns at once if no network runs.
    ///
    /// # Errors
    /// When the update fails, or takes too long.
    pub async fn apply_if_running(&self) -> Result<(), DriverError> {
        let plane = self.shared.data_plane.borrow().clone();
        match plane {
            Some(plane) => apply(&plane.apply).await,
            None => Ok(()),
        }
    }

    /// Gives the driver access to the running data plane. `None` means that the data plane has stopped.
    pub fn set_data_plane(&self, plane: Option<DataPlaneHandle>) {
        self.shared.data_plane.send_replace(plane);
    }

    /// Sets the reason why the data plane cannot start for now. A call from Docker that needs the data plane
    /// then fails at once with that reason. If the call waited instead, it would block Docker's start-up:
    /// Docker serves no client until it has tried to start its containers.
    pub fn set_startup_error(&self, reason: Option<String>) {
        self.shared.startup_error.send_replace(reason);
    }

    /// Removes abandoned veths, and marks endpoints whose veth is gone as disconnected. Returns the node's interfaces.
    ///
    /// # Errors
    /// When interfaces cannot be listed.
    pub async fn prune(&self) -> Result<Snapshot, DriverError> {
        // The interfaces are listed under the lock. Otherwise a concurrent Join could add a veth that is
        // missing from the list.
        let mut state = self.shared.state.lock().await;
        let mut snapshot = self.shared.links.snapshot().await?;
        let abandoned = state.records.abandoned_veths(&snapshot, |path| {
            matches!(namespace::exists(Path::new(path)), Ok(false))
        });
        for name in &abandoned {
            tracing::info!(
                interface = name,
                "Docker has removed a container without its endpoint"
            );
            self.shared.links.remove(name).await?;
        }
        if !abandoned.is_empty() {
            snapshot = self.shared.links.snapshot().await?;
        }
        let changed = state
            .records
            .prune(|name, index| snapshot.by_name(name).is_some_and(|link| link.index == index));
        if changed || state.file.is_behind() {
            state.save_after_removal();
        }
        self.publish(&state);
        Ok(snapshot)
    }

    /// Removes the veths of all endpoints when the node leaves its swarm.
    ///
    /// # Errors
    /// The error of the first veth that could not be removed. The other veths are still removed.
    pub async fn disconnect_all(&self) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let ids: Vec<String> = state.records.endpoints.keys().cloned().collect();
        let mut result = Ok(());
        for id in ids {
            if let Some(joined) = state.records.leave(&id) {
                result = result.and(self.shared.links.remove(&joined.host_name).await);
                self.restore_docker_dns(joined);
            }
        }
        state.save_after_removal();
        self.publish(&state);
        Ok(result?)
    }

    /// Records an Engine network that is new, or that is missing from the records.
    ///
    /// # Errors
    /// When the network does not represent an overlay, or the records cannot be saved.
    pub async fn register_network(
        &self,
        request: &driver_protocol::CreateNetwork,
    ) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        state.records.create_network(request)?;
        state.save()?;
        self.publish(&state);
        Ok(())
    }

    /// Records a swarm network that another driver, such as macvlan, has created on this node.
    ///
    /// # Errors
    /// When the records cannot be saved.
    pub async fn register_external_network(
        &self,
        engine_id: &str,
        network_id: &NetworkId,
    ) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let external = &mut state.records.external_networks;
        if external
            .insert(engine_id.to_string(), network_id.clone())
            .is_none()
        {
            state.save()?;
            self.publish(&state);
        }
        Ok(())
    }

    /// Maps the Engine's network id to the swarm's network id, for swarm networks that another driver has
    /// created on this node.
    pub async fn external_networks(&self) -> BTreeMap<String, NetworkId> {
        self.shared.state.lock().await.records.external_networks.clone()
    }

    /// Forgets a network that the Engine no longer has.
    pub async fn unregister_network(&self, engine_id: &str) {
        let mut state = self.shared.state.lock().await;
        state.records.delete_network(engine_id);
        state.save_after_removal();
        self.publish(&state);
    }

    /// Waits until the container with this address resolves the swarm's names at 127.0.0.11.
    ///
    /// # Errors
    /// When the container's resolver fails, or the network stops.
    pub async fn wait_for_resolver(&self, address: Ipv4Addr) -> Result<(), DriverError> {
        let mut statuses = self.wait_for_data_plane().await?.resolvers;
        loop {
            let locals = self.shared.locals.borrow().clone();
            let local = locals.values().find(|local| local.address == address);
            let status = local.and_then(|local| statuses.borrow().get(&local.container).cloned());
            match status {
                Some(resolvers::Status::Ready) => return Ok(()),
                Some(resolvers::Status::Failed(error)) => return Err(DriverError::NotApplied(error)),
                Some(resolvers::Status::Starting) | None => {}
            }
            statuses.changed().await.map_err(|_| network_stopped())?;
        }
    }

    /// Sends a container's DNS queries to Docker's resolver again, if the container has left all overlays but
    /// keeps running.
    pub(super) fn restore_docker_dns(&self, joined: JoinRecord) {
        let driver = self.clone();
        let namespace = PathBuf::from(&joined.sandbox_key);
        tokio::spawn(async move {
            sleep(NAMESPACE_TEARDOWN_DELAY).await;
            // The lock keeps the container from joining a network again while the DNS rules are removed.
            let state = driver.shared.state.lock().await;
            if state.records.is_joined(&joined.sandbox_key) || !namespace::is_mounted(&namespace) {
                return;
            }
            if let Err(error) = container_sockets::remove_redirect(&namespace).await {
                tracing::warn!(
                    error = %chain(&error),
                    "a container that left the swarm's networks does not resolve names"
                );
            }
        });
    }

    pub(super) async fn wait_for_data_plane(&self) -> Result<DataPlaneHandle, DriverError> {
        let mut plane = self.shared.data_plane.subscribe();
        let mut startup_error = self.shared.startup_error.subscribe();
        let reason = tokio::select! {
            biased;
            Ok(Some(plane)) = async { plane.wait_for(Option::is_some).await.map(|plane| plane.clone()) } => return Ok(plane),
            Ok(reason) = startup_error.wait_for(Option::is_some) => reason.clone(),
            () = sleep(STARTUP_TIMEOUT) => None,
        };
        Err(DriverError::NotUp(
            reason.unwrap_or_else(|| "see `skep status`".to_string()),
        ))
    }

    pub(super) fn publish(&self, state: &State) {
        let locals = state.records.connected_endpoints();
        let networks = state.records.local_network_ids();
        publish(&self.shared.locals, Arc::new(locals));
        publish(&self.shared.local_networks, Arc::new(networks));
    }
}

/// Requests an update from the network reconciler, and waits for its result.
pub(super) async fn apply(requests: &mpsc::Sender<ApplyRequest>) -> Result<(), DriverError> {
    let (reply, response) = oneshot::channel();
    requests.send(reply).await.map_err(|_| network_stopped())?;
    let result = timeout(WORK_TIMEOUT, response).await;
    let result = result.map_err(|_| DriverError::NotApplied(format!("the network update {TIMED_OUT}")))?;
    result
        .map_err(|_| network_stopped())?
        .map_err(DriverError::NotApplied)
}

fn network_stopped() -> DriverError {
    DriverError::NotApplied("the network of this node has stopped".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn apply_with_pass_of(duration: Duration) -> Result<(), DriverError> {
        let (requests, mut received) = mpsc::channel::<ApplyRequest>(1);
        tokio::spawn(async move {
            let reply = received.recv().await.unwrap();
            sleep(duration).await;
            drop(reply.send(Ok(())));
        });
        apply(&requests).await
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pass_does_not_fail_a_container() {
        apply_with_pass_of(Duration::from_secs(30)).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_pass_fails_a_container() {
        let error = apply_with_pass_of(Duration::from_secs(3600)).await.unwrap_err();
        assert!(error.to_string().contains(TIMED_OUT), "{error}");
    }
}
