//! Reads the label `skep.ingress.affinity`, which sends all connections of one client to the same task. The
//! gateway has affinity by default, because each gateway task counts rate limits separately. That default is
//! off if the gateway is behind a proxy. The data plane applies affinity in
//! `ebpf/programs/src/bin/datapath/backend_row.rs`.

use skep_model::*;

use crate::gateway;

/// A service label that sets the affinity. Its value is `client` or `none`.
pub const LABEL: &str = "skep.ingress.affinity";
/// This label on the gateway service lists the proxies in front of the gateway.
pub const TRUSTED_IPS_LABEL: &str = "skep.gateway.trusted-ips";

/// Whether the gateway is behind a proxy. All clients then share the proxy's address, so affinity would send
/// them all to one gateway task and might overload it.
fn is_behind_a_proxy(spec: &ServiceSpec) -> bool {
    let mut labels = spec.labels.iter();
    labels.any(|(key, value)| key.eq_ignore_ascii_case(TRUSTED_IPS_LABEL) && !value.trim().is_empty())
}

/// Whether the service has client affinity, so that the client's address alone selects the task.
pub fn is_by_client(spec: &ServiceSpec) -> bool {
    match spec.labels.get(LABEL).map(String::as_str) {
        Some("client") => true,
        Some("none") => false,
        _ => gateway::is_gateway(spec) && !is_behind_a_proxy(spec),
    }
}
