//! Connects containers to overlay networks at Docker's request. Waits for the node's network, sets the
//! container's MTU, and handles `docker run -p` (with `io/host_ports.rs`). `core/driver_records.rs` decides
//! whether an address is accepted.
//!
//! The driver speaks libnetwork's remote driver protocol, with local scope. A handler never calls Docker and
//! never waits for a manager. It changes the driver's records and the node's links. The data plane learns of
//! these changes from [`Driver::locals`].

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skep_common::FileError;
use skep_common::watch_channel::publish;
use skep_docker::core::autostart::{NOT_APPLIED, NOT_UP};
use skep_docker::core::driver_protocol;
use skep_host::error_format::chain;
use skep_model::NetworkId;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::core::constants::{MIN_MTU_V6, RESOLVER};
use crate::core::datapath_tables;
use crate::core::driver_records::{
    Bridges, ConnectedEndpoint, DriverRecords, JoinPlan, JoinRecord, RequestError,
};
use crate::core::host_ports::PortRecord;
use crate::core::links::{Snapshot, network_mtu};
use crate::core::published_ports::published_ports;
use crate::io::driver_records_file::RecordsFile;
use crate::io::host_ports::{HostPorts, PortError, PortRequest};
use crate::io::links::{LinkError, Links};
use crate::io::port_proxy::{Aliases, Proxy};
use crate::io::{container_sockets, sysctl};
use crate::{DesiredNetworkState, container_dns, default_routes, tunnel};

/// How long a call from Docker waits for the data plane. The data plane normally starts from local files just
/// after the driver.
const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(10);

/// The max time that a network namespace exists after its container has exited. If the namespace still exists
/// after this time, the container is still running.
const NAMESPACE_TEARDOWN_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("{operation}: body not understood: {source}")]
    Body {
        operation: String,
        source: serde_json::Error,
    },
    #[error("{0} is no call of a network driver")]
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
    /// Sends requests to the network reconciler to apply the current state. The reconciler responds once that
    /// state is in the kernel.
    pub apply: mpsc::Sender<ApplyRequest>,
    /// MTU of containers' interfaces, in bytes.
    pub mtu: watch::Receiver<u32>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub resolvers: watch::Receiver<container_dns::Statuses>,
}

/// A request to apply the current state. If that fails, the response is an error message for the user.
pub type ApplyRequest = oneshot::Sender<Result<(), String>>;

/// The Docker network driver behind `skep.sock`. All clones share one state, which lives as long as the
/// process.
#[derive(Debug, Clone)]
pub struct Driver {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    links: Links,
    locals: watch::Sender<Arc<BTreeMap<String, ConnectedEndpoint>>>,
    local_networks: watch::Sender<Arc<BTreeMap<String, NetworkId>>>,
    aliases: watch::Sender<Aliases>,
    data_plane: watch::Sender<Option<DataPlaneHandle>>,
    /// The reason why the data plane cannot start for now, if one is known.
    startup_error: watch::Sender<Option<String>>,
}

#[derive(Debug)]
struct State {
    records: DriverRecords,
    file: RecordsFile,
    ports: HostPorts,
    /// The host ports that each container last published, by the path of its network namespace (Docker's
    /// sandbox key). They are remembered because Docker moves the ports to another endpoint when the
    /// container's default route changes.
    previous_ports: BTreeMap<String, Vec<PortRecord>>,
}

impl State {
    /// Saves the records after an addition, so that the addition survives a crash.
    fn save(&mut self) -> Result<(), FileError> {
        self.file.save(&self.records)
    }

