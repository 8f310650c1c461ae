//! Serves the data (`GET /skep/...`) for `skep status`, `skep net drops`, `flows` and `tunnel`, including errors and damaged files.
//! Also starts `skep net rekey`, and receives the host's shutdown notice. The names of the rows and columns are in `cli/show.rs`.
//! `ingress/core/shown.rs` has the data for `skep ingress ls`, and `findings.rs` lists this node's problems.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skep_acme::core::shown::certificates;
use skep_api::ApiError;
use skep_common::blocking::in_place;
use skep_dashboard::controller;
use skep_docker::core::autostart::NOT_UP;
use skep_doctor::core::{engine, report};
use skep_doctor::io::backup;
use skep_doctor::io::engine::silence;
use skep_ebpf_loader::{DropReason, TableUsage};
use skep_failover::io::clock::monotonic;
use skep_host::causes::chain;
use skep_manager::state_dir::kept;
use skep_model::{Flow, TaskState};
use skep_monitoring::measure::{disks, measure};
use skep_monitoring::{alerts, faults, metrics};
use skep_network::floating_ip::core::shown::shown;
use skep_orchestrator::clock;
use skep_orchestrator::faults::disk_is_full;
use skep_orchestrator::finding::{Finding, health};
use skep_orchestrator::overview::{Overview, overview};
use skep_volume::local::inventory;
use skep_volume::local::store::Store;
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

use super::{Daemon, State, errors, findings, managers, progress, reach};
use crate::common::View;
use crate::core::condition::Part;

/// How long a page waits for a manager that is starting. Commands wait 15 s for the page.
const SETTLING: Duration = Duration::from_secs(8);
const LOOK: Duration = Duration::from_millis(100);
pub const NO_MANAGER: &str = "this node is not a manager: run this command on one";

/// `None` = no such page.
pub async fn page(daemon: &Daemon, path: &str) -> Option<Value> {
    match path.trim_matches('/') {
        "status" => {
            connected(daemon).await;
            Some(status(daemon).await)
        }
        "findings" => {
            connected(daemon).await;
            let mut known = findings::known(daemon);
            add_faults(daemon, &mut known.findings).await;
            Some(json!(known))
        }
        "measure" => {
            let node = daemon.view().map(|view| view.monitoring());
            Some(json!(measure(&daemon.common.monitoring(), node.as_ref()).await))
        }
        "progress" => Some(match daemon.view() {
            Some(view) => progress::page(&view).await,
            None => Value::Null,
        }),
        "net/drops" => Some(drops(daemon).await),
        "net/flows" => Some(flows(daemon).await),
        "net/tunnel" => Some(tunnel(daemon)),
        "ingress" => Some(ingress(daemon)),
        "dns/answering" => answering(daemon).await,
        "alert" => Some(alerts(daemon).await),
        "gateway/certificates" => Some(gateway_certificates(daemon)),
        "gateway/stats" => Some(gateway_stats(daemon)),
        "metrics" => Some(json!(
            daemon
                .view()
                .map(|view| metrics::shown(&view.monitoring(), view.problem(Part::Metrics)))
                .unwrap_or_default()
        )),
        "ui" => Some(ui(daemon).await),
        path if path.starts_with("inventory/") => {
            let store = Store {
                engine: daemon.common.engine.clone(),
                state_dir: daemon.common.state_dir.clone(),
            };
            Some(inventory::page(&store, &path["inventory/".len()..]).await)
        }
        "config" => Some(json!({"settings": daemon.common.settings})),
        _ => None,
    }
}

/// Waits, soon after a start, until this node's manager can tell who leads and who answers. Nobody is to take a restart for a fault.
async fn connected(daemon: &Daemon) {
    let settled = async {
        daemon.wait_for_manager().await;
        while daemon.manager().is_some_and(|manager| manager.is_settling()) {
            sleep(LOOK).await;
        }
    };
    if timeout(SETTLING, settled).await.is_err() {
        tracing::debug!("a page did not wait for this node's manager");
    }
}

