//! Gives a plain container (`docker run --network`, optionally with `--ip`) an address on an attachable
//! network. Frees the address when the container is removed. Returns the errors "not manually attachable" and
//! "Address already in use".

use std::net::IpAddr;
use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::{duplicate, failed_precondition, invalid, not_attachable, not_found, refuse};
use crate::ipam::{self, AddressAllocator, Family, Unavailable};
use crate::network::container_routers;
use crate::state::{ClusterState, Quarantine};

pub fn create(state: &mut ClusterState, at: ApplyContext, c: &CreateAttachment) -> ApplyResult {
    if state.attachments.contains_key(&c.id) || state.tasks.contains_key(c.id.as_str()) {
        return Err(duplicate("attachment", &c.id));
    }
    if !state.nodes.contains_key(&c.node_id) {
        return Err(not_found("node", &c.node_id));
    }
    let network = state
        .networks
        .get(c.network.as_str())
        .or_else(|| state.network_named(&c.network))
        .cloned()
        .ok_or_else(|| not_found("network", &c.network))?;
    if !network.spec.attachable {
        let message = not_attachable(&network.spec.name, &network.spec.labels);
        return Err(refuse(Code::PermissionDenied, message));
    }
    let sources = container_routers::check(state, c.sources.as_ref())?;
    let mut allocator = AddressAllocator::new(state, at.now);
    let mut addresses = Vec::new();
    let requests = Family::ALL.into_iter().zip([&c.address, &c.address_v6]);
    // On a node-local network, the node's Engine allocates the address and handles `--ip`.
    for (family, requested) in requests.filter(|_| !network.spec.is_node_local()) {
        if !requested.is_empty() {
            addresses.push(allocate_requested(&mut allocator, &network, family, requested)?);
        } else if ipam::subnets_of(&network, family).next().is_some() {
            let free = allocator.allocate_one(&network, family);
            let exhausted = || failed_precondition("could not find an available IP");
            addresses.push(free.ok_or_else(exhausted)?);
        }
    }
    let address = addresses.first().copied();
    let attachment = Attachment {
        id: c.id.clone(),
        meta: at.new_meta(),
        node_id: c.node_id.clone(),
        network: NetworkAttachment {
            network_id: network.id.clone(),
            addresses,
            aliases: Vec::new(),
        },
        sources,
        container_id: String::new(),
        names: c.names.clone(),
        links: c.links.clone(),
        name_servers: c.name_servers.clone(),
        stopped: false,
    };
    state.attachments.insert(c.id.clone(), Arc::new(attachment));
    Ok(Applied {
        address,
        ..Default::default()
    })
}

fn allocate_requested(
    allocator: &mut AddressAllocator,
    network: &Network,
    family: Family,
    text: &str,
) -> Result<Address, Rejection> {
    let name = &network.spec.name;
    let address: Option<IpAddr> = text.parse().ok();
    let address = address.filter(|address| Family::from_ip(*address) == family);
    let address = address.ok_or_else(|| invalid(format!("invalid {} address: {text}", family.name())))?;
    allocator
        .allocate_requested(network, address)
        .map_err(|reason| match reason {
            Unavailable::Outside => invalid(format!(
                "no configured subnet of network {name} contains the address {address}"
            )),
            Unavailable::InUse => {
                failed_precondition(format!("Address already in use: {address} on network {name}"))
            }
        })
}

/// Stores the container's id, its name and whether it has stopped, or removes the attachment. Removal is
/// idempotent, because nodes may retry.
pub fn update(state: &mut ClusterState, at: ApplyContext, c: &UpdateAttachment) -> ApplyResult {
    let Some(attachment) = state.attachments.get(&c.id).cloned() else {
        return if c.remove {
            Ok(Applied::default())
        } else {
            Err(not_found("attachment", &c.id))
        };
    };
    if attachment.node_id != c.node_id {
        let message = format!("attachment {} belongs to another node", c.id);
        return Err(refuse(Code::PermissionDenied, message));
    }
    if c.remove {
        free(state, &attachment, &Quarantine::free(at.now));
        return Ok(Applied::default());
    }
    let mut updated = Attachment::clone(&attachment);
    if let Some(container_id) = &c.container_id {
        updated.container_id.clone_from(container_id);
    }
    if let Some(name) = &c.container_name {
        let others = attachment.names.iter().skip(1);
        updated.names = std::iter::once(name).chain(others).cloned().collect();
    }
    updated.stopped = c.stopped.unwrap_or(attachment.stopped);
    if updated != *attachment {
        at.touch(&mut updated.meta);
        state.attachments.insert(c.id.clone(), Arc::new(updated));
    }
    Ok(Applied::default())
}

/// Removes the attachment and frees its addresses. `quarantine` says how long their reuse is delayed.
pub fn free(state: &mut ClusterState, attachment: &Attachment, quarantine: &Quarantine) {
    state.attachments.remove(&attachment.id);
    for address in &attachment.network.addresses {
        state.quarantine(&attachment.network.network_id, *address, quarantine.clone());
    }
}
