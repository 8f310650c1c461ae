//! Connects containers to overlay networks at Docker's request. Waits for the node's network, sets the container's MTU, and handles
//! `docker run -p` (with `network/io/host_ports.rs`). `network/core/records.rs` decides whether an address is accepted.
//!
//! The driver speaks libnetwork's remote driver protocol, with local scope. A handler never calls Docker and never waits for a
//! manager. It changes the driver's records and the node's links. The data plane learns of these changes from [`Driver::locals`].

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skep_common::FileError;
use skep_common::publish::publish;
use skep_docker::core::autostart::{NOT_APPLIED, NOT_UP};
use skep_docker::core::driver_protocol;
use skep_host::causes::chain;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::core::fixed::{MIN_MTU_V6, RESOLVER};
use crate::core::host_ports::PortRecord;
use crate::core::links::{Snapshot, network_mtu};
use crate::core::ports::published_ports;
use crate::core::records::{Bridges, DriverRecords, JoinPlan, JoinRecord, Local, Refusal};
use crate::core::tables;
use crate::io::host_ports::{HostPorts, PortError, PortRequest};
use crate::io::links::{LinkError, Links};
use crate::io::port_proxy::{Aliases, Proxy};
use crate::io::records_file::RecordsFile;
use crate::io::{sandbox, sysctl};
use crate::{Feed, default_routes, resolvers, tunnel};

/// How long a call from Docker waits for the data plane. The data plane normally starts from local files just after the driver.
const PLANE_DEADLINE: Duration = Duration::from_secs(10);

