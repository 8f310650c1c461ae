//! The record of a service: its specs, allocated ports and virtual IPs, and the status of its update or job.

use prost::{Enumeration, Message};

use super::Meta;
use crate::address::Address;
use crate::cron::CronStatus;
use crate::id::{NetworkId, ServiceId, TaskId};
use crate::imported_service::ServiceImport;
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::rolling_update::{UpdateProgress, UpdateState};
use crate::spec::{PortConfig, ServiceSpec};
use crate::time::Timestamp;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct Service {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: ServiceSpec,
    #[prost(message, optional, tag = "4")]
    pub previous_spec: Option<ServiceSpec>,
    /// The service's allocated ports. If the spec leaves a published port at 0, this list has the number that
    /// was chosen for it.
    #[prost(message, repeated, tag = "5")]
    pub ports: Vec<PortConfig>,
    /// The service's virtual IPs: in VIP mode, one for each network and address family. That includes the
    /// ingress network if the service publishes a port through the routing mesh.
    #[prost(message, repeated, tag = "6")]
    pub vips: Vec<VirtualIp>,
    /// The parameters for computing the load-balancing table of the published ports. They never change after
    /// the service is created.
    #[prost(message, required, tag = "7")]
    pub rows: RowsSpec,
    /// Raft index of the last change of `spec` (swarmkit's SpecVersion).
    #[prost(uint64, tag = "8")]
    pub spec_version: u64,
    #[prost(message, optional, tag = "9")]
    pub update_status: Option<UpdateStatus>,
    /// The progress of the current or last update. Absent until the update begins.
    #[prost(message, optional, tag = "10")]
    pub update_progress: Option<UpdateProgress>,
    /// The job's status. Absent unless the service is a job.
    #[prost(message, optional, tag = "11")]
    pub job: Option<JobStatus>,
    /// The Raft index of the last change that a user made to the service. The version in a client's update is
    /// checked against this index. Changes that the swarm itself made later therefore cause no version
    /// conflict.
    #[prost(uint64, tag = "12")]
    pub user_version: u64,
    /// The cron state, while the service has a schedule. Such a service also has a `job`, whatever its mode.
    #[prost(message, optional, tag = "13")]
    pub cron: Option<CronStatus>,
    /// The names in the service's route labels that are bound to the service's own stack, because they were
    /// found there at some time. A bound name is never looked up in other stacks. See
    /// `control/orchestrator/src/gateway/name_bindings.rs`.
    #[prost(message, repeated, tag = "15")]
    pub bound_names: Vec<RouteName>,
    /// The number of the `skep stack deploy` that created the service, if that command did.
    #[prost(uint64, optional, tag = "16")]
    pub first_deployment: Option<u64>,
    /// The services that this service duplicated when it was created. A later change of configs does not make
    /// it differ from them. See `control/orchestrator/src/volume_data/records/duplicates.rs`.
    #[prost(message, repeated, tag = "21")]
    pub originals: Vec<ServiceId>,
    /// Whether an earlier spec had several replicas. Scaling down does not make the service a duplicate.
    #[prost(bool, tag = "22")]
    pub had_several_replicas: bool,
    /// The import state, if the service was imported from Docker Swarm.
    #[prost(message, optional, tag = "20")]
    pub import: Option<ServiceImport>,
}

impl Service {
    /// The state of the service's latest update or rollback.
    pub fn update_state(&self) -> UpdateState {
        let status = self.update_status.as_ref();
        status.map_or(UpdateState::NotStarted, UpdateStatus::state)
    }
}

/// The name of a host, middleware or load balancer that a service's HTTP route labels refer to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct RouteName {
    #[prost(message, required, tag = "1")]
    pub kind: OpenEnum<RouteNameKind>,
    /// The name from the label, converted to lower case.
    #[prost(string, tag = "2")]
    pub name: String,
}

enum_accessors!(RouteName { kind / set_kind: RouteNameKind });

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum RouteNameKind {
    Host = 0,
    Middleware = 1,
    LoadBalancer = 2,
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct UpdateStatus {
    #[prost(message, required, tag = "1")]
    pub state: OpenEnum<UpdateState>,
    #[prost(int64, optional, tag = "2")]
    pub started_at: Option<Timestamp>,
    #[prost(int64, optional, tag = "3")]
    pub completed_at: Option<Timestamp>,
    #[prost(string, tag = "4")]
    pub message: String,
    /// The task that has stopped the update, if any.
    #[prost(message, required, tag = "5")]
    pub task_id: TaskId,
}

enum_accessors!(UpdateStatus { state / set_state: UpdateState });

/// How many times a job has run. Every update of the service runs the job again, unless the service has a
/// schedule.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct JobStatus {
    /// The number of the current run, starting at 0.
    #[prost(uint64, tag = "1")]
    pub iteration: u64,
    #[prost(int64, optional, tag = "2")]
    pub last_execution: Option<Timestamp>,
}

/// The parameters of a service's load-balancing table. A hash of the client selects a *row* of the table, and
/// the row ranks the service's tasks.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RowsSpec {
    #[prost(uint64, tag = "1")]
    pub seed: u64,
    #[prost(uint32, tag = "2")]
    pub rows_log2: u32,
    #[prost(uint32, tag = "3")]
    pub algorithm: u32,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VirtualIp {
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    #[prost(message, required, tag = "2")]
    pub address: Address,
}
