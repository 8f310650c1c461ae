//! Decides which flows this node announces, to which nodes, and when a stored route expires. See
//! `ebpf/common/src/flow_route.rs`.

use std::collections::BTreeMap;

use skep_ebpf_common::flow_state::is_open;
use skep_ebpf_common::hash::{client_hash, flow_hash};
use skep_ebpf_common::{
    Address, Announcement, FLOW_MESH, FlowKey, FlowState, FlowValue, MARK_SILENT, PublishedFlags,
    PublishedValue, RouteKey, RouteValue, Row, SETTLE_TIME_S, TaskValue,
};

use crate::core::backend_rows::{self, Candidate};

/// How long a route lasts without another announcement, in seconds. A node that is no longer in a flow's row
/// (its ranked list of tasks) gets no more announcements for the flow. But the entry node's search may still
/// send the flow's packets to that node for [`SETTLE_TIME_S`], so the route must last that long.
pub const ROUTE_TTL_S: u32 = 2 * SETTLE_TIME_S;

/// Returns the key of a flow's route, with `dedicated` unset. Returns `None` if a single forged packet could
/// have created the flow, because such a flow must not create state on other nodes.
pub fn route_key(key: &FlowKey, value: &FlowValue) -> Option<RouteKey> {
    let is_active = is_open(value) || value.forward.contains(FlowState::SUSTAINED);
    (key.kind == FLOW_MESH && is_active).then_some(RouteKey {
        client: key.client,
        dialed: value.dialed,
        client_port_be: match value.client_port_be {
            0 => key.client_port_be,
            port_be => port_be,
        },
        dialed_port_be: value.dialed_port_be,
        protocol: key.protocol,
        dedicated: 0,
        pad: 0,
    })
}

/// Whether a route has expired. `mark` is the value of `NODE_LIVENESS` for the route's node, or 0. A node
/// cannot announce while its agent is down, so its routes do not expire during that time.
pub fn is_expired(route: &RouteValue, mark: u32, now_s: u32) -> bool {
    now_s > route.announced_s + ROUTE_TTL_S && mark != MARK_SILENT && now_s >= mark
}

/// A service's current tasks, with a cache of their rows.
#[derive(Debug)]
pub struct Service {
    node: u32,
    tasks: Vec<Candidate>,
    /// The indexes of the tasks on `node`.
    local: BTreeMap<Address, u16>,
    rows: BTreeMap<(u64, u32), Row>,
}

impl Service {
    /// Creates an empty cache for `tasks`. `node` is the index of this node.
    pub fn new(node: u32, tasks: &[TaskValue]) -> Self {
        let local = tasks.iter().zip(0..).filter(|(task, _)| task.node == node);
        Self {
            node,
            tasks: tasks.iter().map(Candidate::from).collect(),
            local: local.map(|(task, index)| (task.address, index)).collect(),
            rows: BTreeMap::new(),
        }
    }

    /// Builds the announcements for a flow, each with the node that receives it. `task` is the address of the
    /// flow's task on this node. The result is empty if that task is first in the flow's row.
    ///
    /// The receivers are the nodes that rank above this node in the row, because the flow's packets may reach
    /// those nodes before this one. If the row does not list the task, this node also announces the flow to
    /// itself.
    pub fn announcements(
        &mut self,
        port: &PublishedValue,
        key: RouteKey,
        task: Address,
    ) -> Vec<(u32, Announcement)> {
        let Some(&index) = self.local.get(&task) else {
            return Vec::new();
        };
        let number = row_number(port, &key);
        let row = self.rows.entry((port.seed, number));
        let row = row.or_insert_with(|| backend_rows::row(port.seed, number, &self.tasks));
        let ranked = row
            .tasks
            .iter()
            .filter_map(|index| self.tasks.get(usize::from(*index)));
        let above = ranked.map(|task| task.node).take_while(|node| *node != self.node);
        let local_node = (!row.tasks.contains(&index)).then_some(self.node);
        let announcement = Announcement {
            key,
            task_hash_be: self.tasks[usize::from(index)].task_hash.to_be(),
        };
        above.chain(local_node).map(|node| (node, announcement)).collect()
    }
}

/// The number of a flow's row, as the eBPF programs compute it.
fn row_number(port: &PublishedValue, key: &RouteKey) -> u32 {
    let hash = if !port.flags.contains(PublishedFlags::BY_CLIENT) {
        flow_hash(
            port.seed,
            &key.client,
            key.client_port_be,
            key.dialed_port_be,
            key.protocol,
        )
    } else {
        client_hash(port.seed, &key.client)
    };
    hash as u32 & port.rows_mask
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
