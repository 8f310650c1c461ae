//! The client for the node's Docker Engine. Defines the timeouts, the API versions and the errors for an
//! unresponsive Engine. Also reads the Engine's platform, CPUs, memory, labels, plugins and generic resources
//! for the node's report.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bollard::errors::Error as BollardError;
use bollard::models::{
    ContainerInspectResponse, ContainerSummary, GenericResourcesInner, LocalNodeState, NetworkConnectRequest,
    NetworkDisconnectRequest, PluginsInfo,
};
use bollard::query_parameters::*;
use bollard::{ClientVersion, Docker};
use futures_util::{Stream, StreamExt};
use skep_host::error_format::{chain, redact_passwords};
use skep_model::{GenericResource, NetworkAttachment, NodeDescription, Platform, TaskId};
use tokio::sync::watch;

use crate::core::container::Container;
use crate::core::userns_remap::UsernsRemap;

pub mod backups;
pub mod builtin_images;
mod container_state;
pub mod create;
mod exited_containers;
pub mod image;
pub mod networks;
pub mod shared_pulls;
pub mod volumes;

use create::{CreateParams, label};

/// The name of Skep's network driver, and of the driver's socket.
pub const DRIVER: &str = "skep";
/// Timeout of read-only calls.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of calls such as create and start, which involve the network driver and the disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Oldest and newest supported API versions (1.x). Engine 20.10 has 1.41.
const MIN_API_MINOR: usize = 41;
const MAX_API_MINOR: usize = 48;

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The Engine responded with an error.
    #[error("{message}")]
    Refused {
        operation: &'static str,
        object: String,
        status: u16,
        message: String,
    },
    #[error("{operation} {object}: the Docker Engine does not respond")]
    Unreachable {
        operation: &'static str,
        object: String,
        source: Box<BollardError>,
    },
    #[error("{operation} {object}: no response from the Docker Engine within {seconds} s")]
    Timeout {
        operation: &'static str,
        object: String,
        seconds: u64,
    },
}

