//! Reads the host's interfaces and firewall rules, for `core/closed_mesh.rs`.

use std::sync::Arc;

use skep_host::io::firewall::{iptables_save, terse_ruleset};
use skep_host::io::{dockerd, system};
use skep_model::Assignments;
use tokio::task::spawn_blocking;

use crate::core::closed_mesh::{forwarded_ports, problem};

/// Describes the rule that closes all published ports. Returns `None` if there is none.
///
/// # Errors
/// The rules, the interfaces or Docker's settings cannot be read.
pub async fn find_problem(assignments: Arc<Assignments>) -> anyhow::Result<Option<String>> {
    let ports = forwarded_ports(&assignments, dockerd::settings()?.lacks_iptables);
    if ports.is_empty() {
        return Ok(None);
    }
    let ruleset = terse_ruleset().await?;
    let filters = iptables_save().await?;
    let mut interfaces = system::interfaces()?;
    interfaces.retain(|interface| interface.addresses.iter().any(|address| address.is_ipv4()));
    let names = Vec::from_iter(interfaces.into_iter().map(|interface| interface.name));
    // A range of published ports can have thousands of them.
    Ok(spawn_blocking(move || problem(&ruleset, &filters, &names, &ports)).await?)
}
