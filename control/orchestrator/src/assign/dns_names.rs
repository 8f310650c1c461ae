//! Lists the DNS names of one task: its container's name, short id, host name and replica name.
//! `agent/network/src/dns/core/container_table.rs` adds the service's names.

use skep_model::{Task, compose_names};
use skep_template::{TemplateValues, expand};

use crate::gateway::is_gateway_task;
use crate::state::{ClusterState, task_name};

/// The max length of a DNS name (RFC 1035, section 2.3.4).
const MAX_NAME_LEN: usize = 253;

/// Returns the task's DNS names. Reverse lookups return the first name.
pub fn task_dns_names(state: &ClusterState, task: &Task) -> Vec<String> {
    let container = task.status.container.as_ref();
    let short = container.and_then(|container| short_id(&container.container_id));
    let mut names = vec![task_name(task)];
    names.extend(short);
    names.extend(hostname(state, task));
    let service = state.services.get(&task.service_id);
    names.extend(service.and_then(|service| compose_names::replica_name(&service.spec, task.slot)));
    // The gateway has no VIP on the networks that it joins for routes, so the service's name resolves
    // directly to its tasks.
    names.extend(is_gateway_task(task).then(|| task.service.name.clone()));
    names
}

/// Returns the first 12 digits of a container's id. The id comes from a node, which must not be able to
/// report a service's name instead.
pub fn short_id(container_id: &str) -> Option<String> {
    let is_hex = |id: &&str| id.bytes().all(|byte| byte.is_ascii_hexdigit());
    container_id.get(..12).filter(is_hex).map(str::to_string)
}

/// The task's `hostname:`, with its template expanded just as the task's node expands it. `None` if the host
/// name is unset or too long, or if the expansion fails. A failed expansion makes the node reject the task
/// and report the error.
fn hostname(state: &ClusterState, task: &Task) -> Option<String> {
    let template = &task.spec.container.hostname;
    if template.is_empty() {
        return None;
    }
    let description = state.nodes.get(&task.node_id)?.description.as_ref()?;
    let platform = description.platform.clone().unwrap_or_default();
    let name = task_name(task);
    let values = TemplateValues {
        service_id: &task.service_id,
        service_name: &task.service.name,
        service_labels: Some(&task.service.labels),
        node_id: &task.node_id,
        node_hostname: &description.hostname,
        node_os: &platform.os,
        node_architecture: &platform.architecture,
        task_id: &task.id,
        task_name: &name,
        task_slot: match task.slot {
            0 => task.node_id.to_string(),
            slot => slot.to_string(),
        },
    };
    let hostname = expand(template, &values).ok()?;
    (hostname.len() <= MAX_NAME_LEN).then_some(hostname)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_hexadecimal_id_becomes_a_name() {
        assert_eq!(short_id("0123456789abcdef").as_deref(), Some("0123456789ab"));
        assert_eq!(short_id("shop_backend0000"), None);
    }
}
