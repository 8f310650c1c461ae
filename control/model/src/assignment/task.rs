//! The assignments of a node's own tasks.

use std::collections::BTreeSet;

use prost::Message;

use crate::address::Address;
use crate::container_spec::Driver;
use crate::copy_on_write::Shared;
use crate::id::{NetworkId, NodeId, ServiceId, TaskId};
use crate::netip;
use crate::object::{NetworkAttachment, TaskState};
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::policy::{WorkloadAssignment, egress_rules_of};
use crate::spec::{Annotations, GenericResource, PortConfig, TaskSpec};
use crate::time::Nanos;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct TaskAssignment {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub service_id: ServiceId,
    #[prost(message, required, tag = "3")]
    pub service: Shared<Annotations>,
    #[prost(uint64, tag = "4")]
    pub slot: u64,
    #[prost(message, required, tag = "5")]
    pub spec: Shared<TaskSpec>,
    #[prost(message, required, tag = "6")]
    pub desired_state: OpenEnum<TaskState>,
    #[prost(message, repeated, tag = "7")]
    pub networks: Vec<NetworkAttachment>,
    #[prost(message, repeated, tag = "8")]
    pub ports: Vec<PortConfig>,
    /// The task's state as the managers know it. The node never reports an earlier state.
    #[prost(message, required, tag = "9")]
    pub observed_state: OpenEnum<TaskState>,
    /// Whether the stop signal may be sent. Set once every reachable node has removed the task from its
    /// network tables.
    #[prost(bool, tag = "10")]
    pub released: bool,
    /// Whether the task starts as part of an update. Unlike a restart or a rollback, it waits for a slow registry.
    #[prost(bool, tag = "46")]
    pub needs_newest_image: bool,
    /// Whether the service has the label `skep.volume.shared` now. `service` has the labels at the task's creation.
    #[prost(bool, tag = "50")]
    pub is_volume_shared: bool,
    /// Whether the task has yet to start, and an older task of its slot still runs on another node. Both have mounts.
    #[prost(bool, tag = "51")]
    pub is_slot_running_elsewhere: bool,
    /// Whether the task starts a service that had no tasks. It waits for a slow registry too, but only if the
    /// node's image came from there.
    #[prost(bool, tag = "80")]
    pub is_first: bool,
    /// The node's host name, for templates.
    #[prost(string, tag = "11")]
    pub node_hostname: String,
    /// The max time to wait for the task's open connections to close before sending the stop signal. 0 if the
    /// service was removed.
    #[prost(int64, tag = "12")]
    pub drain: Nanos,
    /// Like `drain`, but only for connections that still transfer data, and only while another task of the
    /// service gets the new connections. Has no effect unless it is longer than `drain`.
    #[prost(int64, tag = "24")]
    pub transfer_drain: Nanos,
    /// Whether the task counts as running only once it listens on a port. See `runs_when_listening` in
    /// `control/orchestrator/src/update_settings.rs`.
    #[prost(bool, tag = "13")]
    pub runs_when_listening: bool,
    /// The node's generic resources that are assigned to the task.
    #[prost(message, repeated, tag = "14")]
    pub generic: Vec<GenericResource>,
    /// The swarm's default log driver, for a task whose spec names no driver.
    #[prost(message, optional, tag = "15")]
    pub default_log_driver: Option<Driver>,
    /// The client networks that may connect to the task's host-mode ports. If empty, all clients may connect.
    #[prost(message, repeated, tag = "16")]
    pub allowed: Vec<Address>,
    /// The service's current network policy. `None` if the service was removed.
    #[prost(message, optional, tag = "20")]
    pub workload: Option<WorkloadAssignment>,
}

enum_accessors!(TaskAssignment {
    desired_state / set_desired_state: TaskState,
    observed_state / set_observed_state: TaskState,
});

impl TaskAssignment {
    /// Whether the task is on a network whose addresses the node's Engine allocates.
    pub fn has_node_local_network(&self) -> bool {
        self.networks.iter().any(|network| network.addresses.is_empty())
    }

    /// Whether the task works without connection tracking. It does if it is only on overlay networks, and
    /// lacks `NET_ADMIN`, which it would need for its own firewall rules.
    pub fn can_skip_conntrack(&self) -> bool {
        !self.networks.is_empty() && !self.has_node_local_network() && !self.spec.container.has_net_admin()
    }

    /// Whether the task needs Docker's DNS resolver, because it has custom name servers or is on a network
    /// whose names only Docker can resolve.
    pub fn needs_docker_resolver(&self) -> bool {
        // The Engine gets only valid servers. Without any, its resolver would forward queries from the host's
        // namespace, where no egress rule applies.
        let mut servers = self.spec.container.dns.iter().flat_map(|dns| &dns.nameservers);
        servers.any(|server| !server.is_empty() && netip::is_addr(server)) || self.has_node_local_network()
    }

    /// Whether the task's DNS queries must follow the container's own routes. This is true for a container
    /// with `NET_ADMIN`, which may run a VPN, unless the service had egress rules when the task was created.
    pub fn routes_own_dns(&self) -> bool {
        self.spec.container.has_net_admin() && egress_rules_of(&self.service.labels).is_none()
    }

    pub fn network_ids(&self) -> BTreeSet<NetworkId> {
        let networks = self.networks.iter();
        networks.map(|network| network.network_id.clone()).collect()
    }

    /// Whether the task should stop. False for the desired state COMPLETE, because that is the desired state
    /// of a running job task.
    pub fn should_stop(&self) -> bool {
        self.desired_state > TaskState::Complete
    }

    /// The task's slot, or the node's id for a task without a slot (swarmkit template/context.go,
    /// api/naming/naming.go).
    pub fn slot_or_node_id(&self, node_id: &NodeId) -> String {
        match self.slot {
            0 => node_id.to_string(),
            slot => slot.to_string(),
        }
    }

    /// The name that Swarm gives to the task's container.
    pub fn name(&self, node_id: &NodeId) -> String {
        format!(
            "{}.{}.{}",
            self.service.name,
            self.slot_or_node_id(node_id),
            self.id
        )
    }
}

/// A task that has ended and is still in the swarm's history. The node keeps the task's container and log.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct EndedTaskAssignment {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
}
