//! Combines the entries of all features into the data plane's tables.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use skep_ebpf_loader::{GwbridgeEntry, Tables};
use skep_model::Assignments;

use crate::access::core::{allow_lists, deny_list};
use crate::core::constants::RESOLVER;
use crate::core::ports::Port;
use crate::encryption::core::tunnel::is_mesh_encrypted;
use crate::floating_ip::core::placement::{self, Placements};
use crate::links::core::uplinks::Uplinks;
use crate::mesh::core::entries::{self as mesh, MeshInputs};
use crate::mesh::core::source_ports;
use crate::overlay::core::entries::{self as overlay, Members, Nodes, OverlayInputs};
use crate::peers::core::peer_addresses;
use crate::policy::core::rules;

#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub overlay: OverlayInputs<'a>,
    pub uplinks: &'a Uplinks,
    /// See [`MeshInputs::occupied_ports`].
    pub occupied_ports: &'a BTreeSet<Port>,
    /// For each floating IP, this node's interface for that address.
    pub floating_ip_interfaces: &'a Placements,
    pub gwbridge: Option<&'a GwbridgeEntry>,
    /// See [`crate::NetworkConfig::data_path_address`].
    pub data_path_address: IpAddr,
}

/// The data plane's tables, and a message for each network or port that had to be left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuildOutput {
    pub tables: Tables,
    pub problems: Vec<String>,
}

/// Builds all tables without reusing anything. `reconciler/core/incremental.rs` must give the same result.
#[cfg(test)]
pub fn build(inputs: &Inputs<'_>) -> BuildOutput {
    let members = overlay::members(&inputs.overlay, inputs.overlay.assignments);
    build_with(inputs, overlay::nodes(&inputs.overlay), members)
}

/// Builds the tables from the given nodes and members, and the entries of all other features.
pub fn build_with(inputs: &Inputs<'_>, nodes: Nodes, members: Members) -> BuildOutput {
    let OverlayInputs {
        assignments,
        health,
        locals,
        ..
    } = inputs.overlay;
    let mut problems = Vec::new();
    let mut tables = Tables {
        nodes: nodes.entries,
        node_addresses: nodes.addresses,
        unconfirmed_addresses: nodes.unconfirmed,
        endpoints: members.endpoints,
        services: members.services,
        uplinks: inputs.uplinks.entries.clone(),
        other_addresses: inputs.uplinks.other_addresses.clone(),
        gwbridge: inputs.gwbridge.cloned(),
        source_ports: source_ports::entries(assignments, locals),
        floating_ips: placement::entries(inputs.floating_ip_interfaces),
        mesh_encrypted: is_mesh_encrypted(assignments),
        has_direct_paths: assignments.swarm.as_ref().is_some_and(|swarm| swarm.direct_paths),
        metrics_port: metrics_port(assignments),
        policy: rules::compile(assignments, locals),
        ..Tables::default()
    };
    overlay::add_entries(&inputs.overlay, &mut tables, &mut problems);
    peer_addresses::add_nat_addresses(
        &mut tables,
        assignments,
        health.self_index,
        inputs.data_path_address,
    );
    let ports = MeshInputs {
        assignments,
        health,
        occupied_ports: inputs.occupied_ports,
    };
    mesh::add_entries(&ports, &mut tables, &mut problems);
    allow_lists::add_host_entries(assignments, &mut tables);
    if !assignments.deny_list.is_empty() {
        deny_list::mark_ports(&mut tables);
    }
    BuildOutput { tables, problems }
}

/// Returns the port on which containers can fetch this node's metrics from the link-local address `RESOLVER`.
/// Returns `None` if metrics are off or are served on another address.
fn metrics_port(assignments: &Assignments) -> Option<u16> {
    let metrics = assignments.swarm.as_ref()?.metrics.as_ref()?;
    let listen: SocketAddr = metrics.listen.parse().ok()?;
    (listen.ip().is_unspecified() || listen.ip() == RESOLVER).then_some(listen.port())
}

#[cfg(test)]
mod tests;
