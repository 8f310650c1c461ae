//! Tests what clients of the Docker API see: `api` (versions, filters, events, `info`), `logs` (`docker service logs`),
//! `sockets` (builds, copies, terminals), `elsewhere` (the same in tasks of other nodes), `forward` (their ports), `tools`
//! (Ansible, Prometheus, SDKs), `metrics`, `attachments` (plain containers on overlay networks).

pub mod api;
pub mod attachments;
pub mod elsewhere;
pub mod forward;
pub mod logs;
pub mod metrics;
pub mod sockets;
pub mod tools;
