//! Reads the label `skep.ingress.affinity`, which sends all connections of one client to the same task. The gateway has affinity by
//! default, because each gateway task counts rate limits separately. Behind a proxy, the gateway has no affinity by default. The data
//! plane applies affinity in `ebpf/programs/src/bin/datapath/row.rs`.

use super::gateway;
use super::refusal::invalid;
use super::state::ClusterState;
use crate::model::*;

/// A service label whose value is `client` or `none`.
pub const LABEL: &str = "skep.ingress.affinity";
/// Label of the gateway that lists the proxies in front of the gateway.
const PROXIES: &str = "skep.gateway.trusted-ips";
/// The level that affinity needs: nodes of earlier versions would choose a different task.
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

/// Whether the task is chosen by the client's address alone. An invalid label that was set before [`LEVEL`] is ignored.
pub fn is_by_client(state: &ClusterState, spec: &ServiceSpec) -> bool {
    let asked = spec.labels.get(LABEL).and_then(|text| parse(text));
    state.level() >= LEVEL && asked.unwrap_or_else(|| gateway::is_gateway(spec) && !is_behind_a_proxy(spec))
}

/// The label's value, unless the `old` spec already had that value.
fn newly_asked<'a>(spec: &'a ServiceSpec, old: Option<&ServiceSpec>) -> Option<&'a str> {
    let had = old.and_then(|old| old.labels.get(LABEL));
    let asked = spec.labels.get(LABEL).filter(|text| Some(*text) != had);
    asked.map(String::as_str)
}

/// The level that a change needs. The value `none` works at any level, so users can set it before the gateway's default changes.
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

/// Checks the label of a service. `old` is the spec that an update replaces.
pub fn check(state: &ClusterState, spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), Refused> {
    match newly_asked(spec, old) {
        Some(text) if state.level() >= LEVEL && parse(text).is_none() => Err(invalid(format!(
            "invalid label {LABEL}={text}: expected client or none"
        ))),
        _ => Ok(()),
    }
}
