//! Distributes local images, which are images that are in no registry. A manager resolves a service's tag in
//! its own Engine, and copies the image to other nodes before the service changes. A failed transfer
//! therefore stops no task. This module also serves `/skep/images` on the receiving nodes, and protects the
//! images from `docker image prune`.
//!
//! `core/local_image.rs` decides which images are local, and `agent/node/src/image_fetcher.rs` fetches an
//! image for a task on any other node.

mod remove;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use hyper::{Response, StatusCode};
use skep_manager::Manager;
use skep_model::api::images::ImageStatus;
use skep_model::{LocalImage, NodeId, Service, ServiceSpec};
use skep_orchestrator::local_image::{self, LABEL, PREFIX};
use tokio::time::{sleep, timeout};

use crate::Api;
use crate::core::image_name::is_reference;
use crate::core::local_image::{Origin, Source, choose, may_be_built, previous, source, was_pulled};
use crate::core::name_lookup;
use crate::core::query::Query;
use crate::daemon::{ApiError, page_not_found};
use crate::io::engine::read;
use crate::io::image_store::{ImageStore, adopt_on_node};
use crate::io::registry;
use crate::proxy::{ApiRequest, proxy_with_body};
use crate::response::{ApiResult, bad_request, empty, full_body, ok, unavailable, with_content_type};
pub use remove::remove;

/// How long the Engine may take to inspect an image while it responds to pings. It is slow after a build.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval and the timeout of those pings. They are short, because services with registry images must
/// work even if the manager's Engine hangs.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request waits for an inspection that can only add a warning.
const WARNING_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_COPIES: usize = 4;
/// The max number of nodes to try when storing a second copy of an image.
const MAX_STANDBY_ATTEMPTS: usize = 3;
/// The max length of [`LocalImage::nodes`]. The list is limited because every task contains it.
const MAX_RECORDED_NODES: usize = 64;

/// Resolves the spec's local image, if any, and stores it in the spec. Also copies the image to the nodes
/// that must have it before the service changes. For an update, `old` is the current service. Returns an
/// optional warning for the client.
pub async fn resolve(
    api: &Api,
    manager: &Manager,
    spec: &mut ServiceSpec,
    origin: Origin,
    old: Option<&Service>,
) -> Result<Option<String>, ApiError> {
    let source = source(spec, origin, old).map_err(bad_request)?;
    let previous = previous(spec, old);
    let mut image = find_image(api, spec, source, old).await?;
    let mut warning = None;
    match &mut image {
        Some(image) if source == Source::Unchanged => warning = moved_tag_warning(api, spec, image).await,
        Some(image) => {
            let is_new = previous != Some(&*image);
            // `adopt` returns false if this manager lacks the image. That is no error if the service already
            // used the image, because other nodes may store it.
            if adopt(api, spec, image).await? {
                distribute(api, manager, spec, old.filter(|_| is_new), image).await?;
            } else if is_new {
                return Err(unavailable(
                    "the image was replaced during the request: try again",
                ));
            }
        }
        None => {}
    }
    spec.task.container.local_image = image.map(Box::new);
    Ok(warning)
}

/// `GET /skep/services/NAME/image`
pub async fn status(api: &Api, name: &str) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let service = name_lookup::service(&state, name)?.as_ref();
    let current = service.spec.task.container.local_image.as_deref();
    let source = source(&service.spec, Origin::Built, Some(service)).map_err(bad_request)?;
    let image = find_image(api, &service.spec, source, Some(service)).await?;
    let changed = image.as_ref() != current;
    ok(&ImageStatus { changed })
}

/// Returns the local image that the spec's tag resolves to, or `None` if the image comes from a registry. Has
/// no side effects.
async fn find_image(
    api: &Api,
    spec: &ServiceSpec,
    source: Source,
    old: Option<&Service>,
) -> Result<Option<LocalImage>, ApiError> {
    let previous = previous(spec, old);
    let tag = &spec.task.container.image;
    let inspected = match source {
        Source::Registry => return Ok(None),
        Source::Unchanged => return Ok(previous.cloned()),
        Source::Detect | Source::Local => inspect(api, tag).await,
    };
    let is_unknown = source == Source::Detect && previous.is_none();
    let image = match inspected {
        Ok(Some(image)) => image,
        Ok(None) if source == Source::Local && previous.is_none() => {
            return Err(bad_request(format!(
                "{LABEL} is true, but this manager has no image {tag}: build or load it here"
            )));
        }
        Ok(None) => return Ok(previous.cloned()),
        Err(error) if is_unknown => {
            tracing::warn!(
                tag,
                error = error.message,
                "assuming that the image is in a registry"
            );
            return Ok(None);
        }
        Err(error) => return Err(unavailable(format!("cannot look up the image {tag}: {error}"))),
    };
    if is_unknown && !may_be_built(&image) {
        return Ok(None);
    }
    // Prefer the registry if it has the tag. If the registry does not respond, keep the service's current
    // source, so that an outage does not switch the service to a local image.
    if source == Source::Detect && is_in_registry(api, spec).await.unwrap_or(was_pulled(spec, old)) {
        return Ok(None);
    }
    Ok(Some(choose(tag, &image, &api.manager_id(), previous)))
}

