//! Serves `GET /skep/watch`, which streams the swarm's state and its changes to the dashboard as server-sent
//! events. Decides how often the state is read, and when a stalled client is disconnected.
//! `core/dashboard_snapshot.rs`, `core/dashboard_load.rs` and `core/dashboard_traffic.rs` build the content.
//!
//! One task builds the snapshot of the swarm for all readers, and ends when the last reader has gone. A slow
//! reader gets fewer events, each with all changes since the previous event.

pub(crate) mod shared_state;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use skep_common::{chain, watch_channel};
use skep_manager::{Leader, Manager};
use skep_model::api::ingress::FloatingIpStatusList;
use skep_model::{NodeId, NodeUsageStats};
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use crate::core::dashboard_health::{effects, service_health};
use crate::core::dashboard_load::{self, Load, load};
use crate::core::dashboard_objects::Objects;
use crate::core::dashboard_snapshot::{
    RuntimeStatus, Snapshot, SnapshotInput, build_snapshot, delta_event, full_event, heartbeat_event,
};
use crate::core::dashboard_traffic::{self, Traffic};
use crate::core::latest_value::Latest;
use crate::core::query::Query;
use crate::events::now;
use crate::remote_containers::local_node_name;
use crate::response::{ApiResult, BoxError, require_manager};
use crate::{Api, flows, resource_usage};
use shared_state::{DashboardState, Sender};

/// The minimum time between two change events, which limits them to ten per second.
const MIN_CHANGE_INTERVAL: Duration = Duration::from_millis(100);
/// How often load and status are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const TRAFFIC_INTERVAL: Duration = Duration::from_secs(1);
/// How often a reader gets a heartbeat. The page counts a stream without any as lost (`pages/stream.js`).
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long the first snapshot waits for the runtime status.
const INITIAL_STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long sending an event may take before the reader counts as stalled.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);

/// The settings of one dashboard client.
struct Viewer {
    /// The name of this node.
    node: String,
    can_change: bool,
}

/// Serves `GET /skep/watch`. `?changes=true` means that the viewer may make changes. This is only a hint for
/// the dashboard; requests are authorized elsewhere.
pub async fn stream(api: &Arc<Api>, query: &Query) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let updates = subscribe(api, &manager);
    let (sender, receiver) = mpsc::channel(1);
    let viewer = Viewer {
        node: local_node_name(api, &manager),
        can_change: query.flag("changes"),
    };
    tokio::spawn(send_events(api.shutdown.clone(), updates, sender, viewer));
    let frames = ReceiverStream::new(receiver).map(|event: Bytes| Ok::<_, BoxError>(Frame::data(event)));
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn subscribe(api: &Arc<Api>, manager: &Arc<Manager>) -> watch::Receiver<DashboardState> {
    let mut slot = api.watch.slot();
    if let Some(sender) = &*slot {
        return sender.subscribe();
    }
    let (sender, receiver) = watch::channel(DashboardState::default());
    let sender = Arc::new(sender);
    *slot = Some(Arc::clone(&sender));
    tokio::spawn(run_publisher(Arc::clone(api), Arc::clone(manager), sender));
    receiver
}

/// Publishes updates until no readers are left, or this node stops being a manager.
async fn run_publisher(api: Arc<Api>, manager: Arc<Manager>, updates: Sender) {
    let status = watch::Sender::new(None);
    tokio::select! {
        () = publish_snapshots(&manager, status.subscribe(), &updates) => {}
        () = poll_status(&api, &status) => {}
        () = publish_load(&api, &updates) => {}
        () = publish_traffic(&api, &updates) => {}
        () = wait_for_no_readers(&api, &updates) => {}
        () = api.shutdown.cancelled() => {}
    }
    // This publisher has ended, so remove its channel. Any remaining readers will reconnect, which starts a
    // new publisher.
    api.watch.slot().take_if(|sender| Arc::ptr_eq(sender, &updates));
}

async fn wait_for_no_readers(api: &Api, updates: &Sender) {
    loop {
        updates.closed().await;
        if api.watch.close_if_unused(updates) {
            return;
        }
    }
}