/// An exited container loses its namespace within this time. If the namespace lasts longer, the container is still running.
const ENDED_WITHIN: Duration = Duration::from_millis(300);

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
    Refused(#[from] Refusal),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// What the driver needs from a running network.
#[derive(Debug, Clone)]
pub struct Plane {
    pub desired: watch::Receiver<Feed>,
    /// Asks the network reconciler to apply the current state. It responds once that state is in the kernel.
    pub apply: mpsc::Sender<ApplyRequest>,
    /// MTU of containers' interfaces, in bytes.
    pub mtu: watch::Receiver<u32>,
    pub tunnel: watch::Receiver<tunnel::State>,
    pub resolvers: watch::Receiver<resolvers::Statuses>,
}

/// A request to apply the current state. If that fails, the response is an error message for the user.
pub type ApplyRequest = oneshot::Sender<Result<(), String>>;

/// The Docker network driver behind `skep.sock`. All clones share one state, which lives as long as the process.
#[derive(Debug, Clone)]
pub struct Driver {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    links: Links,
    locals: watch::Sender<Arc<BTreeMap<String, Local>>>,
    twins: watch::Sender<Arc<BTreeMap<String, String>>>,
    aliases: watch::Sender<Aliases>,
    plane: watch::Sender<Option<Plane>>,
    /// The reason why the data plane cannot start for now, if one is known.
    obstacle: watch::Sender<Option<String>>,
}

#[derive(Debug)]
struct State {
    records: DriverRecords,
    file: RecordsFile,
    ports: HostPorts,
    /// The last ports of each container, by sandbox key. Docker moves the ports to another endpoint when the default route changes.
    previous_ports: BTreeMap<String, Vec<PortRecord>>,
}

impl State {
    /// Saves the records after an addition, so that the addition survives a crash.
    fn save(&mut self) -> Result<(), FileError> {
        self.file.save(&self.records)
    }

    /// Releases unused ports and saves the records after a removal. A failure is only logged, because [`Driver::prune`] cleans up later.
    fn keep(&mut self) {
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
            // Discards a Join that an earlier process did not finish.
            if endpoint
                .joined
                .as_ref()
                .is_some_and(|joined| joined.ifindex.is_none())
            {
                endpoint.joined = None;
            }
        }
        let (locals, _) = watch::channel(Arc::default());
        let (twins, _) = watch::channel(Arc::new(records.twin_ids()));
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
            twins,
            aliases,
            plane,
            obstacle: watch::Sender::new(None),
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
    pub fn locals(&self) -> watch::Receiver<Arc<BTreeMap<String, Local>>> {
        self.shared.locals.subscribe()
    }

    /// Maps the Engine's id of each local network to the swarm's id of that network.
    pub fn twins(&self) -> watch::Receiver<Arc<BTreeMap<String, String>>> {
        self.shared.twins.subscribe()
    }

    /// Reserves the recorded ports that are not reserved yet. Returns a message for each port that another process has bound.
    pub async fn restore_ports(&self, snapshot: &Snapshot) -> Vec<String> {
        let state = &mut *self.shared.state.lock().await;
        state.ports.restore(&state.records.endpoints, snapshot)
    }

    pub fn set_aliases(&self, aliases: Aliases) {
        publish(&self.shared.aliases, aliases);
    }

    /// Returns the overlay address of the container that has the alias `client`. Any other address is returned unchanged.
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
        let plane = self.shared.plane.borrow().clone();
        match plane {
            Some(plane) => apply(&plane).await,
            None => Ok(()),
        }
    }

    /// Gives the driver access to the running data plane. `None` means that the data plane has stopped.
    pub fn set_plane(&self, plane: Option<Plane>) {
        self.shared.plane.send_replace(plane);
    }

    /// Sets the reason why the data plane cannot start for now. A call that needs the data plane then fails at once with that reason. Waiting would block Docker, which serves no client until it has tried to start its containers.
    pub fn set_obstacle(&self, obstacle: Option<String>) {
        self.shared.obstacle.send_replace(obstacle);
    }

    /// Marks endpoints whose veth is gone as disconnected. Returns the node's interfaces.
    ///
    /// # Errors
    /// When interfaces cannot be listed.
    pub async fn prune(&self) -> Result<Snapshot, DriverError> {
        // The interfaces are listed under the lock. Otherwise a concurrent Join could add a veth that is missing from the list.
        let mut state = self.shared.state.lock().await;
        let snapshot = self.shared.links.snapshot().await?;
        let changed = state
            .records
            .prune(|name, index| snapshot.by_name(name).is_some_and(|link| link.index == index));
        if changed || state.file.is_behind() {
            state.keep();
        }
        self.publish(&state);
        Ok(snapshot)
    }

    /// Removes the veths of all endpoints when the node leaves its swarm.
    ///
    /// # Errors
    /// The error of the first veth that could not be removed. The other veths are still removed.
    pub async fn unplug_all(&self) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let ids: Vec<String> = state.records.endpoints.keys().cloned().collect();
        let mut result = Ok(());
        for id in ids {
            if let Some(joined) = state.records.leave(&id) {
                result = result.and(self.shared.links.remove(&joined.host_name).await);
                self.release_names(joined);
            }
        }
        state.keep();
        self.publish(&state);
        Ok(result?)
    }

    /// Handles one call from dockerd.
    ///
    /// # Errors
    /// When the call fails. Dockerd shows the error to its user.
    pub async fn call(&self, operation: &str, body: &[u8]) -> Result<Value, DriverError> {
        let done = |()| json!({});
        match operation {
            "Plugin.Activate" => Ok(json!({ "Implements": ["NetworkDriver"] })),
            "NetworkDriver.GetCapabilities" => Ok(json!({ "Scope": "local", "ConnectivityScope": "local" })),
            "NetworkDriver.CreateNetwork" => self.adopt(&read(operation, body)?).await.map(done),
            "NetworkDriver.DeleteNetwork" => {
                self.forget(&read::<driver_protocol::NetworkRef>(operation, body)?.network_id)
                    .await;
                Ok(json!({}))
            }
            "NetworkDriver.CreateEndpoint" => self.create_endpoint(&read(operation, body)?).await,
            "NetworkDriver.DeleteEndpoint" => self.delete_endpoint(&read(operation, body)?).await,
            "NetworkDriver.EndpointOperInfo" => Ok(json!({ "Value": {} })),
            "NetworkDriver.Join" => self.join(&read(operation, body)?).await,
            "NetworkDriver.Leave" => {
                let request: driver_protocol::EndpointRef = read(operation, body)?;
                self.unplug(&request.endpoint_id).await.map(done)
            }
            "NetworkDriver.ProgramExternalConnectivity" => self.program_ports(&read(operation, body)?).await,
            "NetworkDriver.RevokeExternalConnectivity" => self.revoke_ports(&read(operation, body)?).await,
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
    /// When the network does not stand for an overlay, or the records cannot be saved.
    pub async fn adopt(&self, request: &driver_protocol::CreateNetwork) -> Result<(), DriverError> {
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
    pub async fn note_part(&self, engine_id: &str, network_id: &str) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let parts = &mut state.records.parts;
        if parts
            .insert(engine_id.to_string(), network_id.to_string())
            .is_none()
        {
            state.save()?;
            self.publish(&state);
        }
        Ok(())
    }

    /// Maps the Engine's network id to the swarm's network id, for swarm networks that another driver has created on this node.
    pub async fn parts(&self) -> BTreeMap<String, String> {
        self.shared.state.lock().await.records.parts.clone()
    }

    /// Forgets a network that the Engine no longer has.
    pub async fn forget(&self, engine_id: &str) {
        let mut state = self.shared.state.lock().await;
        state.records.delete_network(engine_id);
        state.keep();
        self.publish(&state);
    }

    async fn create_endpoint(&self, request: &driver_protocol::CreateEndpoint) -> Result<Value, DriverError> {
        let plane = self.plane().await?;
        let items = plane.desired.borrow().items.clone();
        let mut state = self.shared.state.lock().await;
        let created = state.records.create_endpoint(&items, request)?;
        state.save()?;
        drop(state);
        Ok(to_value(&created))
    }

    async fn delete_endpoint(&self, request: &driver_protocol::EndpointRef) -> Result<Value, DriverError> {
        let mut state = self.shared.state.lock().await;
        if let Some(name) = state.records.delete_endpoint(&request.endpoint_id) {
            self.shared.links.remove(&name).await?;
        }
        state.keep();
        self.publish(&state);
        Ok(json!({}))
    }

    /// Connects a container to a network. Docker starts the container's process after this call, so the network must work by then.
    async fn join(&self, request: &driver_protocol::Join) -> Result<Value, DriverError> {
        let plane = self.plane().await?;
        let plan = self.shared.state.lock().await.records.join(request, RESOLVER)?;
        let connect = async {
            self.plug(&plane, &request.endpoint_id, &plan).await?;
            // Older Engines create the namespace only after this call.
            if !plan.is_first || !sandbox::is_there(Path::new(&request.sandbox_key)) {
                return Ok(());
            }
            let ready = timeout(PLANE_DEADLINE, self.wait_for_resolver(plan.address)).await;
            ready.map_err(|_| DriverError::NotApplied("its DNS did not start in time".to_string()))?
        };
        if let Err(error) = connect.await {
            self.unplug(&request.endpoint_id).await?;
            return Err(error);
        }
        if plan.has_route_placeholder {
            let routes = default_routes::add(self.locals(), request.endpoint_id.clone());
            tokio::spawn(routes);
        }
        Ok(to_value(&plan.answer))
    }

    /// Waits until the container with this address resolves the swarm's names at 127.0.0.11.
    ///
    /// # Errors
    /// When the container's resolver fails, or the network stops.
    pub async fn wait_for_resolver(&self, address: Ipv4Addr) -> Result<(), DriverError> {
        let mut statuses = self.plane().await?.resolvers;
        loop {
            let locals = self.shared.locals.borrow().clone();
            let local = locals.values().find(|local| local.address == address);
            let status = local.and_then(|local| statuses.borrow().get(&local.container).cloned());
            match status {
                Some(resolvers::Status::Ready) => return Ok(()),
                Some(resolvers::Status::Failed(error)) => return Err(DriverError::NotApplied(error)),
                Some(resolvers::Status::Starting) | None => {}
            }
            if statuses.changed().await.is_err() {
                return Err(DriverError::NotApplied(
                    "the network of this node has stopped".to_string(),
                ));
            }
        }
    }

    async fn plug(&self, plane: &Plane, endpoint_id: &str, plan: &JoinPlan) -> Result<(), DriverError> {
        let items = plane.desired.borrow().items.clone();
        let networks = tables::networks(&items);
        let mut mtu = *plane.mtu.borrow();
        if let Some(network) = networks.get(plan.network_id.as_str()) {
            mtu = tables::mtu_of(network, mtu);
            if network.encrypted {
                tunnelled(plane).await?;
            }
        }
        let mtu = network_mtu(mtu, plan.mtu.as_deref());
        // The MTU is raised to 1280, because the kernel disables IPv6 below that. If the path's MTU is smaller, the outer packets are
        // fragmented.
        let mtu = if plan.has_v6 { mtu.max(MIN_MTU_V6) } else { mtu };
        let ifindex = self
            .shared
            .links
            .plug(&plan.host_name, &plan.container_name, plan.address, mtu)
            .await?;
        let mut state = self.shared.state.lock().await;
        state.records.plugged(endpoint_id, ifindex);
        state.save()?;
        self.publish(&state);
        drop(state);
        apply(plane).await
    }

    async fn unplug(&self, endpoint_id: &str) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let joined = state.records.leave(endpoint_id);
        state.keep();
        self.publish(&state);
        if let Some(joined) = joined {
            let removed = self.shared.links.remove(&joined.host_name).await;
            self.release_names(joined);
            removed?;
        }
        Ok(())
    }

    /// Sends a container's DNS queries to Docker's resolver again, if the container has left all our networks but keeps running.
    fn release_names(&self, left: JoinRecord) {
        let driver = self.clone();
        let namespace = PathBuf::from(&left.sandbox_key);
        tokio::spawn(async move {
            sleep(ENDED_WITHIN).await;
            // The lock keeps the container from joining a network again while the DNS rules are removed.
            let state = driver.shared.state.lock().await;
            if state.records.is_joined(&left.sandbox_key) || !sandbox::is_there(&namespace) {
                return;
            }
            if let Err(error) = sandbox::release_names(&namespace).await {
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
        let plane = self.plane().await?;
        let mesh = published_ports(&plane.desired.borrow().items);
        let snapshot = self.shared.links.snapshot().await?;
        let mut guard = self.shared.state.lock().await;
        let state = &mut *guard;
        let unknown = || Refusal::UnknownEndpoint(request.endpoint_id.clone());
        let endpoint = state
            .records
            .endpoints
            .get_mut(&request.endpoint_id)
            .ok_or_else(unknown)?;
        let joined = endpoint.joined.as_ref().ok_or_else(unknown)?;
        // Lets connections to 127.0.0.1 reach the container. The firewall keeps the container from reaching the loopback.
        sysctl::route_localnet(&joined.host_name, true)?;
        // Docker may repeat the call. The bindings of a running container never change.
        if endpoint.ports.is_empty() {
            let previous = state.previous_ports.get(&joined.sandbox_key);
            let wanted = PortRequest {
                container: endpoint.address,
                bindings: &bindings,
                previous: previous.map_or(&[], Vec::as_slice),
                mesh: &mesh,
                snapshot: &snapshot,
            };
            endpoint.ports = state.ports.reserve(&wanted).await?;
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
            state.keep();
            self.publish(&state);
        }
        Ok(json!({}))
    }

    async fn plane(&self) -> Result<Plane, DriverError> {
        let mut plane = self.shared.plane.subscribe();
        let mut obstacle = self.shared.obstacle.subscribe();
        let why = tokio::select! {
            biased;
            Ok(Some(plane)) = async { plane.wait_for(Option::is_some).await.map(|plane| plane.clone()) } => return Ok(plane),
            Ok(why) = obstacle.wait_for(Option::is_some) => why.clone(),
            () = sleep(PLANE_DEADLINE) => None,
        };
        Err(DriverError::NotUp(
            why.unwrap_or_else(|| "see `skep status`".to_string()),
        ))
    }

    fn publish(&self, state: &State) {
        let (locals, twins) = (state.records.locals(), state.records.twin_ids());
        publish(&self.shared.locals, Arc::new(locals));
        publish(&self.shared.twins, Arc::new(twins));
    }
}

/// Waits until the WireGuard tunnel is up. A container on an encrypted network must not start before its node can encrypt.
async fn tunnelled(plane: &Plane) -> Result<(), DriverError> {
    let mut tunnel = plane.tunnel.clone();
    let settled = tunnel.wait_for(|tunnel| tunnel.up || tunnel.problem.is_some());
    match timeout(PLANE_DEADLINE, settled).await {
        Ok(Ok(tunnel)) if tunnel.up => Ok(()),
        Ok(Ok(tunnel)) => Err(DriverError::NotApplied(
            tunnel.problem.clone().unwrap_or_default(),
        )),
        _ => Err(DriverError::NotApplied(
            "its network is encrypted, and this node's WireGuard does not come up".to_string(),
        )),
    }
}

async fn apply(plane: &Plane) -> Result<(), DriverError> {
    let gone = || DriverError::NotApplied("the network of this node has stopped".to_string());
    let (answer, answered) = oneshot::channel();
    plane.apply.send(answer).await.map_err(|_| gone())?;
    let result = timeout(PLANE_DEADLINE, answered).await;
    let result = result.map_err(|_| DriverError::NotApplied("it did not answer in time".to_string()))?;
    result.map_err(|_| gone())?.map_err(DriverError::NotApplied)
}

fn read<T: DeserializeOwned>(operation: &str, body: &[u8]) -> Result<T, DriverError> {
    serde_json::from_slice(body).map_err(|source| DriverError::Body {
        operation: operation.to_string(),
        source,
    })
}

/// Converts a response to JSON. This always succeeds, because the responses have only string keys.
fn to_value(answer: &impl Serialize) -> Value {
    serde_json::to_value(answer).unwrap_or_else(|error| json!({ "Err": error.to_string() }))
}
