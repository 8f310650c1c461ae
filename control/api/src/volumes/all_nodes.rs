//! Serves `/skep/volumes` for `skep volume ls`, `inspect` and `rm`. Queries the Docker Engine of each node,
//! with a timeout. `docker volume` covers only one node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use skep_model::api::volumes::{InventoryResponse, VolumeList, VolumeRemoved};
use skep_model::shell::quote;
use skep_model::volume_inventory::{ALL_VOLUMES, Inventory};
use skep_model::{Change, ForgetVolume, Node, NodeId, NodeState};
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::swarm_summary::members;
use skep_orchestrator::volume::moves::VolumeUsers;
use skep_orchestrator::volume::replication::failover;
use tokio::time::{sleep, timeout};

use crate::core::query::{Query, encode, encode_name};
use crate::core::{name_lookup, volume_rows};
use crate::daemon::{ApiError, Membership, page_not_found};
use crate::events::now;
use crate::io::engine::read_from_node;
use crate::response::{ApiResult, api_error, bad_request, ok, require_manager};
use crate::{Api, remote_containers};

/// An Engine needs 15 s to list its volumes if a plugin does not respond, and a node then measures them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(25);
/// The limit for a node whose Engine does not even report its version.
const HUNG_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a request may take before the node is asked for its version.
const PROBE_DELAY: Duration = Duration::from_secs(1);
pub(super) const MAX_CONCURRENT_REQUESTS: usize = 64;

/// Handles a request under `/skep/volumes`. `uid` is the requesting user's id, if known.
pub async fn handle(api: &Api, method: &Method, rest: &[&str], query: &Query, uid: Option<u32>) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let client = NodeClient { api, state: &state };
    match (method.as_str(), rest) {
        ("GET", []) => client.list().await,
        ("GET", [name]) => client.inspect(name).await,
        ("DELETE", [name]) => client.remove(name, query, uid).await,
        _ => Err(page_not_found()),
    }
}

/// The nodes' responses, and the names of the nodes that did not respond.
type Responses<'a> = (Vec<(&'a Node, Value)>, Vec<String>);

pub(crate) struct NodeClient<'a> {
    pub api: &'a Api,
    pub state: &'a Arc<ClusterState>,
}

impl<'a> NodeClient<'a> {
    async fn list(&self) -> ApiResult {
        let mut ready = Vec::from_iter(members(self.state));
        ready.retain(|node| node.state() == NodeState::Ready);
        let measured = Vec::from_iter(ready.into_iter().map(|node| self.measure(node)));
        let measured = stream::iter(measured).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        let measured = measured.collect::<BTreeMap<_, _>>();
        let ((responses, unreachable), mut measured) = tokio::join!(self.get_from_all("/volumes"), measured);
        let mut rows = Vec::new();
        for (node, response) in responses {
            let users = VolumeUsers::on_node(self.state, &node.id);
            let inventory = measured.remove(&node.id).flatten();
            rows.extend(volume_rows::rows(
                self.state,
                node,
                &users,
                &response,
                inventory.as_ref(),
            ));
        }
        ok(&VolumeList {
            volumes: rows,
            unreachable,
        })
    }

    /// If the node cannot measure its volumes, they are listed without sizes.
    async fn measure(&self, node: &Node) -> (NodeId, Option<Inventory>) {
        let users = VolumeUsers::on_node(self.state, &node.id);
        (node.id.clone(), self.full_inventory(node, &users).await.ok())
    }

    /// Fetches the inventory of all Docker volumes on the node. The inventory also covers host directories
    /// that the node's tasks use, if a label marks them as volumes.
    pub async fn full_inventory(&self, node: &Node, users: &VolumeUsers<'_>) -> Result<Inventory, ApiError> {
        let mut names = vec![ALL_VOLUMES.to_string()];
        names.extend(users.dirs().into_iter().map(str::to_string));
        self.inventory(node, &names).await
    }

