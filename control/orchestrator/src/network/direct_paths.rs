//! The swarm's switch for direct paths, on which packets go without VXLAN (`skep net direct on`). Each node
//! decides by itself which of its paths are direct.

use crate::state::ClusterState;

/// A swarm label whose only value is `true`.
pub const LABEL: &str = "skep.network.direct";

pub fn is_on(state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    cluster.is_some_and(|cluster| cluster.spec.labels.contains_key(LABEL))
}
