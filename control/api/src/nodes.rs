//! Handles `docker node ls` (with filters), `inspect`, `update`, `promote`, `demote` and `rm`. Decides when a
//! manager is shown as unreachable. Refuses a demotion that would lose the quorum. Limits how long a
//! promotion or removal waits for an earlier demotion.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::USER_AGENT;
use hyper::{HeaderMap, StatusCode};
use skep_manager::Manager;
use skep_model::{Change, Node, NodeId, NodeSpec, NodeState, RemoveNode, Role, StringEnum, UpdateNode};
use skep_orchestrator::ipam::Subnets;
use skep_orchestrator::labels::Scope;
use skep_orchestrator::state::ClusterState;

use crate::core::dto::Labels;
use crate::core::dto::node::{ManagerStatus, NodeDto, TlsInfos, node_dto};
use crate::core::name_lookup;
use crate::core::query::Query;
use crate::response::{
    ApiResult, bad_request, empty, filters, json_array, lookup, ok, read_json, require_manager, version_index,
};
use crate::{Api, label_checks};

/// How long a promotion or removal waits for the end of a demotion.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether to show the node as a manager. True for a Raft member, and for a manager that left without being
/// demoted. False for a promoted node whose manager has not started yet.
pub(super) fn is_manager(node: &Node) -> bool {
    node.raft_id != 0 && (!node.manager_address.is_empty() || node.state() == NodeState::Down)
}

/// Whether a manager node is reachable. A node that left the swarm has no manager address, and counts as
/// unreachable.
fn is_reachable(manager: &Manager, node: &Node) -> bool {
    !node.manager_address.is_empty() && manager.is_reachable(node.raft_id)
}

/// The kind of client that lists nodes. It determines which manager statuses the response may contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientKind {
    /// The `docker` CLI, which can print any string as a manager's status.
    Cli,
    /// Any other API client. It may understand only the three status values that Swarm has.
    Program,
}

impl ClientKind {
    pub fn from_headers(headers: &HeaderMap) -> ClientKind {
        match headers.get(USER_AGENT) {
            Some(agent) if agent.as_bytes().starts_with(b"Docker-Client/") => ClientKind::Cli,
            _ => ClientKind::Program,
        }
    }
}

fn to_dto<'a>(
    manager: &Manager,
    tls: Option<&'a TlsInfos>,
    subnets: &Subnets,
    node: &Node,
    client: ClientKind,
) -> NodeDto<'a> {
    let leader = manager.leader().borrow().clone();
    let joining = manager.join_progress(node.raft_id);
    let status = is_manager(node).then(|| ManagerStatus {
        leader: leader.is_some_and(|leader| leader.raft_id == node.raft_id),
        reachability: match joining {
            Some(percent) if client == ClientKind::Cli => format!("joining ({percent}%)"),
            Some(_) => "unknown".to_string(),
            None if is_reachable(manager, node) => "reachable".to_string(),
            None => "unreachable".to_string(),
        },
        addr: node.manager_address.clone(),
    });
    let mut notes = subnets.overlaps(node);
    notes.extend(
        joining.map(|percent| format!("joins as a manager, and has copied {percent}% of the swarm's data")),
    );
    node_dto(node, tls, status, notes)
}

pub fn list(api: &Api, query: &Query, client: ClientKind) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let filters = filters(
        query,
        &["id", "name", "label", "node.label", "role", "membership"],
    )?;
    for role in filters.get("role") {
        Role::parse(role).ok_or_else(|| bad_request(format!("Invalid role filter: '{role}'")))?;
    }
    for membership in filters.get("membership") {
        if !["accepted", "pending"].contains(&membership.as_str()) {
            return Err(bad_request(format!("Invalid membership filter: '{membership}'")));
        }
    }
    let state = manager.state().borrow().clone();
    let none = Labels::new();
    let nodes = state.nodes.values().filter(|node| {
        let description = node.description.as_ref();
        filters.matches_prefix("id", &node.id)
            && filters.matches_prefix("name", description.map_or("", |d| d.hostname.as_str()))
            && filters.matches_labels("label", description.map_or(&none, |d| &d.engine_labels))
            && filters.matches_labels("node.label", &node.spec.labels)
            && filters.matches_exact("role", node.spec.role().as_str())
            && filters.matches_exact("membership", "accepted")
    });
    let subnets = Subnets::from_state(&state);
    let tls = state.cluster.as_deref().map(TlsInfos::new);
    json_array(nodes.map(|node| to_dto(&manager, tls.as_ref(), &subnets, node, client)))
}

pub async fn inspect(api: &Api, reference: &str, client: ClientKind) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (state, node) = lookup(&manager, |state| name_lookup::node(state, reference)).await?;
    let tls = state.cluster.as_deref().map(TlsInfos::new);
    ok(&to_dto(
        &manager,
        tls.as_ref(),
        &Subnets::from_state(&state),
        &node,
        client,
    ))
}

pub async fn update(api: &Api, reference: &str, body: Incoming, query: &Query) -> ApiResult {
    let spec: NodeSpec = read_json(body).await?;
    let version = version_index(query, "node")?;
    let manager = require_manager(api.daemon.membership())?;
    let (_, node) = lookup(&manager, |state| name_lookup::node(state, reference)).await?;
    label_checks::check(api, Scope::Node, &spec.labels, Some(&node.spec.labels))?;
    let role = spec.role();
    if role == Role::Worker && node.spec.role() == Role::Manager {
        manager.check_removal(node.raft_id).await?;
    }
    if role == Role::Manager && node.spec.role() == Role::Worker {
        wait_for_demotion(&manager, &node.id).await;
    }
    manager
        .propose(Change::UpdateNode(UpdateNode {
            id: node.id.clone(),
            version,
            spec,
        }))
        .await?;
    empty(StatusCode::OK)
}

/// Waits until a node that was just demoted has left Raft, so that it can be promoted or removed.
async fn wait_for_demotion(manager: &Manager, node_id: &NodeId) {
    let mut state = manager.state();
    let is_done = |state: &Arc<ClusterState>| state.nodes.get(node_id).is_none_or(|node| node.raft_id == 0);
    if tokio::time::timeout(DEMOTION_TIMEOUT, state.wait_for(is_done))
        .await
        .is_err()
    {
        tracing::debug!(node_id = node_id.as_str(), "the node is still being demoted");
    }
}

pub async fn remove(api: &Api, reference: &str, query: &Query) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let (_, node) = lookup(&manager, |state| name_lookup::node(state, reference)).await?;
    // `docker node demote NODE && docker node rm NODE` arrives before the node has left Raft.
    if node.spec.role() == Role::Worker && node.raft_id != 0 && !node.manager_address.is_empty() {
        wait_for_demotion(&manager, &node.id).await;
    }
    manager
        .propose(Change::RemoveNode(RemoveNode {
            id: node.id.clone(),
            force: query.flag("force"),
        }))
        .await?;
    empty(StatusCode::OK)
}
