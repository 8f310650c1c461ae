//! Serves the history of flows: `GET /skep/node/flows/history?since=24h` for this node, and
//! `GET /skep/flows/history?since=24h` for all nodes. A node that contributes nothing gets a warning.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_model::{FLOW_RETENTION, FlowHistory, Nanos, NodeId, NodeState};
use tokio::time::timeout;

use crate::core::query::Query;
use crate::daemon::ApiError;
use crate::response::{ApiResult, bad_request, ok, require_manager, unavailable};
use crate::{Api, remote_containers};

const NODE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// The max size of a node's response, in bytes.
const MAX_NODE_RESPONSE: usize = 8 << 20;
/// The max number of flows of all nodes. Each node gets an equal share.
const MAX_FLOWS: usize = 65_536;

pub async fn show_local(api: &Api, query: &Query) -> ApiResult {
    ok(&api.daemon.flow_history(parse_age(query.get("since"))?).await?)
}

pub async fn show_all(api: &Api, query: &Query) -> ApiResult {
    let age = parse_age(query.get("since"))?;
    let manager = require_manager(api.daemon.membership())?;
    let state = manager.state().borrow().clone();
    let share = MAX_FLOWS / state.ready_nodes().count().max(1);
    let mut requests = Vec::new();
    for node in state.nodes.values() {
        let is_ready = node.state() == NodeState::Ready;
        let name = node
            .description
            .as_ref()
            .map_or(node.id.as_str(), |about| about.hostname.as_str());
        let name = name.to_string();
        let node_id = node.id.clone();
        requests.push(async move {
            let history = match is_ready {
                true => timeout(NODE_TIMEOUT, fetch(api, &node_id, age)).await.ok(),
                false => None,
            };
            let history = history.unwrap_or_else(|| Err(unavailable("it does not respond")));
            (node_id, contribution(&name, history, share))
        });
    }
    let mut responses = stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    let mut all = FlowHistory::default();
    while let Some((node_id, history)) = responses.next().await {
        if is_missing(&history) {
            let tasks = state.tasks.values().filter(|task| task.node_id == node_id);
            let services = tasks.filter_map(|task| state.services.get(&task.service_id));
            all.unobserved_services
                .extend(services.map(|service| service.spec.name.clone()));
        }
        all.flows.extend(history.flows);
        all.warnings.extend(history.warnings);
    }
    all.warnings.sort();
    all.unobserved_services.sort();
    all.unobserved_services.dedup();
    ok(&all)
}

/// Whether the node did not respond, or records no history. An idle node has no warning.
fn is_missing(history: &FlowHistory) -> bool {
    history.flows.is_empty() && !history.warnings.is_empty()
}

fn parse_age(text: &str) -> Result<Nanos, ApiError> {
    let age = skep_model::duration::parse(text).filter(|age| (1..=FLOW_RETENTION).contains(age));
    age.ok_or_else(|| bad_request("'since' must be a duration of at most 7d, such as 24h"))
}

async fn fetch(api: &Api, node_id: &NodeId, age: Nanos) -> Result<FlowHistory, ApiError> {
    if api.manager_id() == node_id {
        return api.daemon.flow_history(age).await;
    }
    let path = format!("/skep/node/flows/history?since={age}ns");
    remote_containers::get_json(api, node_id, &path, MAX_NODE_RESPONSE).await
}

/// Limits a node's history to its newest `share` flows, and marks everything with the node's name. A worker
/// therefore cannot displace or imitate another node.
fn contribution(name: &str, history: Result<FlowHistory, ApiError>, share: usize) -> FlowHistory {
    let mut history = history.unwrap_or_else(|error| FlowHistory {
        flows: Vec::new(),
        warnings: vec![format!("its history is missing: {}", error.message)],
        ..FlowHistory::default()
    });
    history.warnings.truncate(1);
    if history.flows.len() > share {
        history.flows.sort_by_key(|flow| Reverse(flow.at));
        history.flows.truncate(share);
        history
            .warnings
            .push(format!("only its newest {share} flows are included"));
    }
    for flow in &mut history.flows {
        flow.node = name.to_string();
    }
    for warning in &mut history.warnings {
        *warning = format!("node {name}: {warning}");
    }
    history
}

#[cfg(test)]
mod tests {
    use skep_model::Flow;

    use super::*;

    #[test]
    fn the_age_is_at_most_a_week() {
        assert_eq!(parse_age("7d").unwrap(), FLOW_RETENTION);
        for text in ["", "0", "8d", "yesterday"] {
            assert_eq!(parse_age(text).unwrap_err().status, 400, "{text}");
        }
    }

    #[test]
    fn missing_flows_cause_a_warning() {
        let flow = |at, node: &str| Flow {
            at,
            node: node.to_string(),
            ..Flow::default()
        };
        let history = FlowHistory {
            flows: vec![flow(1, "n1"), flow(2, "other")],
            ..FlowHistory::default()
        };
        let limited = contribution("n1", Ok(history), 1);
        assert_eq!(limited.flows, [flow(2, "n1")]);
        assert_eq!(
            limited.warnings,
            ["node n1: only its newest 1 flows are included"]
        );
        let missing = contribution("n2", Err(unavailable("no route")), 1);
        assert_eq!(missing.warnings, ["node n2: its history is missing: no route"]);
        assert!(is_missing(&missing));
        assert!(!is_missing(&limited) && !is_missing(&FlowHistory::default()));
    }
}
