//! Serves `/skep/measures`, the resource usage of all nodes and their tasks. A manager queries each node, with a timeout. It caches the responses briefly, so that additional clients cause no additional requests.

pub mod cache;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::client::conn::http1::SendRequest;
use skep_manager::Manager;
use skep_model::Measure;
use tokio::time::{Instant, timeout};

use crate::Api;
use crate::answer::{Answer, Body, manager, ok, parse_json};
use crate::daemon::ApiError;
use crate::io::engine::read_from_node;
use crate::visits::{connect, page_by, page_of};
use cache::All;

const FRESH: Duration = Duration::from_secs(1);
/// A node that takes longer is left out.
const PATIENCE: Duration = Duration::from_secs(3);
const AT_ONCE: usize = 64;
const PAGE: &str = "/skep/measure";

/// `GET /skep/measures`
pub async fn show(api: &Api) -> Answer {
    ok(&*all(api).await?)
}

/// Returns the usage of all nodes that respond. Concurrent callers share one result.
pub async fn all(api: &Api) -> Result<All, ApiError> {
    let manager = manager(api.daemon.membership())?;
    let mut last = api.measures.last.lock().await;
    if let Some((at, all)) = &*last
        && at.elapsed() < FRESH
    {
        return Ok(Arc::clone(all));
    }
    let state = manager.state().borrow().clone();
    let ready = state.ready_nodes();
    let asked = ready.map(|node| async {
        let measure = timeout(PATIENCE, one(api, &node.id)).await.ok().flatten()?;
        Some((node.id.clone(), measure))
    });
    let answers: Vec<_> = asked.collect();
    let found = stream::iter(answers).buffer_unordered(AT_ONCE);
    let all: All = Arc::new(found.filter_map(|one| async { one }).collect().await);
    *last = Some((Instant::now(), Arc::clone(&all)));
    Ok(all)
}

async fn one(api: &Api, node_id: &str) -> Option<Measure> {
    if api.manager_id() == node_id {
        return api.daemon.measure().await;
    }
    let idle = api.measures.take(node_id);
    let again = idle.is_some();
    match asked(api, node_id, idle).await {
        // The node may have restarted since the last request.
        Err(_) if again => asked(api, node_id, None).await,
        answer => answer,
    }
    .inspect_err(|error| silent(node_id, error))
    .ok()
}

fn silent(node_id: &str, error: &ApiError) {
    let error = &error.message;
    tracing::debug!(error, node_id, "a node did not report its resource usage");
}

/// Fetches another node's resource usage, for callers without an `Api`. Returns `None` if the node did not respond.
pub async fn measured_by(manager: &Manager, node_id: &str) -> Option<Measure> {
    let answer = async {
        let response = page_of(manager, node_id, PAGE).await?;
        parse_json(&read_from_node(response.into_body(), PAGE).await?)
    };
    let answer: Result<Measure, ApiError> = timeout(PATIENCE, answer).await.ok()?;
    answer.inspect_err(|error| silent(node_id, error)).ok()
}

async fn asked(api: &Api, node_id: &str, idle: Option<SendRequest<Body>>) -> Result<Measure, ApiError> {
    let mut connection = match idle {
        Some(connection) => connection,
        None => connect(manager(api.daemon.membership())?.as_ref(), node_id).await?,
    };
    let response = page_by(&mut connection, node_id, PAGE).await?;
    let measure = parse_json(&read_from_node(response.into_body(), PAGE).await?)?;
    api.measures.keep(node_id, connection);
    Ok(measure)
}