impl EngineError {
    /// The HTTP status, if the Engine responded.
    pub fn status(&self) -> Option<u16> {
        match self {
            EngineError::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}

/// The parts of `/info` that the agent uses.
#[derive(Clone, Debug, PartialEq)]
pub struct EngineInfo {
    pub swarm_active: bool,
    /// Containers keep running while the Engine restarts.
    pub live_restore: bool,
    pub storage_driver: String,
    /// The directory in which the Engine stores images and containers.
    pub data_root: PathBuf,
    /// The kernel can limit the memory of containers.
    pub limits_memory: bool,
    pub description: NodeDescription,
}

/// A container event from the Engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerEvent {
    pub container_id: String,
    pub action: String,
    /// The id of the container's task. Empty if the container does not belong to a task.
    pub task_id: TaskId,
    /// The container's exit code. Set only for a `die` event.
    pub exit_code: Option<i64>,
}

/// A Docker Engine client. Connects for each call, because the Engine may restart.
#[derive(Clone, Debug)]
pub struct Engine {
    socket: PathBuf,
    api_minor: Arc<AtomicUsize>,
    remap: watch::Sender<UsernsRemap>,
}

impl Engine {
    pub fn new(socket: PathBuf) -> Engine {
        Engine {
            socket,
            api_minor: Arc::new(AtomicUsize::new(MIN_API_MINOR)),
            remap: watch::Sender::default(),
        }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// The negotiated API version (1.x).
    pub fn api_minor(&self) -> usize {
        self.api_minor.load(Ordering::Relaxed)
    }

    /// The host user and group that a container's root maps to, as of the last [`Engine::info`].
    pub fn remap(&self) -> UsernsRemap {
        *self.remap.borrow()
    }

    fn client(&self, operation: &'static str, object: &str) -> Result<Docker, EngineError> {
        let version = ClientVersion {
            major_version: 1,
            minor_version: self.api_minor(),
        };
        // bollard's own timeout only has to be longer than any of ours.
        Docker::connect_with_unix(&self.socket.to_string_lossy(), 3600, &version)
            .map_err(|source| engine_error(operation, object, source))
    }

    /// Negotiates the API version. Call it whenever the Engine may have been replaced.
    ///
    /// # Errors
    /// Returns an [`EngineError`] if the call fails. The version is then unchanged.
    pub async fn negotiate(&self) -> Result<(), EngineError> {
        let docker = self.client("query the version of", "the Docker Engine")?;
        let version = with_timeout(
            "query the version of",
            "the Docker Engine",
            READ_TIMEOUT,
            docker.version(),
        )
        .await?;
        let newest = version
            .api_version
            .as_deref()
            .and_then(|v| v.strip_prefix("1.")?.parse().ok());
        let newest: usize = newest.unwrap_or(MIN_API_MINOR);
        self.api_minor
            .store(newest.clamp(MIN_API_MINOR, MAX_API_MINOR), Ordering::Relaxed);
        Ok(())
    }

    pub async fn info(&self) -> Result<EngineInfo, EngineError> {
        let docker = self.client("ask", "the Docker Engine")?;
        let info = with_timeout("ask", "the Docker Engine", READ_TIMEOUT, docker.info()).await?;
        let state = info.swarm.as_ref().and_then(|s| s.local_node_state);
        let inactive = matches!(
            state,
            None | Some(LocalNodeState::EMPTY | LocalNodeState::INACTIVE)
        );
        let data_root = PathBuf::from(info.docker_root_dir.unwrap_or_default());
        let security = info.security_options.unwrap_or_default();
        self.remap
            .send_replace(UsernsRemap::from_engine_info(&security, &data_root));
        let labels = info.labels.unwrap_or_default();
        let plugins = plugins(info.plugins.unwrap_or_default());
        let description = NodeDescription {
            hostname: info.name.unwrap_or_default(),
            platform: Some(Platform {
                architecture: info.architecture.unwrap_or_default(),
                os: info.os_type.unwrap_or_default(),
            }),
            nano_cpus: info.ncpu.unwrap_or(0) * 1_000_000_000,
            memory: info.mem_total.unwrap_or(0),
            engine_version: info.server_version.unwrap_or_default(),
            engine_labels: labels
                .iter()
                .filter_map(|l| l.split_once('='))
                .map(to_owned_pair)
                .collect(),
            plugins,
            generic: info
                .generic_resources
                .unwrap_or_default()
                .into_iter()
                .filter_map(generic_resource)
                .collect(),
            ..NodeDescription::default()
        };
        Ok(EngineInfo {
            swarm_active: !inactive,
            live_restore: info.live_restore_enabled.unwrap_or(false),
            storage_driver: info.driver.unwrap_or_default(),
            data_root,
            limits_memory: info.memory_limit.unwrap_or(true),
            description,
        })
    }

    /// Makes the Engine discover the volume plugins that registered through a file. The Engine loads a plugin
    /// on first use, so this function lists the volumes, which uses every plugin.
    ///
    /// The Engine discovers network drivers at the same time, including Skep's. A stale plugin file then does
    /// not delay later list calls.
    pub async fn discover_volume_drivers(&self) -> Result<(), EngineError> {
        let docker = self.client("find drivers of", "the Docker Engine")?;
        let none = HashMap::from([("name", vec!["no volume has this name"])]);
        let options = ListVolumesOptionsBuilder::default().filters(&none).build();
        let call = docker.list_volumes(Some(options));
        with_timeout("find drivers of", "the Docker Engine", WRITE_TIMEOUT, call).await?;
        Ok(())
    }

    /// Returns the ids of all containers, including stopped ones. `label` (`key` or `key=value`) is an
    /// optional filter.
    pub async fn container_ids(&self, label: Option<&str>) -> Result<Vec<String>, EngineError> {
        let list = self.list(true, label.map(|label| ("label", label))).await?;
        Ok(list.into_iter().filter_map(|c| c.id).collect())
    }

    /// Names of the running containers that belong to no task.
    pub async fn running_standalone_containers(&self) -> Result<Vec<String>, EngineError> {
        let list = self.list(false, None).await?;
        let is_task = |container: &ContainerSummary| {
            let labels = container.labels.as_ref();
            labels.is_some_and(|labels| labels.contains_key(label::TASK_ID))
        };
        let plain = list.into_iter().filter(|container| !is_task(container));
        let names = plain.filter_map(|container| container.names?.pop());
        Ok(names
            .map(|name| name.trim_start_matches('/').to_string())
            .collect())
    }

    /// Returns the name and id of each service in the Engine's built-in Swarm mode. Works only on a Swarm
    /// manager.
    pub async fn swarm_services(&self) -> Result<Vec<(String, String)>, EngineError> {
        let docker = self.client("list", "services")?;
        let call = docker.list_services(None::<ListServicesOptions>);
        let services = with_timeout("list", "services", READ_TIMEOUT, call)
            .await?
            .into_iter();
        Ok(services
            .filter_map(|service| Some((service.spec?.name?, service.id?)))
            .collect())
    }

    /// Ids of the containers that run on a network.
    pub async fn containers_on_network(&self, network_id: &str) -> Result<Vec<String>, EngineError> {
        let list = self.list(false, Some(("network", network_id))).await?;
        Ok(list.into_iter().filter_map(|c| c.id).collect())
    }

    /// Names of the running containers that have mounted one of these paths of the host.
    pub async fn containers_that_mount(&self, paths: &[&str]) -> Result<Vec<String>, EngineError> {
        let list = self.list(false, None).await?;
        let has_mounted = |container: &ContainerSummary| {
            let mut mounts = container.mounts.iter().flatten();
            mounts.any(|mount| {
                mount
                    .source
                    .as_deref()
                    .is_some_and(|source| paths.contains(&source))
            })
        };
        let found = list.into_iter().filter(has_mounted);
        let names = found.filter_map(|container| container.names?.into_iter().next());
        Ok(names
            .map(|name| name.trim_start_matches('/').to_string())
            .collect())
    }

    async fn list(
        &self,
        include_stopped: bool,
        filter: Option<(&str, &str)>,
    ) -> Result<Vec<ContainerSummary>, EngineError> {
        let docker = self.client("list", "containers")?;
        let mut options = ListContainersOptionsBuilder::default().all(include_stopped);
        if let Some((key, value)) = filter {
            options = options.filters(&HashMap::from([(key, vec![value])]));
        }
        let call = docker.list_containers(Some(options.build()));
        with_timeout("list", "containers", READ_TIMEOUT, call).await
    }

    pub async fn inspect(&self, id: &str) -> Result<ContainerInspectResponse, EngineError> {
        let docker = self.client("inspect", id)?;
        with_timeout("inspect", id, READ_TIMEOUT, docker.inspect_container(id, None)).await
    }

    /// Lists the containers of all tasks, including those of a swarm that this node has left. List entries
    /// have no process id.
    pub async fn list_task_containers(&self) -> Result<Vec<Container>, EngineError> {
        let rows = self.list(true, Some(("label", label::TASK_ID))).await?;
        Ok(rows
            .into_iter()
            .filter_map(container_state::from_summary)
            .collect())
    }

    /// Returns the container if it exists and belongs to a task.
    pub async fn container(&self, id: &str) -> Result<Option<Container>, EngineError> {
        match self.inspect(id).await {
            Ok(response) => Ok(container_state::from_inspect(response)),
            Err(error) if error.status() == Some(404) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Path of a container's network namespace; None while it has none.
    pub async fn sandbox(&self, id: &str) -> Result<Option<String>, EngineError> {
        let response = self.inspect(id).await?;
        let key = response
            .network_settings
            .and_then(|settings| settings.sandbox_key);
        Ok(key.filter(|key| !key.is_empty()))
    }

    /// The container's host name.
    ///
    /// # Errors
    /// [`EngineError`].
    pub async fn hostname(&self, id: &str) -> Result<String, EngineError> {
        let config = self.inspect(id).await?.config;
        Ok(config.and_then(|config| config.hostname).unwrap_or_default())
    }

    /// Creates a task's container on all its networks. Returns its id.
    ///
    /// # Errors
    /// [`EngineError`]. When a network cannot be joined the container is removed again.
    pub async fn create(&self, params: CreateParams) -> Result<String, EngineError> {
        let docker = self.client("create", &params.name)?;
        let options = CreateContainerOptionsBuilder::default()
            .name(&params.name)
            .build();
        let call = docker.create_container(Some(options), params.body);
        let id = with_timeout("create", &params.name, WRITE_TIMEOUT, call)
            .await?
            .id;
        for (network, mut request) in params.connect {
            request.container = id.clone();
            let joined = with_timeout(
                "connect to a network",
                &params.name,
                WRITE_TIMEOUT,
                docker.connect_network(&network, request),
            );
            if let Err(error) = joined.await {
                if let Err(second) = self.remove(&id).await {
                    tracing::warn!(container = %id, error = %chain(&second), "remove a partially created container");
                }
                return Err(error);
            }
        }
        Ok(id)
    }

    /// Connects a running container to the `desired` networks, by Engine id, and disconnects it from all
    /// others.
    ///
    /// # Errors
    /// Returns the first error, after trying all networks.
    pub async fn connect(
        &self,
        id: &str,
        desired: &[(String, &NetworkAttachment)],
    ) -> Result<(), EngineError> {
        let docker = self.client("inspect", id)?;
        let response = self.inspect(id).await?;
        let networks = response.network_settings.and_then(|settings| settings.networks);
        let networks = networks.unwrap_or_default().into_values();
        let present: BTreeSet<String> = networks.filter_map(|network| network.network_id).collect();
        let mut result = Ok(());
        for network in present
            .iter()
            .filter(|id| !desired.iter().any(|(other, _)| other == *id))
        {
            let request = NetworkDisconnectRequest {
                container: id.to_string(),
                force: None,
            };
            let left = docker.disconnect_network(network, request);
            result = result.and(with_timeout("disconnect from a network", id, WRITE_TIMEOUT, left).await);
        }
        for (network, attachment) in desired.iter().filter(|(id, _)| !present.contains(id)) {
            let request = NetworkConnectRequest {
                container: id.to_string(),
                endpoint_config: Some(create::fixed_address_endpoint(attachment)),
            };
            let joined = docker.connect_network(network, request);
            result = result.and(with_timeout("connect to a network", id, WRITE_TIMEOUT, joined).await);
        }
        result
    }

    pub async fn start(&self, id: &str) -> Result<(), EngineError> {
        let docker = self.client("start", id)?;
        with_timeout("start", id, WRITE_TIMEOUT, docker.start_container(id, None)).await
    }

    /// Sends the stop signal, then kills after `grace`. Succeeds if the container is already stopped or gone.
    pub async fn stop(&self, id: &str, grace: Duration) -> Result<(), EngineError> {
        let docker = self.client("stop", id)?;
        let seconds = i32::try_from(grace.as_secs()).unwrap_or(i32::MAX);
        let options = StopContainerOptionsBuilder::default().t(seconds).build();
        ignore_not_found(
            with_timeout(
                "stop",
                id,
                grace + WRITE_TIMEOUT,
                docker.stop_container(id, Some(options)),
            )
            .await,
        )
    }

    /// Removes a container with its anonymous volumes, killing it if it runs. Succeeds if the container is
    /// already gone.
    pub async fn remove(&self, id: &str) -> Result<(), EngineError> {
        let docker = self.client("remove", id)?;
        let options = RemoveContainerOptionsBuilder::default()
            .force(true)
            .v(true)
            .build();
        ignore_not_found(
            with_timeout(
                "remove",
                id,
                WRITE_TIMEOUT,
                docker.remove_container(id, Some(options)),
            )
            .await,
        )
    }

    /// Streams changes of the Engine's configuration and plugins. The stream ends when the Engine stops.
    pub fn daemon_events(&self) -> Result<impl Stream<Item = Result<(), EngineError>> + use<>, EngineError> {
        let docker = self.client("follow events of", "the Docker Engine")?;
        let filters = HashMap::from([("type", vec!["daemon", "plugin"])]);
        let options = EventsOptionsBuilder::default().filters(&filters).build();
        let stream = docker.events(Some(options));
        Ok(stream.map(|event| match event {
            Ok(_) => Ok(()),
            Err(source) => Err(engine_error("follow events of", "the Docker Engine", source)),
        }))
    }

    /// Streams container events from now on. The stream ends when the Engine stops.
    pub fn events(
        &self,
    ) -> Result<impl Stream<Item = Result<ContainerEvent, EngineError>> + use<>, EngineError> {
        let docker = self.client("follow events of", "the Docker Engine")?;
        let filters = HashMap::from([
            ("type", vec!["container"]),
            (
                "event",
                vec!["create", "start", "die", "destroy", "rename", "health_status"],
            ),
        ]);
        let options = EventsOptionsBuilder::default().filters(&filters).build();
        let stream = docker.events(Some(options)).map(|event| {
            let event =
                event.map_err(|source| engine_error("follow events of", "the Docker Engine", source))?;
            let actor = event.actor.unwrap_or_default();
            let mut attributes = actor.attributes.unwrap_or_default();
            Ok(ContainerEvent {
                container_id: actor.id.unwrap_or_default(),
                action: event.action.unwrap_or_default(),
                task_id: attributes.remove(label::TASK_ID).unwrap_or_default().into(),
                exit_code: attributes.get("exitCode").and_then(|code| code.parse().ok()),
            })
        });
        Ok(stream)
    }
}

fn to_owned_pair((key, value): (&str, &str)) -> (String, String) {
    (key.to_string(), value.to_string())
}

fn ignore_not_found(result: Result<(), EngineError>) -> Result<(), EngineError> {
    match result {
        Err(error) if error.status() == Some(404) => Ok(()),
        other => other,
    }
}

async fn with_timeout<T>(
    operation: &'static str,
    object: &str,
    timeout: Duration,
    call: impl Future<Output = Result<T, BollardError>>,
) -> Result<T, EngineError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(source)) => Err(engine_error(operation, object, source)),
        Err(_) => Err(EngineError::Timeout {
            operation,
            object: object.to_string(),
            seconds: timeout.as_secs(),
        }),
    }
}

fn engine_error(operation: &'static str, object: &str, source: BollardError) -> EngineError {
    let object = object.to_string();
    match source {
        BollardError::DockerResponseServerError { status_code, message } => EngineError::Refused {
            operation,
            object,
            status: status_code,
            message: redact_passwords(&message),
        },
        // An error inside a streamed response whose status was 200.
        BollardError::DockerStreamError { error } => EngineError::Refused {
            operation,
            object,
            status: 200,
            message: error,
        },
        source => EngineError::Unreachable {
            operation,
            object,
            source: Box::new(source),
        },
    }
}

/// Lists the plugins as `Type/Name` in Swarm's order (moby daemon/cluster/executor/container/executor.go
/// `Describe`). Always adds the `overlay` driver, because the Engine knows it only as `skep`, and lists it
/// only after a network has used it.
fn plugins(info: PluginsInfo) -> Vec<String> {
    let kinds = [
        ("Authorization", info.authorization),
        ("Log", info.log),
        ("Network", info.network),
        ("Volume", info.volume),
    ];
    let reported = kinds.into_iter().flat_map(|(kind, names)| {
        let names = names.unwrap_or_default().into_iter();
        names.map(move |name| format!("{kind}/{name}"))
    });
    let skep_driver = format!("Network/{DRIVER}");
    let reported = reported.filter(|name| *name != skep_driver);
    let all: BTreeSet<String> = reported.chain(["Network/overlay".to_string()]).collect();
    all.into_iter().collect()
}

/// Converts a generic resource that the Engine reports. Returns `None` if the resource is neither discrete
/// nor named.
fn generic_resource(reported: GenericResourcesInner) -> Option<GenericResource> {
    match (reported.discrete_resource_spec, reported.named_resource_spec) {
        (Some(discrete), _) => Some(GenericResource {
            kind: discrete.kind?,
            name: None,
            amount: discrete.value?,
        }),
        (None, Some(named)) => Some(GenericResource {
            kind: named.kind?,
            name: Some(named.value?),
            amount: 0,
        }),
        (None, None) => None,
    }
}

#[cfg(test)]
mod tests {
    use skep_host::error_format::chain;

    use super::*;

    #[test]
    fn skep_driver_is_reported_as_overlay() {
        let info = PluginsInfo {
            network: Some(["bridge", DRIVER].map(String::from).to_vec()),
            ..PluginsInfo::default()
        };
        assert_eq!(plugins(info), ["Network/bridge", "Network/overlay"]);
    }

    #[tokio::test]
    async fn errors_hide_library_messages() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("engine.sock");
        // The socket exists, but nobody listens on it.
        tokio::net::UnixSocket::new_stream()
            .unwrap()
            .bind(&socket)
            .unwrap();
        let text = chain(&Engine::new(socket).info().await.unwrap_err());
        assert_eq!(
            text,
            "ask the Docker Engine: the Docker Engine does not respond: connection refused"
        );
    }
}
