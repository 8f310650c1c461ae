//! Keeps addresses that Docker 29 cannot parse out of responses (see [`skep_model::netip`]). One such value
//! would make `docker service ls` or `docker network ls` fail for the whole swarm.
//!
//! Requests with such values are refused. But a backup is restored without checks, a node reports its own
//! address, and an old Engine has its own formats.

use std::borrow::Cow;

use serde_json::Value;
use skep_model::{ServiceSpec, TaskSpec, netip};

/// Returns `text` if it is a `netip.Addr`, and otherwise the empty string, which stands for no address.
pub fn addr(text: &str) -> &str {
    if netip::is_addr(text) { text } else { "" }
}

/// Like [`addr`], for a `netip.Prefix`.
pub fn prefix(text: &str) -> &str {
    if netip::is_prefix(text) { text } else { "" }
}

/// Returns the spec without invalid name servers. Copies the spec only if it has one.
pub fn service_spec(spec: &ServiceSpec) -> Cow<'_, ServiceSpec> {
    let mut shown = Cow::Borrowed(spec);
    if has_invalid_name_server(&spec.task) {
        remove_invalid_name_servers(&mut shown.to_mut().task);
    }
    shown
}

/// Returns a copy of the spec without invalid name servers.
pub fn task_spec(spec: &TaskSpec) -> TaskSpec {
    let mut shown = spec.clone();
    if has_invalid_name_server(spec) {
        remove_invalid_name_servers(&mut shown);
    }
    shown
}

fn has_invalid_name_server(spec: &TaskSpec) -> bool {
    let mut servers = spec.container.dns.iter().flat_map(|dns| &dns.nameservers);
    servers.any(|server| !netip::is_addr(server))
}

fn remove_invalid_name_servers(spec: &mut TaskSpec) {
    if let Some(dns) = &mut spec.container.dns {
        dns.nameservers.retain(|server| netip::is_addr(server));
    }
}

/// Removes the prefix length from the gateways of one of the Engine's networks. Engine 20.10 shows an IPv6
/// gateway as `fd00::1/64` (moby daemon/network.go `buildIpamResources`). Returns whether one was changed.
pub fn trim_gateways(network: &mut Value) -> bool {
    let mut is_changed = false;
    let configs = network.pointer_mut("/IPAM/Config").and_then(Value::as_array_mut);
    for config in configs.into_iter().flatten() {
        if let Some(Value::String(gateway)) = config.get_mut("Gateway")
            && let Some(slash) = gateway.find('/')
        {
            gateway.truncate(slash);
            is_changed = true;
        }
    }
    is_changed
}
