//! Streams the Docker Engine's events about containers and volumes, and about its own configuration and plugins.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::{Stream, TryStreamExt};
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
    /// Streams the events that match `filters`. With `since`, in Unix seconds, past events come first.
    pub(super) fn follow(
        &self,
        filters: &HashMap<&str, Vec<&str>>,
        since: Option<&str>,
    ) -> Result<impl Stream<Item = Result<EventMessage, EngineError>> + use<>, EngineError> {
        let docker = self.client("follow events of", "the Docker Engine")?;
        let mut options = EventsOptionsBuilder::default().filters(filters).build();
        options.since = since.map(String::from);
        let events = docker.events(Some(options));
        Ok(events.map_err(|source| engine_error("follow events of", "the Docker Engine", source)))
    }

    /// Streams changes of the Engine's configuration and plugins. The stream ends when the Engine stops.
    pub fn daemon_events(&self) -> Result<impl Stream<Item = Result<(), EngineError>> + use<>, EngineError> {
        let filters = HashMap::from([("type", vec!["daemon", "plugin"])]);
        Ok(self.follow(&filters, None)?.map_ok(|_| ()))
    }

    /// Streams the names of the volumes that are created or removed from now on. The stream ends when the Engine stops.
    pub fn volume_events(
        &self,
    ) -> Result<impl Stream<Item = Result<String, EngineError>> + use<>, EngineError> {
        let filters = HashMap::from([("type", vec!["volume"]), ("event", vec!["create", "destroy"])]);
        // The request is sent only when the stream is polled. `since` covers the time until then.
        let since = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().to_string();
        let events = self.follow(&filters, Some(&since))?;
        Ok(events.map_ok(|event| event.actor.and_then(|actor| actor.id).unwrap_or_default()))
    }

    /// Streams container events from now on. The stream ends when the Engine stops.
    pub fn events(
        &self,
    ) -> Result<impl Stream<Item = Result<ContainerEvent, EngineError>> + use<>, EngineError> {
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
        let stream = self.follow(&filters, None)?.map_ok(|event| {
            let actor = event.actor.unwrap_or_default();
            let mut attributes = actor.attributes.unwrap_or_default();
            ContainerEvent {
                container_id: actor.id.unwrap_or_default(),
                action: event.action.unwrap_or_default(),
                task_id: attributes.remove(label::TASK_ID).unwrap_or_default().into(),
                exit_code: attributes.get("exitCode").and_then(|code| code.parse().ok()),
            }
        });
        Ok(stream)
    }
}
