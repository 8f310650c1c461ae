//! The commands that create, import, update and remove services.

use prost::Message;

use crate::id::ServiceId;
use crate::object::{Service, Task};
use crate::spec::ServiceSpec;

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct CreateService {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
    #[prost(message, required, tag = "2")]
    pub spec: ServiceSpec,
}

/// Imports a service from Docker Swarm together with its task history. This is a single command, because the
/// planners must never see the service without its history: they would start a database on an empty volume,
/// or run a finished job again.
#[derive(Clone, PartialEq, Message)]
pub struct ImportService {
    /// The service to import. `apply` uses only its id, current and previous spec, published ports, creation
    /// time and `import`.
    #[prost(message, required, tag = "1")]
    pub service: Service,
    /// The service's ended tasks, and the tasks that replace them. A replacement waits for the node that
    /// holds its data.
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<Task>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct UpdateService {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(message, required, tag = "3")]
    pub spec: ServiceSpec,
    /// Whether to roll back. If set, `spec` is ignored, and the current and previous specs are swapped.
    #[prost(bool, tag = "4")]
    pub rollback: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct RemoveService {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
}
