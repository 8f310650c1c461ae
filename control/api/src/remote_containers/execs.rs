//! Remembers on which node each `docker exec` was created. This is needed because the client's later requests
//! contain only the exec's id. Those requests start the command, resize the terminal and read the exit code.

use std::collections::VecDeque;
use std::sync::Arc;

use hyper::StatusCode;
use parking_lot::Mutex;
use skep_model::NodeId;

use crate::daemon::ApiError;
use crate::response::api_error;

/// The max number of remembered execs. Once an exec is evicted, its client can no longer read its exit code.
const MAX_EXECS: usize = 5_000;

#[derive(Default)]
pub struct Execs(Mutex<VecDeque<(String, Arc<RemoteContainer>)>>);

impl Execs {
    pub fn add(&self, id: &str, remote: &Arc<RemoteContainer>) {
        let mut commands = self.0.lock();
        if commands.len() == MAX_EXECS {
            commands.pop_front();
        }
        commands.push_back((id.to_string(), Arc::clone(remote)));
    }

    pub fn get(&self, id: &str) -> Option<Arc<RemoteContainer>> {
        let commands = self.0.lock();
        let found = commands.iter().rev().find(|(exec_id, _)| exec_id == id);
        found.map(|(_, remote)| Arc::clone(remote))
    }
}

/// A task's container on another node.
pub struct RemoteContainer {
    pub(super) node_id: NodeId,
    pub(super) node: String,
    pub(super) container_id: String,
    /// The task's name.
    pub(super) name: String,
}

impl RemoteContainer {
    pub(super) fn bad_gateway(&self, reason: &str) -> ApiError {
        let text = format!("{} on node {}: {reason}", self.name, self.node);
        api_error(StatusCode::BAD_GATEWAY, text)
    }
}