    /// Releases unused ports and saves the records after a removal. A failure is only logged, because
    /// [`Driver::prune`] cleans up later.
    fn save_after_removal(&mut self) {
        self.ports.release_unused(&self.records.endpoints);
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
            if endpoint
                .joined
                .as_ref()
                .is_some_and(|joined| joined.ifindex.is_none())
            {
                endpoint.joined = None;
            }
        }
        let (locals, _) = watch::channel(Arc::default());
        let (local_networks, _) = watch::channel(Arc::new(records.local_network_ids()));
        let (plane, _) = watch::channel(None);
        let aliases = watch::Sender::default();
        let state = Mutex::new(State {
            records,
            file,
            ports: HostPorts::new(Proxy::new(aliases.subscribe())),
            previous_ports: BTreeMap::new(),
        });
        let links = Links::open()?;
        let shared = Shared {
            state,
            links,
            locals,
            local_networks,
            aliases,
            data_plane: plane,
            startup_error: watch::Sender::new(None),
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
        state.ports.restore(&state.records.endpoints, snapshot)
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
    pub async fn set_bridges(&self, bridges: Bridges) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        if state.records.bridges == bridges {
            return Ok(());
        }
        state.records.bridges = bridges;
        state.save()?;
        drop(state);
        self.apply_if_running().await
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
            Some(plane) => apply(&plane).await,
            None => Ok(()),
        }
    }

    /// Gives the driver access to the running data plane. `None` means that the data plane has stopped.
    pub fn set_data_plane(&self, plane: Option<DataPlaneHandle>) {
        self.shared.data_plane.send_replace(plane);
    }

    /// Sets the reason why the data plane cannot start for now. A call that needs the data plane then fails
    /// at once with that reason. Waiting would block Docker, which serves no client until it has tried to
    /// start its containers.
    pub fn set_startup_error(&self, reason: Option<String>) {
        self.shared.startup_error.send_replace(reason);
    }

    /// Marks endpoints whose veth is gone as disconnected. Returns the node's interfaces.
    ///
    /// # Errors
    /// When interfaces cannot be listed.
    pub async fn prune(&self) -> Result<Snapshot, DriverError> {
        // The interfaces are listed under the lock. Otherwise a concurrent Join could add a veth that is
        // missing from the list.
        let mut state = self.shared.state.lock().await;
        let snapshot = self.shared.links.snapshot().await?;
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

    /// Handles one call from dockerd.
    ///
    /// # Errors
    /// When the call fails. Dockerd shows the error to its user.
    pub async fn handle_call(&self, operation: &str, body: &[u8]) -> Result<Value, DriverError> {
        let done = |()| json!({});
        match operation {
            "Plugin.Activate" => Ok(json!({ "Implements": ["NetworkDriver"] })),
            "NetworkDriver.GetCapabilities" => Ok(json!({ "Scope": "local", "ConnectivityScope": "local" })),
            "NetworkDriver.CreateNetwork" => self
                .register_network(&parse_body(operation, body)?)
                .await
                .map(done),
            "NetworkDriver.DeleteNetwork" => {
                self.unregister_network(
                    &parse_body::<driver_protocol::NetworkRef>(operation, body)?.network_id,
                )
                .await;
                Ok(json!({}))
            }
            "NetworkDriver.CreateEndpoint" => self.create_endpoint(&parse_body(operation, body)?).await,
            "NetworkDriver.DeleteEndpoint" => self.delete_endpoint(&parse_body(operation, body)?).await,
            "NetworkDriver.EndpointOperInfo" => Ok(json!({ "Value": {} })),
            "NetworkDriver.Join" => self.join(&parse_body(operation, body)?).await,
            "NetworkDriver.Leave" => {
                let request: driver_protocol::EndpointRef = parse_body(operation, body)?;
                self.disconnect_endpoint(&request.endpoint_id).await.map(done)
            }
            "NetworkDriver.ProgramExternalConnectivity" => {
                self.program_ports(&parse_body(operation, body)?).await
            }
            "NetworkDriver.RevokeExternalConnectivity" => {
                self.revoke_ports(&parse_body(operation, body)?).await
            }
            // These calls matter only to drivers of global scope, so they get an empty response.
            "NetworkDriver.DiscoverNew"
            | "NetworkDriver.DiscoverDelete"
            | "NetworkDriver.AllocateNetwork"
            | "NetworkDriver.FreeNetwork" => Ok(json!({})),
            other => Err(DriverError::UnknownCall(other.to_string())),
        }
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

    async fn create_endpoint(&self, request: &driver_protocol::CreateEndpoint) -> Result<Value, DriverError> {
        let plane = self.wait_for_data_plane().await?;
        let assignments = plane.desired.borrow().assignments.clone();
        let mut state = self.shared.state.lock().await;
        let created = state.records.create_endpoint(&assignments, request)?;
        state.save()?;
        drop(state);
        Ok(to_value(&created))
    }

    async fn delete_endpoint(&self, request: &driver_protocol::EndpointRef) -> Result<Value, DriverError> {
        let mut state = self.shared.state.lock().await;
        if let Some(name) = state.records.delete_endpoint(&request.endpoint_id) {
            self.shared.links.remove(&name).await?;
        }
        state.save_after_removal();
        self.publish(&state);
        Ok(json!({}))
    }

    /// Connects a container to a network. Docker starts the container's process after this call, so the
    /// network must work by then.
    async fn join(&self, request: &driver_protocol::Join) -> Result<Value, DriverError> {
        let plane = self.wait_for_data_plane().await?;
        let plan = self.shared.state.lock().await.records.join(request, RESOLVER)?;
        let connect = async {
            self.connect_endpoint(&plane, &request.endpoint_id, &plan).await?;
            // Older Engines create the namespace only after this call.
            if !plan.is_first || !container_sockets::exists(Path::new(&request.sandbox_key)) {
                return Ok(());
            }
            let ready = timeout(DATA_PLANE_TIMEOUT, self.wait_for_resolver(plan.address)).await;
            ready.map_err(|_| DriverError::NotApplied("its DNS did not start in time".to_string()))?
        };
        if let Err(error) = connect.await {
            self.disconnect_endpoint(&request.endpoint_id).await?;
            return Err(error);
        }
        if plan.has_route_placeholder {
            let routes = default_routes::add(self.connected_endpoints(), request.endpoint_id.clone());
            tokio::spawn(routes);
        }
        Ok(to_value(&plan.response))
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
                Some(container_dns::Status::Ready) => return Ok(()),
                Some(container_dns::Status::Failed(error)) => return Err(DriverError::NotApplied(error)),
                Some(container_dns::Status::Starting) | None => {}
            }
            if statuses.changed().await.is_err() {
                return Err(DriverError::NotApplied(
                    "the network of this node has stopped".to_string(),
                ));
            }
        }
    }

    async fn connect_endpoint(
        &self,
        plane: &DataPlaneHandle,
        endpoint_id: &str,
        plan: &JoinPlan,
    ) -> Result<(), DriverError> {
        let assignments = plane.desired.borrow().assignments.clone();
        let networks = datapath_tables::networks(&assignments);
        let mut mtu = *plane.mtu.borrow();
        if let Some(network) = networks.get(&plan.network_id) {
            mtu = datapath_tables::container_mtu(network, mtu);
            if network.encrypted {
                wait_for_tunnel(plane).await?;
            }
        }
        let mtu = network_mtu(mtu, plan.mtu.as_deref());
        // The MTU is raised to 1280, because the kernel disables IPv6 below that. If the path's MTU is
        // smaller, the outer packets are fragmented.
        let mtu = if plan.has_v6 { mtu.max(MIN_MTU_V6) } else { mtu };
        let ifindex = self
            .shared
            .links
            .create_endpoint_veth(&plan.host_name, &plan.container_name, plan.address, mtu)
            .await?;
        let mut state = self.shared.state.lock().await;
        state.records.set_ifindex(endpoint_id, ifindex);
        state.save()?;
        self.publish(&state);
        drop(state);
        apply(plane).await
    }

    async fn disconnect_endpoint(&self, endpoint_id: &str) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let joined = state.records.leave(endpoint_id);
        state.save_after_removal();
        self.publish(&state);
        if let Some(joined) = joined {
            let removed = self.shared.links.remove(&joined.host_name).await;
            self.restore_docker_dns(joined);
            removed?;
        }
        Ok(())
    }

    /// Sends a container's DNS queries to Docker's resolver again, if the container has left all our networks
    /// but keeps running.
    fn restore_docker_dns(&self, joined: JoinRecord) {
        let driver = self.clone();
        let namespace = PathBuf::from(&joined.sandbox_key);
        tokio::spawn(async move {
            sleep(NAMESPACE_TEARDOWN_DELAY).await;
            // The lock keeps the container from joining a network again while the DNS rules are removed.
            let state = driver.shared.state.lock().await;
            if state.records.is_joined(&joined.sandbox_key) || !container_sockets::exists(&namespace) {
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

    /// Handles `docker run -p` on an overlay: forwards ports of this node to the container.
    async fn program_ports(
        &self,
        request: &driver_protocol::ProgramConnectivity,
    ) -> Result<Value, DriverError> {
        let bindings = request.port_map().map_err(|source| DriverError::Body {
            operation: "port map".to_string(),
            source,
        })?;
        if bindings.is_empty() {
            return Ok(json!({}));
        }
        let plane = self.wait_for_data_plane().await?;
        let mesh = published_ports(&plane.desired.borrow().assignments);
        let snapshot = self.shared.links.snapshot().await?;
        let mut guard = self.shared.state.lock().await;
        let state = &mut *guard;
        let unknown = || RequestError::UnknownEndpoint(request.endpoint_id.clone());
        let endpoint = state
            .records
            .endpoints
            .get_mut(&request.endpoint_id)
            .ok_or_else(unknown)?;
        let joined = endpoint.joined.as_ref().ok_or_else(unknown)?;
        // Lets connections to 127.0.0.1 reach the container. This is safe, because the firewall blocks
        // packets from the container to the node's loopback.
        sysctl::route_localnet(&joined.host_name, true)?;
        // Docker may repeat this call. A repeated call reserves nothing, because the bindings of a running
        // container never change.
        if endpoint.ports.is_empty() {
            let previous = state.previous_ports.get(&joined.sandbox_key);
            let port_request = PortRequest {
                container: endpoint.address,
                bindings: &bindings,
                previous: previous.map_or(&[], Vec::as_slice),
                mesh: &mesh,
                snapshot: &snapshot,
            };
            endpoint.ports = state.ports.reserve(&port_request).await?;
        }
        state.save()?;
        self.publish(state);
        drop(guard);
        apply(&plane).await?;
        Ok(json!({}))
    }

    async fn revoke_ports(&self, request: &driver_protocol::EndpointRef) -> Result<Value, DriverError> {
        let mut state = self.shared.state.lock().await;
        if let Some(endpoint) = state.records.endpoints.get_mut(&request.endpoint_id) {
            let ports = std::mem::take(&mut endpoint.ports);
            let previous = endpoint
                .joined
                .as_ref()
                .map(|joined| (joined.sandbox_key.clone(), ports));
            state
                .previous_ports
                .extend(previous.filter(|(_, ports)| !ports.is_empty()));
            state.save_after_removal();
            self.publish(&state);
        }
        Ok(json!({}))
    }

    async fn wait_for_data_plane(&self) -> Result<DataPlaneHandle, DriverError> {
        let mut plane = self.shared.data_plane.subscribe();
        let mut startup_error = self.shared.startup_error.subscribe();
        let reason = tokio::select! {
            biased;
            Ok(Some(plane)) = async { plane.wait_for(Option::is_some).await.map(|plane| plane.clone()) } => return Ok(plane),
            Ok(reason) = startup_error.wait_for(Option::is_some) => reason.clone(),
            () = sleep(DATA_PLANE_TIMEOUT) => None,
        };
        Err(DriverError::NotUp(
            reason.unwrap_or_else(|| "see `skep status`".to_string()),
        ))
    }

    fn publish(&self, state: &State) {
        let locals = state.records.connected_endpoints();
        let networks = state.records.local_network_ids();
        publish(&self.shared.locals, Arc::new(locals));
        publish(&self.shared.local_networks, Arc::new(networks));
    }
}

/// Waits until the WireGuard tunnel is up. A container on an encrypted network must not start before its node
/// can encrypt.
async fn wait_for_tunnel(plane: &DataPlaneHandle) -> Result<(), DriverError> {
    let mut tunnel = plane.tunnel.clone();
    let settled = tunnel.wait_for(|tunnel| tunnel.up || tunnel.problem.is_some());
    match timeout(DATA_PLANE_TIMEOUT, settled).await {
        Ok(Ok(tunnel)) if tunnel.up => Ok(()),
        Ok(Ok(tunnel)) => Err(DriverError::NotApplied(
            tunnel.problem.clone().unwrap_or_default(),
        )),
        _ => Err(DriverError::NotApplied(
            "its network is encrypted, and this node's WireGuard does not come up".to_string(),
        )),
    }
}

async fn apply(plane: &DataPlaneHandle) -> Result<(), DriverError> {
    let stopped = || DriverError::NotApplied("the network of this node has stopped".to_string());
    let (reply, response) = oneshot::channel();
    plane.apply.send(reply).await.map_err(|_| stopped())?;
    let result = timeout(DATA_PLANE_TIMEOUT, response).await;
    let result = result.map_err(|_| DriverError::NotApplied("it did not respond in time".to_string()))?;
    result.map_err(|_| stopped())?.map_err(DriverError::NotApplied)
}

fn parse_body<T: DeserializeOwned>(operation: &str, body: &[u8]) -> Result<T, DriverError> {
    serde_json::from_slice(body).map_err(|source| DriverError::Body {
        operation: operation.to_string(),
        source,
    })
}

/// Converts a response to JSON. This always succeeds, because the responses have only string keys.
fn to_value(response: &impl Serialize) -> Value {
    serde_json::to_value(response).unwrap_or_else(|error| json!({ "Err": error.to_string() }))
}
