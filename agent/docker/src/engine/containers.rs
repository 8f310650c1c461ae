//! Lists, inspects, creates, starts, stops and removes containers, and connects them to networks.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bollard::models::{
    ContainerInspectResponse, ContainerSummary, EndpointSettings, NetworkConnectRequest,
    NetworkDisconnectRequest,
};
use bollard::query_parameters::{
    CreateContainerOptionsBuilder, ListContainersOptionsBuilder, RemoveContainerOptionsBuilder,
    StopContainerOptionsBuilder,
};
use skep_host::error_format::chain;
use skep_model::{NO_GATEWAY_OPTION, NetworkAttachment};
use tokio::time::Instant;

use super::create::{self, CreateParams, label};
use super::{
    Engine, EngineError, INSPECT_TIMEOUT, MAX_CALL_TIME, WRITE_TIMEOUT, container_state, if_exists,
    ignore_not_found, nested_volumes, with_timeout,
};
use crate::core::container::{Container, Phase};

impl Engine {
    /// Returns the ids of the tasks' containers that have `label` (`key` or `key=value`), including stopped ones.
    pub async fn task_container_ids(&self, label: &str) -> Result<Vec<String>, EngineError> {
        let list = self.list(true, Some(("label", label))).await?;
        Ok(list
            .into_iter()
            .filter(container_state::is_task)
            .filter_map(|c| c.id)
            .collect())
    }

    /// Returns the names of all containers by id, including stopped ones.
    pub async fn container_names(&self) -> Result<BTreeMap<String, Option<String>>, EngineError> {
        let list = self.list(true, None).await?;
        let entry = |container: &ContainerSummary| Some((container.id.clone()?, container_name(container)));
        Ok(list.iter().filter_map(entry).collect())
    }

    /// Ids of the containers that run on a network.
    pub async fn containers_on_network(&self, network_id: &str) -> Result<Vec<String>, EngineError> {
        let list = self.list(false, Some(("network", network_id))).await?;
        Ok(list.into_iter().filter_map(|c| c.id).collect())
    }

    /// Names of the containers that run on a network.
    pub async fn container_names_on_network(&self, network: &str) -> Result<Vec<String>, EngineError> {
        let list = self.list(false, Some(("network", network))).await?;
        Ok(list.iter().filter_map(container_name).collect())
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
        Ok(found.filter_map(|container| container_name(&container)).collect())
    }

    pub(super) async fn list(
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
        self.read("list", "containers", call).await
    }

    /// Inspects a container. See `nested_volumes::resolve_sources` for how the result differs from the Engine's.
    pub async fn inspect(&self, id: &str) -> Result<ContainerInspectResponse, EngineError> {
        let docker = self.client("inspect", id)?;
        let mut container =
            with_timeout("inspect", id, INSPECT_TIMEOUT, docker.inspect_container(id, None)).await?;
        nested_volumes::resolve_sources(&mut container);
        Ok(container)
    }

    /// Lists the containers of all tasks, including those of a swarm that this node has left. List entries
    /// have no process id.
    pub async fn list_task_containers(&self) -> Result<Vec<Container>, EngineError> {
        let start = Instant::now();
        let rows = self.list(true, Some(("label", label::TASK_ID))).await?;
        self.adapt_read_timeout(start.elapsed());
        Ok(rows
            .into_iter()
            .filter_map(container_state::from_summary)
            .collect())
    }

    /// Checks that the Engine can list the tasks' containers, at the cost of one entry.
    pub async fn probe(&self) -> Result<(), EngineError> {
        let docker = self.client("list", "containers")?;
        let filters = HashMap::from([("label", vec![label::TASK_ID])]);
        let options = ListContainersOptionsBuilder::default().filters(&filters).limit(1);
        let call = docker.list_containers(Some(options.build()));
        self.read("list", "containers", call).await.map(drop)
    }

