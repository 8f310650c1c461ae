//! Reads the label `skep.ingress.affinity`, which sends all connections of one client to the same task. The gateway has affinity by
//! default, because each gateway task counts rate limits separately. That default is off if the gateway is behind a proxy. The data
//! plane applies affinity in `ebpf/programs/src/bin/datapath/row.rs`.

use super::gateway;
use super::state::ClusterState;
use crate::model::*;

/// A service label whose value is `client` or `none`.
pub const LABEL: &str = "skep.ingress.affinity";
/// This label on the gateway service lists the proxies in front of the gateway.
const PROXIES: &str = "skep.gateway.trusted-ips";
/// The swarm level that affinity needs. Nodes with an older version of Skep would choose a different task for the same client.
const LEVEL: u32 = 4;

fn parse(text: &str) -> Option<bool> {
    match text {
        "client" => Some(true),
        "none" => Some(false),
        _ => None,
    }
}

/// All clients behind a proxy share the proxy's address. Affinity would send them all to one gateway task and might overload it.
fn is_behind_a_proxy(spec: &ServiceSpec) -> bool {
    let mut labels = spec.labels.iter();
    labels.any(|(key, value)| key.eq_ignore_ascii_case(PROXIES) && !value.trim().is_empty())
}

/// Whether the client's address alone selects the task. Ignores an invalid label, which may have been set before [`LEVEL`].
pub fn is_by_client(state: &ClusterState, spec: &ServiceSpec) -> bool {
    let asked = spec.labels.get(LABEL).and_then(|text| parse(text));
    state.level() >= LEVEL && asked.unwrap_or_else(|| gateway::is_gateway(spec) && !is_behind_a_proxy(spec))
}

/// Returns the value of the affinity label in `spec`, or `None` if `old` already had the same value.
fn newly_asked<'a>(spec: &'a ServiceSpec, old: Option<&ServiceSpec>) -> Option<&'a str> {
    let had = old.and_then(|old| old.labels.get(LABEL));
    let asked = spec.labels.get(LABEL).filter(|text| Some(*text) != had);
    asked.map(String::as_str)
}

/// The swarm level that a change needs. The value `none` needs no level, so users can opt out before the gateway's default changes.
pub fn needed(state: &ClusterState, change: &Change) -> u32 {
    let asked = match change {
        Change::CreateService(c) => newly_asked(&c.spec, None),
        Change::UpdateService(c) if !c.rollback => {
            newly_asked(&c.spec, state.services.get(&c.id).map(|old| &old.spec))
        }
        _ => None,
    };
    match asked {
        Some(text) if parse(text) != Some(false) => LEVEL,
        _ => 1,
    }
}