/// `None` = no such thing.
pub async fn order(daemon: &Daemon, path: &str) -> Option<Result<Value, ApiError>> {
    match path.trim_matches('/') {
        "net/rekey" => Some(rekey(daemon).await),
        "alert/test" => Some(test_alert(daemon).await),
        path if path.starts_with("ui/link/") => Some(ui_link(daemon, path).await),
        "shutdown" => {
            daemon.common.is_going_down.send_replace(true);
            Some(Ok(json!({})))
        }
        _ => None,
    }
}

async fn ui(daemon: &Daemon) -> Value {
    let Some(manager) = daemon.manager() else {
        return json!({"problem": NO_MANAGER});
    };
    if let Err(error) = manager.barrier().await {
        return json!({"problem": chain(&error)});
    }
    let state = manager.state().borrow().clone();
    controller::shown(&state, &daemon.common.ui.borrow())
}

/// `ui/link/8h/read`, or `change`.
async fn ui_link(daemon: &Daemon, path: &str) -> Result<Value, ApiError> {
    let view = daemon.member_view()?;
    let manager = view.manager().ok_or_else(|| errors::error(503, NO_MANAGER))?;
    let mut words = path.split('/').skip(2);
    let (time, kind) = (words.next().unwrap_or_default(), words.next());
    let state = manager.state().borrow().clone();
    let stand = daemon.common.ui.borrow().clone();
    let asked = (time, kind == Some("change"));
    let now = daemon.common.clock.now_s();
    let name = controller::name(&state, now).await;
    controller::link(&state, &stand, (&view.address, name.as_deref()), asked, now)
}

/// Keys are replaced only where they are in use; answers whether that has begun now.
async fn rekey(daemon: &Daemon) -> Result<Value, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    if !network.tunnel().borrow().up {
        return Err(errors::error(503, "this node has no encrypted network"));
    }
    let begun = network.renew_keys().await;
    let begun = begun.map_err(|error| errors::error(503, chain(&error)))?;
    Ok(json!({"begun": begun}))
}

/// Who talks to whom, for as long as the receiver lives.
pub async fn talk(daemon: &Daemon) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    let flows = network.flows(daemon.common.clock.clone()).await;
    flows.map_err(|error| errors::error(503, chain(&error)))
}

fn tunnel(daemon: &Daemon) -> Value {
    let Some(view) = daemon.view() else {
        return json!({"up": false, "keys": [], "peers": []});
    };
    let network = view.network();
    let state = network
        .map(|network| network.tunnel().borrow().clone())
        .unwrap_or_default();
    let items = view.desired.borrow().items.clone();
    let peers = items.peers.values().filter_map(|peer| {
        let way = state.ways.get(&peer.index)?.last()?;
        Some(json!({"hostname": peer.hostname, "address": peer.underlay, "tunnel": way}))
    });
    let keys = state.keys.iter().map(|key| STANDARD.encode(&key.public_key));
    json!({
        "up": state.up,
        "error": state.problem,
        "keys": keys.collect::<Vec<_>>(),
        "peers": peers.collect::<Vec<_>>(),
    })
}

/// Adds the faults of this node's backup and disks. A manager also adds the faults of the swarm, and returns its numbers.
async fn add_faults(daemon: &Daemon, found: &mut Vec<Finding>) -> Option<Overview> {
    found.extend(backup::failure().await);
    let view = daemon.view()?;
    let name = hostname(&view).unwrap_or_else(|| view.node_id.clone());
    let disk = disk_is_full(&view.node_id, &name, &disks(&daemon.common.monitoring()).await);
    found.extend(disk.map(|fault| fault.finding));
    // The state of a manager that has stopped is out of date.
    let manager = view
        .manager()
        .filter(|manager| manager.halted().borrow().is_none())?;
    let state = manager.state().borrow().clone();
    let facts = faults::facts(
        &manager,
        &state,
        &mut faults::Cache::default(),
        daemon.common.clock.now_s(),
    );
    found.extend(faults::listed(faults::all(&state, &facts), &view.node_id));
    Some(overview(&state, &facts.answering))
}