    /// Returns the container if it exists and belongs to a task.
    pub async fn container(&self, id: &str) -> Result<Option<Container>, EngineError> {
        let Some(response) = if_exists(self.inspect(id).await)? else {
            self.databases.lock().remove(id);
            return Ok(None);
        };
        let mut container = container_state::from_inspect(response.clone());
        if let Some(container) = &mut container
            && !matches!(container.phase, Phase::Exited { .. })
        {
            container.databases = self.databases(&response).await?;
        }
        Ok(container)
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
    /// Fails if the container cannot be inspected.
    pub async fn hostname(&self, id: &str) -> Result<String, EngineError> {
        let config = self.inspect(id).await?.config;
        Ok(config.and_then(|config| config.hostname).unwrap_or_default())
    }

    /// The number of networks that the container is on, or will join when it starts.
    ///
    /// # Errors
    /// Fails if the container cannot be inspected.
    pub async fn network_count(&self, id: &str) -> Result<usize, EngineError> {
        let settings = self.inspect(id).await?.network_settings;
        let networks = settings.and_then(|settings| settings.networks);
        Ok(networks.map_or(0, |networks| networks.len()))
    }

    /// Creates a task's container on all its networks. Returns its id. This can take minutes, because the
    /// Engine copies the image's files into empty volumes.
    ///
    /// # Errors
    /// Fails if an Engine call fails. If the container cannot join a network, it is removed again.
    pub async fn create(&self, params: CreateParams) -> Result<String, EngineError> {
        let docker = self.client("create", &params.name)?;
        let options = CreateContainerOptionsBuilder::default()
            .name(&params.name)
            .build();
        let call = docker.create_container(Some(options), params.body);
        let id = with_timeout("create", &params.name, MAX_CALL_TIME, call)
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
    /// others. Its default route stays where it is.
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
        let networks = Vec::from_iter(networks.unwrap_or_default().into_values());
        let present = BTreeSet::from_iter(networks.iter().filter_map(|network| network.network_id.clone()));
        let keeps_route = networks.iter().any(|network| {
            network
                .gateway
                .as_ref()
                .is_some_and(|gateway| !gateway.is_empty())
                && desired
                    .iter()
                    .any(|(id, _)| network.network_id.as_ref() == Some(id))
        });
        // Docker moves the default route to a new network whose name sorts first. After a restart, Engine 29 no
        // longer knows the old route, and fails to replace it.
        let no_gateway = || HashMap::from([(NO_GATEWAY_OPTION.to_string(), "true".to_string())]);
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
                endpoint_config: Some(EndpointSettings {
                    driver_opts: keeps_route.then(no_gateway),
                    ..create::fixed_address_endpoint(attachment)
                }),
            };
            let joined = docker.connect_network(network, request);
            result = result.and(with_timeout("connect to a network", id, WRITE_TIMEOUT, joined).await);
        }
        result
    }

    /// Starts a container. Succeeds if it already runs. The start goes on after a timeout.
    pub async fn start(&self, id: &str) -> Result<(), EngineError> {
        let docker = self.client("start", id)?.with_timeout(MAX_CALL_TIME);
        let container = id.to_string();
        let call = tokio::spawn(async move { docker.start_container(&container, None).await });
        let response = async { call.await.map_err(std::io::Error::from)? };
        with_timeout("start", id, WRITE_TIMEOUT, response).await
    }

    /// Sends the stop signal, then kills after `grace`. Succeeds if the container is already stopped or gone.
    pub async fn stop(&self, id: &str, grace: Duration) -> Result<(), EngineError> {
        let docker = self.client("stop", id)?;
        let seconds = i32::try_from(grace.as_secs()).unwrap_or(i32::MAX);
        let options = StopContainerOptionsBuilder::default().t(seconds).build();
        let call = docker.stop_container(id, Some(options));
        ignore_not_found(with_timeout("stop", id, grace + WRITE_TIMEOUT, call).await)
    }

    /// Removes a container with its anonymous volumes, killing it if it runs. Succeeds if the container is
    /// already gone.
    pub async fn remove(&self, id: &str) -> Result<(), EngineError> {
        let docker = self.client("remove", id)?;
        let options = RemoveContainerOptionsBuilder::default()
            .force(true)
            .v(true)
            .build();
        let call = docker.remove_container(id, Some(options));
        ignore_not_found(with_timeout("remove", id, WRITE_TIMEOUT, call).await)
    }
}

/// The container's own name. Docker also lists one name for each link to the container, such as `/web/db`.
pub(super) fn container_name(container: &ContainerSummary) -> Option<String> {
    let names = container.names.iter().flatten();
    names
        .map(|name| name.trim_start_matches('/'))
        .find(|name| !name.contains('/'))
        .map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_name_ignores_links() {
        let container = ContainerSummary {
            names: Some(vec!["/app/db".into(), "/db".into(), "/web/db".into()]),
            ..ContainerSummary::default()
        };
        assert_eq!(container_name(&container).as_deref(), Some("db"));
    }
}
