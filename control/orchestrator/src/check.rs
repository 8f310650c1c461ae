//! Refuses invalid requests before they are written to the Raft log. `check/` checks services, networks and
//! floating IPs, and `secret_config.rs` checks secrets and configs. `size_limits.rs` refuses objects that are
//! too large.
//!
//! These checks need no state. They never run in `apply`, because a later version may have stricter checks. A
//! manager with that version must still apply an old log exactly as the other managers did.

mod container;
mod floating_ip;
mod network;
pub mod service;

use skep_model::*;

use crate::errors::invalid;
use crate::{labels, secret_config, size_limits};

/// Validates a change before it is written to the Raft log.
///
/// # Errors
/// The change is invalid. The message tells the user why.
pub fn validate_change(change: &Change) -> Result<(), Rejection> {
    size_limits::check(change)?;
    match change {
        Change::InitCluster(c) => validate_cluster(&c.cluster.spec),
        Change::UpdateCluster(c) => c.spec.as_ref().map_or(Ok(()), validate_cluster),
        Change::CreateNode(c) if c.node.id.is_empty() => Err(invalid("node id must be provided")),
        Change::CreateService(c) => validate_service(&c.spec),
        Change::ImportService(c) => {
            let mut specs = c.service.previous_spec.iter().chain([&c.service.spec]);
            specs.try_for_each(validate_service)
        }
        // A rollback needs no check, because the previous spec was already accepted.
        Change::UpdateService(c) if !c.rollback => validate_service(&c.spec),
        Change::CreateNetwork(c) => network::validate_spec(&c.spec),
        Change::CreateFloatingIp(c) => floating_ip::validate_spec(&c.spec),
        Change::CreateSecretOrConfig(c) => secret_config::check_spec(c.kind(), &c.spec),
        Change::UpdateSecretOrConfig(c) if !c.spec.data.is_empty() => {
            secret_config::check_size(c.kind(), &c.spec.data)
        }
        Change::UpdateContent(c) => match &c.data {
            Some(data) => secret_config::check_size(c.kind(), data),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

fn validate_cluster(spec: &ClusterSpec) -> Result<(), Rejection> {
    labels::entries(labels::Scope::Swarm, &spec.labels)
        .try_for_each(labels::Entry::check_value)
        .map_err(invalid)
}

fn validate_service(spec: &ServiceSpec) -> Result<(), Rejection> {
    service::validate_spec(spec)?;
    size_limits::check_service(spec)
}
