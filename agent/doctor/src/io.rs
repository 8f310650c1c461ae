//! Examines the host for `skep doctor`. Most files gather the facts for one file of `core/`.
//!
//! - [`nightly_backup`]: whether the nightly backup failed.
//! - [`closed_mesh`]: the host's interfaces and firewall rules.
//! - [`docker_rules`]: Docker's bridges, and the host's NAT rules.
//! - [`engine`]: why Docker does not respond, and where it listens.
//! - [`host`]: kernel, disks, time, ports, routes, the node's certificate.

pub mod closed_mesh;
pub mod docker_rules;
pub mod engine;
pub(crate) mod host;
pub mod nightly_backup;
