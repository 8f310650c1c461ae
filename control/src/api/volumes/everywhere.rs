//! Serves `/skep/volumes` for `skep volume ls`, `inspect` and `rm`. Asks the Docker Engine of each node, with a timeout.
//! `docker volume` covers only one node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use skep_swarm::core::state::{ClusterState, node_name};
use skep_swarm::model::{Node, NodeState};
use tokio::time::timeout;

use crate::api::Api;
use crate::api::answer::{Answer, bad_request, fail, manager, ok};
use crate::api::core::query::{Query, encode_name};
use crate::api::core::{find, volumes};
use crate::api::events::now;
use crate::api::io::engine::read;
use crate::api::visits;
use crate::daemon::{ApiError, Membership};

const PATIENCE: Duration = Duration::from_secs(8);
/// Nodes asked at a time.
const AT_ONCE: usize = 64;

/// `uid`: the user who asks, if known.
pub async fn answer(api: &Api, method: &Method, rest: &[&str], query: &Query, uid: Option<u32>) -> Answer {
    let (_, state) = api.fresh_state().await?;
    let asked = Asked { api, state: &state };
    match (method.as_str(), rest) {
        ("GET", []) => asked.list().await,
        ("GET", [name]) => asked.inspect(name).await,
        ("DELETE", [name]) => asked.remove(name, query, uid).await,
        _ => Err(fail(StatusCode::NOT_FOUND, "page not found")),
    }
}

struct Asked<'a> {
    api: &'a Api,
    state: &'a Arc<ClusterState>,
}

impl Asked<'_> {
    async fn list(&self) -> Answer {
        let (answers, silent) = self.everywhere("/volumes").await;
        let rows = answers.iter().flat_map(|(node, answer)| {
            let found = answer["Volumes"].as_array().into_iter().flatten();
            found.map(|volume| volumes::row(self.state, node, volume))
        });
        ok(&json!({"volumes": rows.collect::<Vec<_>>(), "silent": silent}))
    }

    /// As Docker describes it, on each node that has one of this name.
    async fn inspect(&self, name: &str) -> Answer {
        let found = self.places(name).await?;
        let shown = found.into_iter().map(|(node, mut volume)| {
            volume["Node"] = json!(node_name(node));
            volume
        });
        ok(&shown.collect::<Vec<_>>())
    }

    /// On the node that `node` names, or on the only one that has it.
    async fn remove(&self, name: &str, query: &Query, uid: Option<u32>) -> Answer {
        let node = match query.get("node") {
            "" => match self.places(name).await?.as_slice() {
                [(node, _)] => *node,
                several => {
                    let names = several.iter().map(|(node, _)| node_name(node));
                    let names = names.collect::<Vec<_>>().join(", ");
                    let text = format!(
                        "{name} is on several nodes, each with data of its own: choose one of {names} with --node"
                    );
                    return Err(fail(StatusCode::CONFLICT, text));
                }
            },
            reference => find::node(self.state, reference)?,
        };
        let (status, body) = self.ask(node, Method::DELETE, &path(name)?).await?;
        if status.is_success() {
            self.api.events.tell(volumes::removal(node, name, uid, now()));
            return ok(&json!({"node": node_name(node)}));
        }
        let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = answer["message"]
            .as_str()
            .unwrap_or("Docker refused it")
            .to_string();
        Err(fail(status, format!("node {}: {reason}", node_name(node))))
    }

    /// The nodes that have a volume of this name.
    async fn places(&self, name: &str) -> Result<Vec<(&Node, Value)>, ApiError> {
        let (answers, silent) = self.everywhere(&path(name)?).await;
        if answers.is_empty() {
            let mut text = format!("no node has a volume {name}");
            if !silent.is_empty() {
                text += &format!("; no answer from {}", silent.join(", "));
            }
            return Err(fail(StatusCode::NOT_FOUND, text));
        }
        Ok(answers)
    }

    /// What the Engines answer, and the names of the nodes that do not. Engines that have no such thing are left out.
    async fn everywhere(&self, path: &str) -> (Vec<(&Node, Value)>, Vec<String>) {
        let nodes = self.state.nodes.values().map(|node| &**node);
        let members = nodes.filter(|node| !node.has_left);
        let questions = members.map(|node| async move {
            let answer = match node.state() {
                NodeState::Ready => self.ask(node, Method::GET, path).await.ok(),
                _ => None,
            };
            (node, answer)
        });
        let questions: Vec<_> = questions.collect();
        let mut answers: Vec<_> = stream::iter(questions).buffer_unordered(AT_ONCE).collect().await;
        answers.sort_by_key(|(node, _)| node_name(node));
        let (mut found, mut silent) = (Vec::new(), Vec::new());
        for (node, answer) in answers {
            match answer {
                Some((StatusCode::OK, body)) => {
                    found.push((node, serde_json::from_slice(&body).unwrap_or_default()));
                }
                Some((StatusCode::NOT_FOUND, _)) => {}
                _ => silent.push(node_name(node).to_string()),
            }
        }
        (found, silent)
    }

    /// Asks the Engine of a node.
    async fn ask(&self, node: &Node, method: Method, path: &str) -> Result<(StatusCode, Bytes), ApiError> {
        if let Membership::Manager(member, _) = self.api.daemon.membership()
            && member.node_id == node.id
        {
            return Ok(self.api.engine.ask(method, path, None).await?);
        }
        let asked = async {
            let mut connection =
                visits::connect(manager(self.api.daemon.membership())?.as_ref(), &node.id).await?;
            let response = visits::ask(&mut connection, &node.id, method, path).await?;
            let status = response.status();
            Ok((status, read(response.into_body(), path).await?))
        };
        let answer = timeout(PATIENCE, asked).await;
        answer.unwrap_or_else(|_| {
            let text = format!("node {} did not answer", node_name(node));
            Err(fail(StatusCode::GATEWAY_TIMEOUT, text))
        })
    }
}

fn path(name: &str) -> Result<String, ApiError> {
    let name = encode_name(name).ok_or_else(|| bad_request(format!("{name} is no name of a volume")))?;
    Ok(format!("/volumes/{name}"))
}