async fn status(daemon: &Daemon) -> Value {
    let mut found = findings::findings(daemon);
    let engine = match daemon.common.engine.info().await {
        Ok(info) => {
            found.extend(engine::judge(&info, false));
            json!({"version": info.description.engine_version, "live_restore": info.live_restore})
        }
        Err(failure) => {
            // Without systemd's answer, the Engine's own has to do.
            let silence = silence(daemon.common.engine.socket()).await.unwrap_or_default();
            found.push(engine::silent(&chain(&failure), &silence));
            json!({"error": chain(&failure)})
        }
    };
    let overview = add_faults(daemon, &mut found).await;
    let found = report::ordered(found, &[]);
    let state = daemon.state.borrow().clone();
    let membership = match &state {
        State::Starting => json!({"state": "starting"}),
        State::Inactive => json!({"state": "inactive"}),
        State::Locked(node_id) => json!({"state": "locked", "node_id": node_id}),
        State::Pending(failure) | State::Leaving(failure) => json!({"state": "pending", "error": failure}),
        State::Broken(failure, _) => json!({"state": "broken", "error": failure}),
        State::Member(view) => member(view),
    };
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "health": health(&found),
        "findings": found,
        "overview": overview,
        "engine": engine,
        "swarm": membership,
        "damaged_files": findings::damaged_files(&daemon.common),
        "kept_stores": in_place(|| kept(&daemon.common.state_dir)),
    })
}

fn hostname(view: &View) -> Option<String> {
    let desired = view.desired.borrow();
    Some(desired.items.peers.get(&view.node_id)?.hostname.clone())
}

fn member(view: &View) -> Value {
    let desired = view.desired.borrow().clone();
    let link = view.link.borrow().clone();
    let network = view.network();
    let manager = view.manager();
    let leader = manager.as_ref().and_then(|m| m.leader().borrow().clone());
    let duty = view.duty.borrow().clone();
    let halted = manager.as_ref().and_then(|m| m.halted().borrow().clone());
    let told = network.as_ref().map(|n| n.problems().borrow().clone());
    let mut problems: Vec<String> = told.into_iter().flatten().map(|problem| problem.text).collect();
    // The clock has a row of its own.
    let findings = reach::findings(view)
        .into_iter()
        .filter(|finding| finding.id != "clock");
    problems.extend(findings.map(|finding| finding.line()));
    let peers = desired.items.peers.values().map(
        |p| json!({"id": p.node_id, "hostname": p.hostname, "address": p.underlay, "index": p.index, "ready": p.ready}),
    );
    json!({
        "state": "active",
        "role": if manager.is_some() || duty.is_starting { "manager" } else { "worker" },
        "role_error": duty.error,
        "storage_error": view.problem(Part::Storage).unwrap_or_default(),
        "node_id": view.node_id,
        "hostname": hostname(view),
        "cluster_id": view.cluster_id,
        "address": view.address,
        "manager_error": halted,
        "manager_notice": manager.as_ref().and_then(|m| m.notice()),
        "level": desired.items.swarm.as_ref().map(|swarm| swarm.level),
        "clock": desired.items.swarm.as_ref().and_then(|swarm| clock::text(swarm.clock_ahead_s)),
        "leader": leader.as_ref().map(|leader| leader.address.clone()),
        "leader_name": leader.and_then(|leader| Some(desired.items.peers.get(&leader.node_id)?.hostname.clone())),
        "session": {"manager": link.manager, "error": link.last_error},
        "managers": managers(view).into_iter().map(|(_, address)| address).collect::<Vec<_>>(),
        "assignments": {"index": desired.index, "complete": desired.complete, "items": desired.items.len()},
        "network": {
            "applied": network.as_ref().map(|n| *n.applied().borrow()),
            "error": view.problem(Part::NetworkStart).unwrap_or_default(),
            "problems": problems,
        },
        "nodes": peers.collect::<Vec<_>>(),
        "tasks": tasks(view),
    })
}