async fn inspect(api: &Api, tag: &str) -> Result<Option<serde_json::Value>, ApiError> {
    let store = ImageStore::from(&api.engine);
    while_responding(store.inspect(tag), || async { api.engine.ping().await.is_ok() }).await?
}

/// Waits for `request` for at most [`INSPECT_TIMEOUT`], and only while `ping` succeeds.
async fn while_responding<T, Ping: Future<Output = bool>>(
    request: impl Future<Output = T>,
    ping: impl Fn() -> Ping,
) -> Result<T, ApiError> {
    let failed_ping = async {
        sleep(PING_INTERVAL).await;
        while timeout(PING_INTERVAL, ping()).await == Ok(true) {
            sleep(PING_INTERVAL).await;
        }
    };
    tokio::select! {
        response = request => Ok(response),
        _ = timeout(INSPECT_TIMEOUT, failed_ping) => {
            Err(unavailable("the Docker Engine of this node does not respond"))
        }
    }
}

/// Whether a registry has the spec's image. Returns `None` if the registry is unreachable, fails or limits
/// the rate of requests.
async fn is_in_registry(api: &Api, spec: &ServiceSpec) -> Option<bool> {
    match registry::look_up(&api.engine, spec).await?.status() {
        // "Access denied" counts as "not found", because Docker Hub responds that way if a repository does
        // not exist.
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => Some(false),
        status => status.is_success().then_some(true),
    }
}

async fn moved_tag_warning(api: &Api, spec: &ServiceSpec, image: &LocalImage) -> Option<String> {
    let tag = &spec.task.container.image;
    // Skip the warning if the image cannot be inspected, because scaling must work while the Engine is down.
    let inspected = timeout(WARNING_TIMEOUT, inspect(api, tag)).await.ok()?.ok()??;
    (choose(tag, &inspected, &api.manager_id(), Some(image)) != *image).then(|| {
        let name = &spec.name;
        format!("{tag} was built again, but the service keeps its image. To deploy the new one: docker service update --force {name}")
    })
}

async fn adopt(api: &Api, spec: &ServiceSpec, image: &LocalImage) -> Result<bool, ApiError> {
    let tag = &spec.task.container.image;
    let adopted = ImageStore::from(&api.engine).adopt(&image.reference, tag).await;
    adopted.map_err(|error| unavailable(format!("cannot tag the image {tag}: {error}")))
}

/// Copies the image to the nodes that run `replaced`, the service that is about to get this image. Ensures
/// that at least two nodes have the image, and records the nodes in `image.nodes`.
async fn distribute(
    api: &Api,
    manager: &Manager,
    spec: &ServiceSpec,
    replaced: Option<&Service>,
    image: &mut LocalImage,
) -> Result<(), ApiError> {
    let tag = &spec.task.container.image;
    let own_id = api.manager_id();
    let state = manager.state().borrow().clone();
    let mut targets = replaced.map_or_else(Vec::new, |service| {
        let nodes = local_image::running_nodes(&state, &service.id, spec, image);
        nodes.into_iter().cloned().collect()
    });
    targets.retain(|id| *id != own_id);
    let reference = image.reference.clone();
    let copy_to = |node_id: NodeId| {
        let node = state.name_of_node(&node_id).to_string();
        let reference = &reference;
        async move {
            copy(api, manager, &node_id, reference, tag).await.map_err(|error| {
                unavailable(format!(
                    "cannot copy the image {tag} to {node}: {error}. Nothing was changed. Try again when the node is repaired, down or drained"
                ))
            })
        }
    };
    let copies = stream::iter(targets.clone()).map(copy_to);
    copies
        .buffer_unordered(MAX_CONCURRENT_COPIES)
        .try_collect::<()>()
        .await?;
    image.nodes.retain(|id| state.nodes.contains_key(id));
    if !image.nodes.contains(&own_id) {
        image.nodes.push(own_id);
    }
    targets.truncate(MAX_RECORDED_NODES - 1);
    image.nodes.extend(targets);
    if image.nodes.iter().filter(|id| state.is_ready(id)).count() >= 2 {
        return Ok(());
    }
    let mut standbys = local_image::standby_nodes(&state, spec, image);
    standbys.truncate(MAX_STANDBY_ATTEMPTS);
    let mut result = Ok(());
    for node_id in standbys {
        result = copy_to(node_id.clone()).await;
        match &result {
            Ok(()) => {
                image.nodes.push(node_id.clone());
                break;
            }
            Err(error) => tracing::warn!(error = error.message, "no second copy of an image"),
        }
    }
    result
}

