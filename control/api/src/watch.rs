//! Serves `GET /skep/watch`, which streams the swarm's state and its changes to the dashboard as server-sent events. Decides how often the state is read, and when a stalled client is disconnected. `api/core/live.rs`, `api/core/load.rs` and `api/core/traffic.rs` build the content.
//!
//! One task builds the snapshot of the swarm for all readers, and ends when the last reader has gone. A slow reader gets fewer events, each with all changes since the previous event.

pub mod shown;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use skep_common::chain;
use skep_manager::Leader;
use skep_manager::Manager;
use skep_model::Measure;
use skep_model::api::ingress::IngressStatus;
use tokio::sync::{mpsc, watch};
use tokio::time::{interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::answer::{Answer, BoxError, manager};
use crate::core::latest::Latest;
use crate::core::live::{Around, Picture, Scene, all, change, draw};
use crate::core::load::{self, Load, load};
use crate::core::objects::Objects;
use crate::core::query::Query;
use crate::core::traffic::{self, Traffic};
use crate::events::now;
use crate::visits::own_name;
use crate::{Api, flows, measures};
use shown::{Sender, Shown};

/// Limits change events to ten per second.
const GAP: Duration = Duration::from_millis(100);
/// How often load and status are polled.
const LOAD: Duration = Duration::from_secs(2);
const TRAFFIC: Duration = Duration::from_secs(1);
/// How long the first snapshot waits for the runtime status.
const FIRST: Duration = Duration::from_secs(1);
/// How long an event may wait for its reader.
const PATIENCE: Duration = Duration::from_secs(20);

/// The data that is specific to one reader.
struct Viewer {
    /// The name of the serving node.
    node: String,
    can_change: bool,
}

/// `?changes=true` means that the viewer may make changes. This is only a hint for the dashboard; requests are authorized elsewhere.
pub async fn stream(api: &Arc<Api>, query: &Query) -> Answer {
    let manager = manager(api.daemon.membership())?;
    let shown = follow(api, &manager);
    let (sender, receiver) = mpsc::channel(1);
    let viewer = Viewer {
        node: own_name(api, &manager),
        can_change: query.flag("changes"),
    };
    tokio::spawn(tell(api.shutdown.clone(), shown, sender, viewer));
    let frames = ReceiverStream::new(receiver).map(|event: Bytes| Ok::<_, BoxError>(Frame::data(event)));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn follow(api: &Arc<Api>, manager: &Arc<Manager>) -> watch::Receiver<Shown> {
    let mut slot = api.watch.slot();
    if let Some(sender) = &*slot {
        return sender.subscribe();
    }
    let (sender, receiver) = watch::channel(Shown::default());
    let sender = Arc::new(sender);
    *slot = Some(Arc::clone(&sender));
    tokio::spawn(look(Arc::clone(api), Arc::clone(manager), sender));
    receiver
}

/// Publishes updates until no readers are left, or this node stops being a manager.
async fn look(api: Arc<Api>, manager: Arc<Manager>, shown: Sender) {
    let around = watch::Sender::new(None);
    tokio::select! {
        () = drawn(&manager, around.subscribe(), &shown) => {}
        () = surroundings(&api, &around) => {}
        () = loads(&api, &shown) => {}
        () = traffic(&api, &shown) => {}
        () = unread(&api, &shown) => {}
        () = api.shutdown.cancelled() => {}
    }
    // Remaining readers reconnect, and get a new task.
    api.watch.slot().take_if(|sender| Arc::ptr_eq(sender, &shown));
}

async fn unread(api: &Api, shown: &Sender) {
    loop {
        shown.closed().await;
        if api.watch.ends(shown) {
            return;
        }
    }
}

/// Publishes a snapshot after each change. Returns when the manager stops.
async fn drawn(manager: &Manager, mut around: watch::Receiver<Option<Arc<Around>>>, shown: &Sender) {
    let (mut states, mut leader) = (manager.state(), manager.leader());
    if timeout(FIRST, around.wait_for(Option::is_some)).await.is_err() {
        tracing::debug!("the first snapshot of the swarm comes without its health");
    }
    let mut before: Option<(Scene, Latest<Picture>)> = None;
    loop {
        let scene = Scene {
            state: states.borrow_and_update().clone(),
            leader: leader
                .borrow_and_update()
                .as_ref()
                .map(|leader: &Leader| leader.node_id.clone()),
            around: around.borrow_and_update().clone().unwrap_or_default(),
        };
        let known = before.as_ref().map(|(scene, picture)| (scene, &*picture.now));
        let new = draw(&scene, known);
        let next = match &before {
            Some((_, picture)) => picture.next(new, changed),
            None => Some(Latest::first(new)),
        };
        if let Some(next) = &next {
            shown.send_modify(|shown| shown.picture = Some(next.clone()));
        }
        before = next
            .or(before.map(|(_, picture)| picture))
            .map(|picture| (scene, picture));
        sleep(GAP).await;
        let changed = tokio::select! {
            changed = states.changed() => changed,
            changed = leader.changed() => changed,
            changed = around.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn surroundings(api: &Api, around: &watch::Sender<Option<Arc<Around>>>) {
    loop {
        let status = api.daemon.status().await;
        let new = Around {
            health: status.health,
            findings: status.findings,
            holders: holders(&api.daemon.ingress()),
        };
        around.send_if_modified(|old| {
            let is_new = old.as_deref() != Some(&new);
            if is_new {
                *old = Some(Arc::new(new));
            }
            is_new
        });
        sleep(LOAD).await;
    }
}

fn holders(ingress: &IngressStatus) -> BTreeMap<String, String> {
    let rows = ingress.addresses.iter();
    rows.filter_map(|row| Some((row.ip().to_string(), row.holder.clone()?)))
        .collect()
}

async fn loads(api: &Api, shown: &Sender) {
    let mut before: Option<Arc<BTreeMap<String, Measure>>> = None;
    let mut told = Latest::default();
    loop {
        match measures::all(api).await {
            Ok(measured) => {
                if let Some(before) = &before {
                    let new = load(before, &measured, Some(&told.now));
                    if let Some(next) = told.next(new, loaded) {
                        told = next;
                        shown.send_modify(|shown| shown.load = told.clone());
                    }
                }
                before = Some(measured);
            }
            // The manager is stopping, which `drawn` notices.
            Err(error) => tracing::debug!(error = %chain(&error), "no load for the live page"),
        }
        sleep(LOAD).await;
    }
}

async fn traffic(api: &Arc<Api>, shown: &Sender) {
    let mut seen = Traffic::default();
    let mut told = Latest::default();
    let mut seconds = interval(TRAFFIC);
    while let Ok(mut flows) = flows::all(api) {
        loop {
            tokio::select! {
                lines = flows.recv() => match lines {
                    Some(lines) => seen.add(&lines),
                    None => break,
                },
                _ = seconds.tick() => if let Some(next) = told.next(seen.look(&told.now), talked) {
                    told = next;
                    shown.send_modify(|shown| shown.traffic = told.clone());
                },
            }
        }
        sleep(LOAD).await;
    }
    // The manager is stopping, which `drawn` notices.
    std::future::pending().await
}

/// Sends events until the reader disconnects or stalls.
async fn tell(
    shutdown: CancellationToken,
    mut shown: watch::Receiver<Shown>,
    sender: mpsc::Sender<Bytes>,
    viewer: Viewer,
) {
    let mut seen = Shown::default();
    let work = async {
        loop {
            let now = shown.borrow_and_update().clone();
            let events = events(&seen, &now, &viewer);
            for event in events {
                if !matches!(timeout(PATIENCE, sender.send(event)).await, Ok(Ok(()))) {
                    return;
                }
            }
            // Nothing is sent before the first snapshot.
            if now.picture.is_some() {
                seen = now;
            }
            if shown.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = sender.closed() => {}
        () = shutdown.cancelled() => {}
    }
}

fn events(seen: &Shown, now: &Shown, viewer: &Viewer) -> Vec<Bytes> {
    let Some(picture) = &now.picture else {
        return Vec::new();
    };
    let first = || {
        let text = all(&picture.now, self::now(), &viewer.node, viewer.can_change);
        Some(event("all", &text))
    };
    let parts = [
        seen.picture
            .as_ref()
            .map_or_else(first, |seen| picture.since(&seen.now, changed)),
        now.load.since(&seen.load.now, loaded),
        now.traffic.since(&seen.traffic.now, talked),
    ];
    parts.into_iter().flatten().collect()
}

fn changed(old: &Picture, new: &Picture) -> Option<Bytes> {
    change(old, new, now()).map(|text| event("change", &text))
}

fn loaded(old: &Load, new: &Load) -> Option<Bytes> {
    Some(event("load", &load::change(old, new)))
}

fn talked(old: &Objects, new: &Objects) -> Option<Bytes> {
    traffic::change(old, new).map(|text| event("traffic", &text))
}

fn event(name: &str, data: &str) -> Bytes {
    Bytes::from(format!("event: {name}\ndata: {data}\n\n"))
}
