//! The context of every request handler: the node, its Docker Engine, and the state that outlives a request.

use std::sync::Arc;

use skep_manager::Manager;
use skep_model::NodeId;
use skep_orchestrator::state::ClusterState;
use tokio_util::sync::CancellationToken;

use crate::daemon::{ApiError, Membership, NodeDaemon};
use crate::dashboard_stream::shared_state::Watch;
use crate::events::history::EventLog;
use crate::io::engine::Engine;
use crate::remote_containers::Execs;
use crate::resource_usage::cache::UsageCache;
use crate::response::require_manager;

pub struct Api {
    pub daemon: Arc<dyn NodeDaemon>,
    pub engine: Engine,
    pub events: EventLog,
    pub execs: Execs,
    pub usage_cache: UsageCache,
    pub watch: Watch,
    pub shutdown: CancellationToken,
}

impl Api {
    /// Returns this node's manager, and a state that includes every write acknowledged by any manager. Fails
    /// without a manager or a leader.
    pub async fn fresh_state(&self) -> Result<(Arc<Manager>, Arc<ClusterState>), ApiError> {
        let manager = require_manager(self.daemon.membership())?;
        manager.barrier().await?;
        let state = manager.state().borrow().clone();
        Ok((manager, state))
    }

    /// This node's id if the node is a manager. Otherwise empty.
    pub fn manager_id(&self) -> NodeId {
        match self.daemon.membership() {
            Membership::Manager(member, _) => member.node_id,
            _ => NodeId::new(),
        }
    }
}
