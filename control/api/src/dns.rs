//! Serves `/skep/dns/zones` for `skep dns zone`. Lists, adds and removes the DNS zones that all nodes serve. The first zone is added
//! only if port 53 is free on every node. `swarm/src/core/zones.rs` validates zone names.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::StatusCode;
use hyper::body::Incoming;
use skep_model::Node;
use skep_model::api::dns::{AddZone, ZoneAdded, ZoneList, ZoneRemoved, ZoneServer};
use skep_orchestrator::network::zones::{Answering, LABEL, parse, rival, with, without, zones};
use skep_orchestrator::state::{ClusterState, node_name};
use tokio::time::timeout;

use crate::answer::{Answer, bad_request, fail, ok, read_own_json};
use crate::daemon::ApiError;
use crate::io::engine::read_from_node;
use crate::swarm::set_labels;
use crate::{Api, visits};

/// The endpoint where a node reports the state of its DNS ports.
const PAGE: &str = "dns/answering";
const PATIENCE: Duration = Duration::from_secs(3);

pub async fn answer(api: &Api, method: &str, rest: &[&str], body: Incoming) -> Answer {
    match (method, rest) {
        ("GET", []) => list(api).await,
        ("POST", []) => add(api, body).await,
        ("DELETE", [name]) => remove(api, name).await,
        _ => Err(fail(StatusCode::NOT_FOUND, "page not found")),
    }
}

/// `GET /skep/dns/zones`: the zones, and for each node the addresses where it serves them, or why it does not.
async fn list(api: &Api) -> Answer {
    let (_, state) = api.fresh_state().await?;
    let zones = zones(&state);
    let nodes = match zones.is_empty() {
        true => Vec::new(),
        false => ask_all(api, &state).await.into_iter().map(row).collect(),
    };
    ok(&ZoneList { zones, nodes })
}

fn row((node, answering): (&Node, Result<Answering, String>)) -> ZoneServer {
    let (addresses, problems) = match answering {
        Ok(answering) => (answering.addresses, answering.obstacles),
        Err(error) => (Vec::new(), vec![error]),
    };
    ZoneServer {
        node: node_name(node).to_string(),
        addresses,
        problems,
    }
}

/// `POST /skep/dns/zones`
async fn add(api: &Api, body: Incoming) -> Answer {
    let AddZone { name } = read_own_json(body).await?;
    let (_, state) = api.fresh_state().await?;
    let label = with(&zones(&state), &name).map_err(bad_request)?;
    if let Some(text) = rival(&state) {
        return Err(fail(StatusCode::CONFLICT, text));
    }
    let (mut taken, mut silent) = (Vec::new(), Vec::new());
    for (node, answering) in ask_all(api, &state).await {
        let name = node_name(node);
        match answering {
            Ok(answering) => taken.extend(answering.obstacles.iter().map(|text| format!("{name}: {text}"))),
            Err(error) => silent.push(format!("{name}: {error}")),
        }
    }
    if !taken.is_empty() {
        let text = format!(
            "nothing was changed, because not every node can answer:\n{}",
            taken.join("\n")
        );
        return Err(fail(StatusCode::CONFLICT, text));
    }
    set_labels(api, vec![(LABEL, Some(label))]).await?;
    ok(&ZoneAdded {
        zone: parse(&name).unwrap_or_default(),
        not_asked: silent,
    })
}

/// `DELETE /skep/dns/zones/NAME`
async fn remove(api: &Api, name: &str) -> Answer {
    let (_, state) = api.fresh_state().await?;
    let label = without(&zones(&state), name).map_err(|error| fail(StatusCode::NOT_FOUND, error))?;
    set_labels(api, vec![(LABEL, label)]).await?;
    ok(&ZoneRemoved {
        zone: parse(name).unwrap_or_default(),
    })
}

/// Queries all nodes that are not down. The results are sorted by node name, and the errors are shown to users.
async fn ask_all<'a>(api: &Api, state: &'a ClusterState) -> Vec<(&'a Node, Result<Answering, String>)> {
    let nodes = state.ready_nodes();
    let asked = nodes.map(|node| async move {
        let answer = timeout(PATIENCE, ask(api, &node.id)).await;
        let answer = answer.unwrap_or_else(|_| Err("it does not answer".to_string()));
        (&**node, answer)
    });
    let mut answers = join_all(asked).await;
    answers.sort_by(|(one, _), (other, _)| node_name(one).cmp(node_name(other)));
    answers
}

async fn ask(api: &Api, node_id: &str) -> Result<Answering, String> {
    if api.manager_id() == node_id {
        let own = api.daemon.dns_status().await;
        return own.ok_or_else(|| "its network is not up".to_string());
    }
    let path = format!("/skep/{PAGE}");
    let response = visits::page(api, node_id, &path).await;
    let response = response.map_err(|error: ApiError| error.message)?;
    let body = read_from_node(response.into_body(), &path).await;
    let body = body.map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|error| error.to_string())
}
