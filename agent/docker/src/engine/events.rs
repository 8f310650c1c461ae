//! Streams the Docker Engine's events about containers and volumes, and about its own configuration and plugins.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::{Stream, StreamExt};
use skep_model::TaskId;

use super::create::label;
use super::{Engine, EngineError, engine_error};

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

impl Engine {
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

    /// Streams the names of the volumes that are created or removed from now on. The stream ends when the Engine stops.
    pub fn volume_events(
        &self,
    ) -> Result<impl Stream<Item = Result<String, EngineError>> + use<>, EngineError> {
        let docker = self.client("follow events of", "the Docker Engine")?;
        let filters = HashMap::from([("type", vec!["volume"]), ("event", vec!["create", "destroy"])]);
        // The request is sent only when the stream is polled. `since` covers the time until then.
        let since = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
        let options = EventsOptionsBuilder::default()
            .filters(&filters)
            .since(&since)
            .build();
        Ok(docker.events(Some(options)).map(|event| match event {
            Ok(event) => Ok(event.actor.and_then(|actor| actor.id).unwrap_or_default()),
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
                vec![
                    "create",
                    "start",
                    "kill",
                    "die",
                    "destroy",
                    "rename",
                    "pause",
                    "unpause",
                    "health_status",
                ],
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
