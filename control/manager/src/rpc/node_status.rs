//! Turns the status that a node sends in its session into a change of the swarm's state.

use skep_model::*;
use skep_orchestrator::size_limits;

use super::wire::NodeStatus;

impl NodeStatus {
    /// Returns the node's state: `Ready`, or `Unknown` if it cannot take tasks. An `Unknown` node keeps its
    /// tasks and gets no new ones, whereas `Down` would take its tasks away.
    pub(crate) fn state(&self) -> NodeState {
        if self.is_unschedulable {
            NodeState::Unknown
        } else {
            NodeState::Ready
        }
    }

    /// Returns the description of the node's problems (`message`), truncated to the size that the swarm's
    /// state can store.
    pub(crate) fn problems(&self) -> String {
        let mut message = self.message.clone();
        size_limits::truncate_text(&mut message);
        message
    }

    /// Returns the change that records this status in the swarm's state.
    pub(crate) fn report(&self, node_id: &NodeId) -> ReportNode {
        let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
        ReportNode {
            id: node_id.clone(),
            state: Some(self.state().into()),
            message: Some(self.problems()),
            findings: size_limits::truncate_findings(&self.findings),
            description: self.description.clone(),
            address: non_empty(&self.address),
            data_path_address: non_empty(&self.data_path_address),
            lacks_engine: Some(self.lacks_engine),
            max_level: Some(self.newest_level),
            ..Default::default()
        }
    }
}