fn tasks(view: &View) -> Vec<Value> {
    let desired = view.desired.borrow().clone();
    let statuses = view.statuses.borrow().clone();
    let name = |state: i32| {
        TaskState::try_from(state)
            .map(|s| format!("{s:?}").to_lowercase())
            .unwrap_or_default()
    };
    let row = |task: &skep_model::TaskItem| {
        let said = statuses.get(&task.id);
        let state = said.map_or(0, |s| s.state).max(task.observed_state);
        json!({
            "id": task.id,
            "name": format!("{}.{}", task.service.name, task.place(&view.node_id)),
            "desired": name(task.desired_state),
            "state": name(state),
            "error": said.map(|s| s.err.clone()).unwrap_or_default(),
        })
    };
    desired.items.tasks.values().map(row).collect()
}

fn ingress(daemon: &Daemon) -> Value {
    let Some(view) = daemon.view() else {
        return json!({"addresses": []});
    };
    let items = view.desired.borrow().items.clone();
    let network = view.network();
    let (local_ingress, held) = network
        .map(|network| (network.local_ingress(), network.held().borrow().clone()))
        .unwrap_or_default();
    json!({"addresses": shown(&items, &local_ingress.homes, &held)})
}

/// Whether this node can answer, or does, for the swarm's DNS zones. `None`: its network is not up.
async fn answering(daemon: &Daemon) -> Option<Value> {
    let network = daemon.network()?;
    Some(json!(network.answering().await.ok()?))
}

async fn alerts(daemon: &Daemon) -> Value {
    let Some(manager) = daemon.manager() else {
        return json!({"error": NO_MANAGER});
    };
    match alerts::list(&manager, daemon.common.clock.now_s()).await {
        Ok(shown) => json!(shown),
        Err(error) => json!({"error": chain(&error)}),
    }
}

async fn test_alert(daemon: &Daemon) -> Result<Value, ApiError> {
    let view = daemon.view();
    let manager = view.as_ref().and_then(|view| Some((view, view.manager()?)));
    let (view, manager) = manager.ok_or_else(|| errors::error(503, NO_MANAGER))?;
    alerts::send_test(&manager, &view.node_id).await
}

fn gateway_certificates(daemon: &Daemon) -> Value {
    let Some(manager) = daemon.manager() else {
        return json!({"error": NO_MANAGER});
    };
    let state = manager.state().borrow().clone();
    json!(certificates(&state, daemon.common.clock.now_s()))
}

fn gateway_stats(daemon: &Daemon) -> Value {
    match (daemon.network(), monotonic()) {
        (Some(network), Ok(now)) => json!(network.requests().borrow().rows(now)),
        (None, _) => json!({"error": NOT_UP}),
        (_, Err(error)) => json!({"error": format!("cannot read the clock: {error}")}),
    }
}

async fn drops(daemon: &Daemon) -> Value {
    let Some(network) = daemon.network() else {
        return json!({"drops": [], "error": NOT_UP});
    };
    match network.drops().await {
        Ok(drops) => {
            let row = |(reason, packets): (DropReason, u64)| json!({"reason": format!("{reason:?}"), "packets": packets, "meaning": reason.text()});
            json!({"drops": drops.into_iter().map(row).collect::<Vec<_>>()})
        }
        Err(failure) => json!({"drops": [], "error": chain(&failure)}),
    }
}

async fn flows(daemon: &Daemon) -> Value {
    let Some(network) = daemon.network() else {
        return json!({"tables": [], "error": NOT_UP});
    };
    let row = |name: &str, table: TableUsage| json!({"table": name, "used": table.used, "limit": table.limit, "bytes": table.bytes});
    match network.flow_usage().await {
        Ok(usage) => {
            json!({"tables": [row("established", usage.established), row("half-open", usage.half_open)]})
        }
        Err(failure) => json!({"tables": [], "error": chain(&failure)}),
    }
}
