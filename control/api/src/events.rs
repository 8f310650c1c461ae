//! `docker events`: merges the Engine's events with the swarm's events (`core/event.rs`). Adds an event
//! whenever a container is accessed from another node. Defines the filters, and decides when a slow client is
//! disconnected.

pub(crate) mod history;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use skep_common::chain;
use skep_manager::Manager;
use skep_model::Timestamp;
use skep_orchestrator::state::ClusterState;
use tokio::sync::{broadcast, mpsc};

use crate::Api;
use crate::core::crash_loops::CrashLoops;
use crate::core::event::{Event, changes};
use crate::core::filter::Filters;
use crate::core::json_stream;
use crate::core::query::Query;
use crate::core::time::parse_timestamp;
use crate::overlay_lookup::known_networks;
use crate::proxy::{ApiRequest, proxy_with_body, stream_response as pass_stream};
use crate::response::{ApiResult, BoxError, bad_request, channel_body, filters};
use history::TimeRange;

/// The number of lines buffered for a slow client. While the buffer is full, the Engine's stream is not read.
/// A client that falls more than [`history::HISTORY`] swarm events behind is disconnected, so that it
/// resubscribes.
const CHANNEL_CAPACITY: usize = 64;
const NO_LEADER_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The max size of a line from the Engine, in bytes.
const MAX_LINE_SIZE: usize = 4 << 20;

const FILTERS: [&str; 15] = [
    "config",
    "container",
    "daemon",
    "event",
    "image",
    "label",
    "network",
    "node",
    "plugin",
    "scope",
    "secret",
    "service",
    "type",
    "volume",
    "builder",
];

/// Turns state changes into events for as long as this node is a manager, and waits while it is not.
pub async fn watch(api: Arc<Api>) {
    let work = async {
        let mut manager = None;
        loop {
            let manager_change = api.daemon.wait_manager_change(manager.as_ref());
            let next_manager = match &manager {
                Some(manager) => tokio::select! {
                    next_manager = manager_change => next_manager,
                    never = watch_manager(&api, manager) => never,
                },
                None => manager_change.await,
            };
            manager = next_manager;
        }
    };
    tokio::select! {
        () = work => {}
        () = api.shutdown.cancelled() => {}
    }
}

async fn watch_manager(api: &Api, manager: &Manager) -> ! {
    // Wait until this manager has caught up with the Raft log. A manager that has just started would
    // otherwise publish old changes as new events.
    while manager.barrier().await.is_err() {
        tokio::time::sleep(NO_LEADER_RETRY_DELAY).await;
    }
    let mut states = manager.state();
    let mut seen: Arc<ClusterState> = states.borrow_and_update().clone();
    let mut crash_loops = CrashLoops::default();
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        let mut events = changes(&seen, &state, now());
        events.extend(crash_loops.observe(&seen, &state, now()));
        for event in events {
            api.events.publish(event);
        }
        seen = state;
    }
    // This manager has stopped. The caller notices that and drops this future.
    std::future::pending().await
}

pub(super) fn now() -> Timestamp {
    let now = jiff::Timestamp::now().as_nanosecond();
    Timestamp::try_from(now).unwrap_or(Timestamp::MAX)
}

