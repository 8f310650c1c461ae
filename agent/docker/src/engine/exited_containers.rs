//! Queries the Docker Engine for exited containers, and for the reason why their restart failed.

use bollard::models::{ContainerStateStatusEnum, RestartPolicyNameEnum};

use super::{Engine, EngineError, if_exists};
use crate::core::autostart::ExitedContainer;

impl Engine {
    /// Ids of the containers that have run before and do not run now.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn exited_ids(&self) -> Result<Vec<String>, EngineError> {
        let list = self.list(true, Some(("status", "exited"))).await?;
        Ok(list.into_iter().filter_map(|container| container.id).collect())
    }

    /// Inspects an exited container. Returns `None` if the container is running or gone.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn exited(&self, id: &str) -> Result<Option<ExitedContainer>, EngineError> {
        use RestartPolicyNameEnum as Policy;

        let Some(response) = if_exists(self.inspect(id).await)? else {
            return Ok(None);
        };
        let policy = response.host_config.and_then(|host| host.restart_policy?.name);
        let state = response
            .state
            .filter(|state| state.status == Some(ContainerStateStatusEnum::EXITED));
        Ok(state.map(|state| ExitedContainer {
            has_restart_policy: !matches!(policy, None | Some(Policy::EMPTY | Policy::NO)),
            error: state.error.unwrap_or_default(),
        }))
    }
}