/// Publishes a snapshot after each change. Returns when the manager stops.
async fn publish_snapshots(
    manager: &Manager,
    mut status: watch::Receiver<Option<Arc<RuntimeStatus>>>,
    updates: &Sender,
) {
    let mut states = manager.state();
    let mut leader = manager.leader();
    if timeout(INITIAL_STATUS_TIMEOUT, status.wait_for(Option::is_some))
        .await
        .is_err()
    {
        tracing::debug!("the first snapshot of the swarm comes without its health");
    }
    let mut before: Option<(SnapshotInput, Latest<Snapshot>)> = None;
    loop {
        let input = SnapshotInput {
            state: states.borrow_and_update().clone(),
            leader: leader
                .borrow_and_update()
                .as_ref()
                .map(|leader: &Leader| leader.node_id.clone()),
            status: status.borrow_and_update().clone().unwrap_or_default(),
        };
        let previous = before
            .as_ref()
            .map(|(input, snapshot)| (input, &*snapshot.current));
        let new = build_snapshot(&input, previous);
        let next = match &before {
            Some((_, snapshot)) => snapshot.next(new, change_event),
            None => Some(Latest::new(new)),
        };
        if let Some(next) = &next {
            updates.send_modify(|updates| updates.snapshot = Some(next.clone()));
        }
        before = next
            .or(before.map(|(_, snapshot)| snapshot))
            .map(|snapshot| (input, snapshot));
        sleep(MIN_CHANGE_INTERVAL).await;
        let changed = tokio::select! {
            changed = states.changed() => changed,
            changed = leader.changed() => changed,
            changed = status.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

async fn poll_status(api: &Api, sender: &watch::Sender<Option<Arc<RuntimeStatus>>>) {
    loop {
        let status = api.daemon.status().await;
        let new = RuntimeStatus {
            health: status.health,
            services: service_health(&status.conditions),
            effects: effects(&status.conditions),
            findings: status.findings,
            silenced: status.silenced,
            routes: api.daemon.routes(),
            active_nodes: active_nodes(&api.daemon.floating_ips()),
        };
        watch_channel::publish(sender, Some(Arc::new(new)));
        sleep(POLL_INTERVAL).await;
    }
}

fn active_nodes(floating_ips: &FloatingIpStatusList) -> BTreeMap<String, String> {
    let rows = floating_ips.addresses.iter();
    rows.filter_map(|row| Some((row.ip().to_string(), row.active_node.clone()?)))
        .collect()
}

async fn publish_load(api: &Api, updates: &Sender) {
    let mut before: Option<Arc<BTreeMap<NodeId, NodeUsageStats>>> = None;
    let mut published = Latest::default();
    loop {
        match resource_usage::fetch_all(api).await {
            Ok(measured) => {
                if let Some(before) = &before {
                    let new = load(before, &measured, Some(&published.current));
                    if let Some(next) = published.next(new, load_event) {
                        published = next;
                        updates.send_modify(|updates| updates.load = published.clone());
                    }
                }
                before = Some(measured);
            }
            // The manager is stopping. Keep running: `publish_snapshots` also notices the stop, and ends the
            // publisher.
            Err(error) => tracing::debug!(error = %chain(&error), "no load for the dashboard"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn publish_traffic(api: &Arc<Api>, updates: &Sender) {
    let mut totals = Traffic::default();
    let mut published = Latest::default();
    let mut ticker = interval(TRAFFIC_INTERVAL);
    while let Ok(mut flows) = flows::subscribe_all(api) {
        loop {
            tokio::select! {
                lines = flows.recv() => match lines {
                    Some(lines) => totals.add(&lines),
                    None => break,
                },
                _ = ticker.tick() => if let Some(next) = published.next(totals.tick(&published.current), traffic_event) {
                    published = next;
                    updates.send_modify(|updates| updates.traffic = published.clone());
                },
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    // The manager is stopping. Wait until `publish_snapshots` also notices the stop, and ends the publisher.
    std::future::pending().await
}

/// Sends events until the reader disconnects or stalls.
async fn send_events(
    shutdown: CancellationToken,
    mut updates: watch::Receiver<DashboardState>,
    sender: mpsc::Sender<Bytes>,
    viewer: Viewer,
) {
    let mut seen = DashboardState::default();
    let work = async {
        let mut heartbeats = interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_heartbeat_due = false;
        loop {
            let current = updates.borrow_and_update().clone();
            let mut events = pending_events(&seen, &current, &viewer);
            if is_heartbeat_due && seen.snapshot.is_some() {
                events.push(event("heartbeat", &heartbeat_event(now())));
            }
            for event in events {
                if !matches!(timeout(SEND_TIMEOUT, sender.send(event)).await, Ok(Ok(()))) {
                    return;
                }
            }
            // Nothing is sent before the first snapshot.
            if current.snapshot.is_some() {
                seen = current;
            }
            is_heartbeat_due = tokio::select! {
                _ = heartbeats.tick() => true,
                changed = updates.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
            };
        }
    };
    tokio::select! {
        () = work => {}
        () = sender.closed() => {}
        () = shutdown.cancelled() => {}
    }
}

fn pending_events(seen: &DashboardState, current: &DashboardState, viewer: &Viewer) -> Vec<Bytes> {
    let Some(snapshot) = &current.snapshot else {
        return Vec::new();
    };
    let first = || {
        let text = full_event(&snapshot.current, self::now(), &viewer.node, viewer.can_change);
        Some(event("snapshot", &text))
    };
    let parts = [
        seen.snapshot
            .as_ref()
            .map_or_else(first, |seen| snapshot.event_since(&seen.current, change_event)),
        current.load.event_since(&seen.load.current, load_event),
        current.traffic.event_since(&seen.traffic.current, traffic_event),
    ];
    parts.into_iter().flatten().collect()
}

fn change_event(old: &Snapshot, new: &Snapshot) -> Option<Bytes> {
    delta_event(old, new, now()).map(|text| event("change", &text))
}

fn load_event(old: &Load, new: &Load) -> Option<Bytes> {
    Some(event("load", &dashboard_load::delta_event(old, new)))
}

fn traffic_event(old: &Objects, new: &Objects) -> Option<Bytes> {
    dashboard_traffic::delta_event(old, new).map(|text| event("traffic", &text))
}

fn event(name: &str, data: &str) -> Bytes {
    Bytes::from(format!("event: {name}\ndata: {data}\n\n"))
}