    /// Fetches the node's inventory of these volumes.
    pub async fn inventory(&self, node: &Node, names: &[String]) -> Result<Inventory, ApiError> {
        let name = node_name(node);
        let names = names.join(",");
        if node.state() == NodeState::Down {
            let text = format!(
                "{name} is down: {}",
                failover::recovery_advice(self.state, &node.id)
            );
            return Err(api_error(StatusCode::CONFLICT, text));
        }
        let response = match self.api.manager_id() == node.id {
            true => self.api.daemon.inventory(&names).await,
            false => {
                let (_, body) = self
                    .request(node, Method::GET, &format!("/skep/inventory/{}", encode(&names)))
                    .await?;
                serde_json::from_slice(&body).ok()
            }
        };
        let reason = match response {
            Some(InventoryResponse::Inventory(inventory)) => return Ok(inventory),
            Some(InventoryResponse::Error(reason)) => reason,
            None => "its response cannot be read".to_string(),
        };
        Err(api_error(
            StatusCode::BAD_GATEWAY,
            format!("node {name}: {reason}"),
        ))
    }

    /// Returns Docker's description of the volume from each node that has it.
    async fn inspect(&self, name: &str) -> ApiResult {
        let (found, _) = self.locations(name).await?;
        let volumes = found.into_iter().map(|(node, mut volume)| {
            volume["Node"] = json!(node_name(node));
            volume
        });
        ok(&volumes.collect::<Vec<_>>())
    }

    /// Removes the volume from the node that the query parameter `node` names. Without that parameter,
    /// removes it from the only node that has it ([`Self::only_location`]).
    async fn remove(&self, name: &str, query: &Query, uid: Option<u32>) -> ApiResult {
        let records = || skep_orchestrator::volume_data::local_volumes::named(self.state, name);
        let retained = failover::retained_data(self.state)
            .find(|(retained, _)| *retained == name)
            .map(|(_, volume_move)| &volume_move.from);
        let mut hosts: Vec<&str> = records().map(|record| record.hostname.as_str()).collect();
        hosts.extend(retained.map(|node_id| self.state.name_of_node(node_id)));
        if query.flag("forget") && !hosts.is_empty() {
            self.forget(name, NodeId::NONE).await?;
            return ok(&VolumeRemoved {
                node: hosts.join(", "),
            });
        }
        if query.flag("forget") {
            return Err(api_error(
                StatusCode::NOT_FOUND,
                format!("the swarm has no record of where {name} is"),
            ));
        }
        let node = match query.get("node") {
            "" => self.only_location(name, retained).await?,
            reference => name_lookup::node(self.state, reference)?,
        };
        let mut moves = self.state.volume_moves.values();
        if moves.any(|volume_move| {
            volume_move.involves(&node.id) && volume_move.volumes.iter().any(|volume| volume == name)
        }) {
            let text = format!("{name} is being moved: see 'skep volume job ls'");
            return Err(api_error(StatusCode::CONFLICT, text));
        }
        let (status, body) = self.request(node, Method::DELETE, &volume_path(name)?).await?;
        if status.is_success() {
            self.api
                .events
                .publish(volume_rows::removal_event(node, name, uid, now()));
            if retained == Some(&node.id) || records().any(|record| record.node_id == node.id) {
                self.forget(name, &node.id).await?;
            }
            return ok(&VolumeRemoved {
                node: node_name(node).to_string(),
            });
        }
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = response["message"]
            .as_str()
            .unwrap_or("Docker refused it")
            .to_string();
        Err(api_error(status, format!("node {}: {reason}", node_name(node))))
    }

    /// Removes the swarm's record of the volume on the node `node_id`, or on all nodes if `node_id` is empty.
    async fn forget(&self, name: &str, node_id: &NodeId) -> Result<(), ApiError> {
        let change = Change::ForgetVolume(ForgetVolume {
            volume: name.to_string(),
            node_id: node_id.clone(),
        });
        require_manager(self.api.daemon.membership())?
            .propose(change)
            .await?;
        Ok(())
    }