/// Serves `/events`. The response ends when the Engine's event stream ends, for example at the time `until`.
pub async fn stream(api: &Arc<Api>, mut call: ApiRequest, query: &Query) -> ApiResult {
    let filters = filters(query, &FILTERS)?;
    let time = |key: &str| match query.get(key) {
        "" => Ok(None),
        text => match parse_timestamp(text) {
            Some(time) => Ok(Some(time)),
            None => Err(bad_request(format!("invalid value for {key:?}: {text}"))),
        },
    };
    let span = TimeRange {
        since: time("since")?,
        until: time("until")?,
    };
    let local_networks = known_networks(api.daemon.as_ref());
    let mut engine_query = query.clone();
    if query.has("filters") {
        let mut requested = filters.clone();
        requested.map_values("network", |network| local_networks.engine_id(network));
        engine_query.set("filters", requested.encode());
    }
    call.query = engine_query.encode();
    let accept = call.request.headers().get_all(ACCEPT).iter();
    let media_type = json_stream::negotiate(accept.filter_map(|value| value.to_str().ok()));
    // Without this header, every Engine sends one event on each line, which `merge` needs.
    call.request.headers_mut().remove(ACCEPT);
    let response = proxy_with_body(api, call, Vec::new()).await?;
    if response.status() != StatusCode::OK {
        return Ok(pass_stream(response));
    }
    let (mut parts, body) = response.into_parts();
    let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
    // Subscribe to the swarm's events before responding, so that the client gets every event that happens
    // after the response.
    let subscription = api.events.subscribe(span);
    tokio::spawn(merge(Arc::clone(api), body, subscription, filters, span, sender));

    parts.headers.remove(CONTENT_LENGTH);
    parts.headers.remove(hyper::header::TRANSFER_ENCODING);
    parts.headers.remove(hyper::header::CONNECTION);
    if let Some(media_type) = media_type {
        parts
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    }
    let body = channel_body(receiver)
        .map_frame(move |frame| frame.map_data(|lines| json_stream::encode(media_type, lines)));
    Ok(Response::from_parts(parts, body.boxed_unsync()))
}

async fn merge(
    api: Arc<Api>,
    mut engine: Incoming,
    (history, mut swarm): (Vec<Event>, broadcast::Receiver<Event>),
    filters: Filters,
    span: TimeRange,
    sender: mpsc::Sender<Result<Bytes, BoxError>>,
) {
    let mut buffer = Vec::new();
    for event in history.iter().filter(|event| event.matches(&filters)) {
        if sender.send(Ok(encode_line(event))).await.is_err() {
            return;
        }
    }
    loop {
        tokio::select! {
            () = sender.closed() => return,
            () = api.shutdown.cancelled() => return,
            event = swarm.recv() => match event {
                Ok(event) if span.contains(event.at) && event.matches(&filters) => {
                    if sender.send(Ok(encode_line(&event))).await.is_err() {
                        return;
                    }
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(error = %chain(&error), "an event client was too slow");
                    return;
                }
            },
            frame = engine.frame() => match frame {
                Some(Ok(frame)) => {
                    buffer.extend_from_slice(frame.data_ref().map_or(&[][..], |data| data));
                    let lines = take_engine_lines(&api, &mut buffer);
                    if buffer.len() > MAX_LINE_SIZE || (!lines.is_empty() && sender.send(Ok(lines)).await.is_err()) {
                        return;
                    }
                }
                Some(Err(error)) => {
                    tracing::debug!(error = %chain(&error), "the Docker Engine's event stream was interrupted");
                    return;
                }
                None => return,
            },
        }
    }
}

fn encode_line(event: &Event) -> Bytes {
    let mut text = event.to_json().to_string();
    text.push('\n');
    Bytes::from(text)
}

/// Takes the Engine's complete event lines from `buffer`. Replaces the ids of local networks with swarm
/// network ids, and drops the create and remove events of local networks.
fn take_engine_lines(api: &Api, buffer: &mut Vec<u8>) -> Bytes {
    let Some(end) = buffer.iter().rposition(|byte| *byte == b'\n') else {
        return Bytes::new();
    };
    let tail = buffer.split_off(end + 1);
    let complete = std::mem::replace(buffer, tail);
    let local_networks = known_networks(api.daemon.as_ref());
    if local_networks.is_empty() {
        return Bytes::from(complete);
    }
    let mut out = Vec::with_capacity(complete.len());
    for text in complete.split_inclusive(|byte| *byte == b'\n') {
        match serde_json::from_slice(text) {
            Ok(mut event) => {
                if local_networks.rewrite_event(&mut event) {
                    out.extend_from_slice(event.to_string().as_bytes());
                    out.push(b'\n');
                }
            }
            Err(_) => out.extend_from_slice(text),
        }
    }
    Bytes::from(out)
}