/// Copies an image from this manager to another node, unless that node has it.
async fn copy(
    api: &Api,
    manager: &Manager,
    node_id: &NodeId,
    reference: &str,
    tag: &str,
) -> Result<(), ApiError> {
    let connect = || async {
        let stream = manager.open_tunnel(node_id, "", None).await?;
        stream.ok_or_else(|| unavailable("the node does not respond"))
    };
    if adopt_on_node(connect().await?, reference, tag).await? {
        return Ok(());
    }
    let stream = connect().await?;
    tracing::info!(reference, node_id = node_id.as_str(), "copying an image");
    ImageStore::from(&api.engine).push(stream, reference).await
}

/// Serves `/skep/images/REFERENCE`: `GET` exports an image, `POST` imports it, and `PUT` calls
/// [`ImageStore::adopt`].
pub async fn handle(api: &Api, method: &str, reference: &str, query: &Query, body: Incoming) -> ApiResult {
    if !is_reference(reference) || local_image::digest_of(reference).is_none() {
        return Err(bad_request(format!(
            "{reference:?} is not the name of a local image"
        )));
    }
    let store = ImageStore::from(&api.engine);
    let tag = query.get("tag");
    match method {
        "GET" => Ok(with_content_type(
            StatusCode::OK,
            "application/x-tar",
            store.export(reference).await?,
        )),
        // Only managers send images, so the size has no limit.
        "POST" => store
            .import(reference, body, u64::MAX)
            .await
            .and_then(|()| empty(StatusCode::OK)),
        "PUT" if is_reference(tag) && store.adopt(reference, tag).await? => empty(StatusCode::OK),
        _ => Err(page_not_found()),
    }
}

/// `POST /images/prune`. Keeps the local images with all their tags, because no registry has them and a
/// rollback may need them.
pub async fn prune(api: &Arc<Api>, call: ApiRequest) -> ApiResult {
    let api = Arc::clone(api);
    // Prune in a separate async task, which continues if the client disconnects. The task must always finish,
    // because it removes the temporary containers that protect the images from pruning.
    let pruned = tokio::spawn(async move {
        let store = ImageStore::from(&api.engine);
        let tags = store.tags().await?;
        let mut holds = Vec::new();
        let result = async {
            for (reference, _) in tags.iter().filter(|(tag, _)| tag.starts_with(PREFIX)) {
                holds.extend(store.hold(reference).await?);
            }
            let (mut parts, body) = proxy_with_body(&api, call, Vec::new()).await?.into_parts();
            let body = read(body, "/images/prune").await?;
            // Pruning keeps an image that is in use, but removes all of its tags except one. A tag that exists
            // must stay as it is, because a build may have moved it meanwhile.
            for (tag, id) in &tags {
                if store.inspect(tag).await?.is_none() {
                    store.tag(id, tag).await?;
                }
            }
            let body = without_kept_tags(body, &tags);
            parts.headers.remove(CONTENT_LENGTH);
            Ok::<_, ApiError>(Response::from_parts(parts, full_body(body)))
        };
        let mut result = result.await;
        for id in holds {
            result = store.release(&id).await.and(result);
        }
        result
    });
    pruned
        .await
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// Removes the restored tags from the Engine's report of a prune.
fn without_kept_tags(body: Bytes, kept: &[(String, String)]) -> Bytes {
    let mut report = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
    let Some(serde_json::Value::Array(deleted)) = report.get_mut("ImagesDeleted") else {
        return body;
    };
    deleted.retain(|entry| kept.iter().all(|(tag, _)| entry["Untagged"] != *tag));
    report.to_string().into()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_engine_is_awaited_and_a_hung_one_is_not() {
        // The seconds until the response and until the Engine hangs, then the expected outcome.
        for (response_s, hangs_s, expected) in [
            (1, 0, (true, 1)),
            (90, 999, (true, 90)),
            (999, 999, (false, 120)),
            (999, 0, (false, 10)),
            (999, 32, (false, 40)),
        ] {
            let start = Instant::now();
            let ping = || async move { start.elapsed().as_secs() < hangs_s || std::future::pending().await };
            let result = while_responding(sleep(Duration::from_secs(response_s)), ping).await;
            assert_eq!((result.is_ok(), start.elapsed().as_secs()), expected);
        }
    }
}