    /// Returns the only node that has a volume of this name. Fails if several nodes have one, or if a node
    /// did not respond and so might have one.
    ///
    /// If the volume holds old data that a failover kept, `retained` is the node that kept it. No other node
    /// has that volume, so nodes that did not respond are ignored in this case.
    async fn only_location(&self, name: &str, retained: Option<&NodeId>) -> Result<&'a Node, ApiError> {
        let (found, unreachable) = self.locations(name).await?;
        let names: Vec<&str> = found.iter().map(|(node, _)| node_name(node)).collect();
        let names = names.join(", ");
        let text = match found.as_slice() {
            [(node, _)] if unreachable.is_empty() || retained == Some(&node.id) => return Ok(*node),
            [_] => format!(
                "{name} is on {names}, and may be on other nodes too (no response from {}): to remove it from {names}, add --node {}",
                unreachable.join(", "),
                quote(&names)
            ),
            _ => format!(
                "{name} is on several nodes, each with data of its own: choose one of {names} with --node"
            ),
        };
        Err(api_error(StatusCode::CONFLICT, text))
    }

    /// Returns the nodes that have a volume of this name, and the names of the nodes that did not respond.
    pub async fn locations(&self, name: &str) -> Result<Responses<'a>, ApiError> {
        let (responses, unreachable) = self.get_from_all(&volume_path(name)?).await;
        if responses.is_empty() {
            let mut text = format!("no node has a volume {name}");
            if !unreachable.is_empty() {
                text += &format!("; no response from {}", unreachable.join(", "));
            }
            return Err(api_error(StatusCode::NOT_FOUND, text));
        }
        Ok((responses, unreachable))
    }

    /// Sends a GET request to every node's Engine. Returns the responses, without 404s, and the names of the
    /// nodes that did not respond. A response counts only if it is a JSON object.
    pub async fn get_from_all(&self, path: &str) -> Responses<'a> {
        let requests = Vec::from_iter(members(self.state))
            .into_iter()
            .map(|node| async move {
                let response = match node.state() {
                    NodeState::Ready => self.request(node, Method::GET, path).await.ok(),
                    _ => None,
                };
                (node, response)
            });
        let requests: Vec<_> = requests.collect();
        let mut responses: Vec<_> = stream::iter(requests)
            .buffer_unordered(MAX_CONCURRENT_REQUESTS)
            .collect()
            .await;
        responses.sort_by_key(|(node, _)| node_name(node));
        let mut found = Vec::new();
        let mut unreachable = Vec::new();
        for (node, response) in responses {
            match response {
                Some((StatusCode::OK, body)) => match serde_json::from_slice(&body) {
                    Ok(members) => found.push((node, Value::Object(members))),
                    Err(_) => unreachable.push(node_name(node).to_string()),
                },
                Some((StatusCode::NOT_FOUND, _)) => {}
                _ => unreachable.push(node_name(node).to_string()),
            }
        }
        (found, unreachable)
    }

    /// Sends a request to a node's Engine, with a time limit. Only the removal of a volume on this node may
    /// take as long as the Engine needs.
    async fn request(
        &self,
        node: &Node,
        method: Method,
        path: &str,
    ) -> Result<(StatusCode, Bytes), ApiError> {
        if method == Method::DELETE && self.is_local(node) {
            return self.send(node, method, path).await;
        }
        let probe = async { self.send(node, Method::GET, "/version").await.is_ok() };
        let response = unless_hung(self.send(node, method, path), probe).await;
        response.unwrap_or_else(|| {
            let text = format!("node {} did not respond", node_name(node));
            Err(api_error(StatusCode::GATEWAY_TIMEOUT, text))
        })
    }

    fn is_local(&self, node: &Node) -> bool {
        matches!(self.api.daemon.membership(), Membership::Manager(member, _) if member.node_id == node.id)
    }

    async fn send(&self, node: &Node, method: Method, path: &str) -> Result<(StatusCode, Bytes), ApiError> {
        if self.is_local(node) {
            return Ok(self.api.engine.request(method, path, None).await?);
        }
        let manager = require_manager(self.api.daemon.membership())?;
        let mut connection = remote_containers::connect(manager.as_ref(), &node.id).await?;
        let response = remote_containers::send_node_request(&mut connection, &node.id, method, path).await?;
        let status = response.status();
        Ok((status, read_from_node(response.into_body(), path).await?))
    }
}

/// Waits for `request`, and returns `None` if it takes too long. `probe` says whether the node responds at
/// all. It tells a node that waits for a volume plugin from one that hangs.
pub(crate) async fn unless_hung<T>(
    request: impl Future<Output = T>,
    probe: impl Future<Output = bool>,
) -> Option<T> {
    let limit = async {
        let (short, long) = (sleep(HUNG_TIMEOUT), sleep(REQUEST_TIMEOUT));
        sleep(PROBE_DELAY).await;
        match timeout(HUNG_TIMEOUT - PROBE_DELAY, probe).await {
            Ok(true) => long.await,
            Ok(false) | Err(_) => short.await,
        }
    };
    tokio::select! {
        response = request => Some(response),
        () = limit => None,
    }
}

fn volume_path(name: &str) -> Result<String, ApiError> {
    let name = encode_name(name).ok_or_else(|| bad_request(format!("{name} is not a volume name")))?;
    Ok(format!("/volumes/{name}"))
}
