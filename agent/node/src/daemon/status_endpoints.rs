//! Serves the data (`GET /skep/...`) for `skep status`, `skep net drops`, `flows` and `tunnel`, including
//! errors and damaged files. Also rotates keys, sends test alerts and creates dashboard links.
//! `agent/cli/src/commands/tables.rs` names the rows and columns, `node_problems.rs` lists this node's
//! problems, and `agent/network/src/floating_ip/core/status.rs` has the data for `skep floating-ip ls`.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use skep_acme::core::status::certificates;
use skep_api::ApiError;
use skep_common::blocking::in_place;
use skep_dashboard::controller;
use skep_docker::core::autostart::NOT_UP;
use skep_doctor::core::{engine, report};
use skep_doctor::io::engine::unit_status;
use skep_ebpf_loader::{DropReason, TableUsage};
use skep_failover::io::clock::monotonic;
use skep_host::docker_socket::is_taken;
use skep_host::error_format::chain;
use skep_manager::state_dir::list_retained;
use skep_model::api::Fallible;
use skep_model::api::agent_report::AgentReport;
use skep_model::api::alerts::{AlertStatus, AlertTest};
use skep_model::api::certificates::CertificateList;
use skep_model::api::finding::{FindingId, health};
use skep_model::api::gateway::RouterStats;
use skep_model::api::ingress::FloatingIpStatusList;
use skep_model::api::metrics::MetricsStatus;
use skep_model::api::net::{DropCount, Drops, FlowTable, FlowTables, PathInfo, Tunnel, TunnelPeer};
use skep_model::api::status::{
    AssignmentStatus, EngineStatus, MemberStatus, NetworkStatus, PeerSummary, SessionStatus, Status,
    SwarmStatus, TaskSummary,
};
use skep_model::api::ui::{UiLink, UiStatus};
use skep_model::{Flow, FlowHistory, Nanos, Role};
use skep_monitoring::{alerts, metrics};
use skep_network::floating_ip::core::status::status_rows;
use skep_orchestrator::clock_skew;
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};

use super::{Daemon, State, errors, health_summary, managers, node_problems, warnings};
use crate::core::self_report::Component;
use crate::state::MemberChannels;

/// How long a request waits for a manager that is starting. The CLI waits 15 s for the response.
const MANAGER_SETTLE_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
pub const NO_MANAGER: &str = "this node is not a manager: run this command on one";

pub async fn agent_report(daemon: &Daemon) -> AgentReport {
    wait_for_settled_manager(daemon).await;
    let mut report = node_problems::agent_report(daemon);
    let summary = health_summary::summarize(daemon, report.findings).await;
    (report.findings, report.silenced) = (summary.findings, summary.silenced);
    report.silenced_checks = summary.silenced_checks;
    report
}

pub fn metrics(daemon: &Daemon) -> Option<MetricsStatus> {
    let channels = daemon.channels()?;
    let problem = channels.problem(Component::Metrics);
    Some(metrics::status(&channels.node_context(), problem))
}

/// Shortly after a start, waits until this node's manager knows the leader and which peers respond. Otherwise
/// a restart would be reported as a failure.
async fn wait_for_settled_manager(daemon: &Daemon) {
    let settled = async {
        daemon.wait_for_manager().await;
        while daemon.manager().is_some_and(|manager| manager.is_starting()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(MANAGER_SETTLE_TIMEOUT, settled).await.is_err() {
        tracing::debug!("a status request did not wait for this node's manager");
    }
}

pub async fn ui(daemon: &Daemon) -> UiStatus {
    let unknown = |problem| UiStatus {
        is_served: None,
        problem: Some(problem),
    };
    let Some(manager) = daemon.manager() else {
        return unknown(NO_MANAGER.to_string());
    };
    if let Err(error) = manager.barrier().await {
        return unknown(chain(&error));
    }
    let state = manager.state().borrow().clone();
    controller::ui_status(&state, &daemon.context.ui.borrow())
}

/// Creates a link to the dashboard that is valid for `duration`, such as `8h`.
pub async fn ui_link(daemon: &Daemon, duration: &str, may_change: bool) -> Result<UiLink, ApiError> {
    let channels = daemon.member_channels()?;
    let manager = channels.manager().ok_or_else(|| errors::error(503, NO_MANAGER))?;
    let state = manager.state().borrow().clone();
    let ui_status = daemon.context.ui.borrow().clone();
    let request = (duration, may_change);
    let now = daemon.context.clock.now_s();
    let name = controller::host_name(&state, now).await;
    controller::create_link(
        &state,
        &ui_status,
        (&channels.address, name.as_deref()),
        request,
        now,
    )
}

/// Rotates the WireGuard keys, and returns whether this call started a rotation. Fails if the node
/// has no encrypted network.
pub async fn rekey(daemon: &Daemon) -> Result<bool, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    if !network.tunnel().borrow().up {
        return Err(errors::error(503, "this node has no encrypted network"));
    }
    let started = network.rotate_keys().await;
    started.map_err(|error| errors::error(503, chain(&error)))
}

/// Lets the ports close that have stayed open since an upgrade, and returns them.
pub async fn confirm_closures(daemon: &Daemon, may_bypass_input: bool) -> Result<Vec<String>, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    let ports = network.confirm_closures(may_bypass_input).await;
    ports
        .map(Vec::from_iter)
        .map_err(|error| errors::error(503, chain(&error)))
}

/// Subscribes to the observed flows, until the receiver is dropped.
pub async fn subscribe_flows(daemon: &Daemon) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    let clock = daemon.context.clock.clone();
    let flows = network.flows(move || clock.now()).await;
    flows.map_err(|error| errors::error(503, chain(&error)))
}

pub async fn flow_history(daemon: &Daemon, age: Nanos) -> Result<FlowHistory, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    let history = network.flow_history(age).await;
    history.map_err(|error| errors::error(503, chain(&error)))
}

pub async fn paths(daemon: &Daemon, with_test: bool) -> Result<Vec<PathInfo>, ApiError> {
    let network = daemon.network().ok_or_else(|| errors::error(503, NOT_UP))?;
    let paths = network.paths(with_test).await;
    paths.map_err(|error| errors::error(503, chain(&error)))
}

pub fn tunnel(daemon: &Daemon) -> Tunnel {
    let Some(channels) = daemon.channels() else {
        return Tunnel::default();
    };
    let network = channels.network();
    let state = network
        .map(|network| network.tunnel().borrow().clone())
        .unwrap_or_default();
    let assignments = channels.desired.borrow().assignments.clone();
    let peers = assignments.peers.values().filter_map(|peer| {
        let tunnel_address = state.addresses.get(&peer.index)?.last()?;
        Some(TunnelPeer {
            hostname: peer.hostname.clone(),
            address: peer.underlay.clone(),
            tunnel: *tunnel_address,
        })
    });
    let keys = state.keys.iter().map(|key| STANDARD.encode(&key.public_key));
    Tunnel {
        up: state.up,
        error: Some(state.problem.clone()),
        keys: keys.collect(),
        peers: peers.collect(),
    }
}

/// Whether the node's facts about other nodes may be out of date.
fn is_stale(channels: &MemberChannels) -> bool {
    match channels.manager() {
        Some(manager) => manager.leader().borrow().is_none(),
        None => channels.session_status.borrow().manager.is_none(),
    }
}

pub async fn status(daemon: &Daemon) -> Status {
    wait_for_settled_manager(daemon).await;
    let mut found = node_problems::findings(daemon);
    let engine = match daemon.context.engine.info().await {
        Ok(info) => {
            found.extend(engine::check(&info, false));
            EngineStatus {
                version: Some(info.description.engine_version),
                live_restore: Some(info.live_restore),
                error: None,
            }
        }
        Err(failure) => {
            // If systemd cannot be queried, report only the Engine's error.
            let unit_status = unit_status(daemon.context.engine.socket())
                .await
                .unwrap_or_default();
            found.push(engine::unresponsive(&chain(&failure), &unit_status));
            EngineStatus {
                error: Some(chain(&failure)),
                ..EngineStatus::default()
            }
        }
    };
    if matches!(*daemon.state.borrow(), State::Inactive)
        && !is_taken()
        && sd_notify::booted().unwrap_or(false)
    {
        found.push(engine::socket_not_taken());
    }
    let summary = health_summary::summarize(daemon, found).await.with_node_name();
    let found = report::sort_and_filter(summary.findings, &[]);
    let state = daemon.state.borrow().clone();
    let swarm = match state {
        State::Starting => SwarmStatus::Starting,
        State::Inactive => SwarmStatus::Inactive,
        State::Locked(node_id) => SwarmStatus::Locked { node_id },
        State::Pending => SwarmStatus::Pending { error: String::new() },
        State::Leaving(error) => SwarmStatus::Pending { error },
        State::Broken(error, _) => SwarmStatus::Broken { error },
        State::Member(channels) => SwarmStatus::Active(Box::new(member_status(&channels))),
    };
    Status {
        version: skep_common::version::get().to_string(),
        health: health(&found),
        findings: found,
        silenced: report::sort_and_filter(summary.silenced, &[]),
        conditions: summary.conditions,
        is_stale: daemon.channels().is_some_and(|channels| is_stale(&channels)),
        overview: summary.overview,
        engine,
        swarm,
        damaged_files: node_problems::damaged_files(&daemon.context),
        retained_stores: in_place(|| list_retained(&daemon.context.state_dir)),
    }
}

fn member_status(channels: &MemberChannels) -> MemberStatus {
    let desired = channels.desired.borrow().clone();
    let session = channels.session_status.borrow().clone();
    let network = channels.network();
    let manager = channels.manager();
    let leader = manager.as_ref().and_then(|m| m.leader().borrow().clone());
    let role = channels.role_status.borrow().clone();
    let halted = manager.as_ref().and_then(|m| m.halted().borrow().clone());
    let network_problems = network.as_ref().map(|n| n.problems().borrow().clone());
    let mut problems: Vec<String> = network_problems
        .into_iter()
        .flatten()
        .map(|problem| problem.text)
        .collect();
    // The clock finding is left out, because `skep status` shows it in a separate row.
    let findings = warnings::findings(channels, warnings::Outbound::Include)
        .into_iter()
        .filter(|finding| finding.id != FindingId::Clock);
    problems.extend(findings.map(|finding| finding.to_line()));
    let peers = desired.assignments.peers.values().map(|peer| PeerSummary {
        id: peer.node_id.clone(),
        hostname: peer.hostname.clone(),
        address: peer.underlay.clone(),
        index: peer.index,
        ready: peer.ready,
    });
    let is_manager = manager.is_some() || role.is_starting;
    let swarm = desired.assignments.swarm.as_ref();
    MemberStatus {
        role: if is_manager { Role::Manager } else { Role::Worker },
        role_error: role.error,
        storage_error: channels.problem(Component::Storage).unwrap_or_default(),
        node_id: channels.node_id.clone(),
        hostname: health_summary::hostname(channels),
        cluster_id: channels.cluster_id.clone(),
        address: channels.address.clone(),
        manager_error: halted,
        manager_notice: manager.as_ref().and_then(|m| m.notice()),
        level: swarm.map(|swarm| swarm.level),
        clock: swarm.and_then(|swarm| clock_skew::format_skew(swarm.clock_ahead_s)),
        leader: leader.as_ref().map(|leader| leader.address.clone()),
        leader_name: leader
            .and_then(|leader| Some(desired.assignments.peers.get(&leader.node_id)?.hostname.clone())),
        session: SessionStatus {
            manager: session.manager,
            error: session.last_error,
        },
        managers: managers(channels)
            .into_iter()
            .map(|(_, address)| address)
            .collect(),
        assignments: AssignmentStatus {
            index: desired.index,
            complete: desired.complete,
            items: desired.assignments.len(),
        },
        network: NetworkStatus {
            applied: network.as_ref().map(|n| *n.applied().borrow()),
            error: channels.problem(Component::NetworkStart).unwrap_or_default(),
            problems,
        },
        nodes: peers.collect(),
        tasks: tasks(channels),
    }
}

fn tasks(channels: &MemberChannels) -> Vec<TaskSummary> {
    let desired = channels.desired.borrow().clone();
    let statuses = channels.statuses.borrow().clone();
    let row = |task: &skep_model::TaskAssignment| {
        let reported = statuses.get(&task.id);
        let state = reported.map_or(task.observed_state, |s| s.state.max(task.observed_state));
        TaskSummary {
            id: task.id.clone(),
            name: format!(
                "{}.{}",
                task.service.name,
                task.slot_or_node_id(&channels.node_id)
            ),
            desired: task.desired_state(),
            state: state.get(),
            error: reported.map(|s| s.err.clone()).unwrap_or_default(),
        }
    };
    desired.assignments.tasks.values().map(row).collect()
}

pub fn floating_ips(daemon: &Daemon) -> FloatingIpStatusList {
    let Some(channels) = daemon.channels() else {
        return FloatingIpStatusList::default();
    };
    let assignments = channels.desired.borrow().assignments.clone();
    let network = channels.network();
    let (local_floating_ips, lease_status) = network
        .map(|network| {
            (
                network.local_floating_ips(),
                network.floating_ip_owners().borrow().clone(),
            )
        })
        .unwrap_or_default();
    FloatingIpStatusList {
        addresses: status_rows(&assignments, &local_floating_ips.placements, &lease_status),
    }
}

pub async fn alerts(daemon: &Daemon) -> Fallible<AlertStatus> {
    let (Some(channels), Some(manager)) = (daemon.channels(), daemon.manager()) else {
        return Fallible::error(NO_MANAGER);
    };
    let context = channels.node_context();
    match alerts::list(&context, &manager, daemon.context.clock.now_s()).await {
        Ok(status) => Fallible::Ok(status),
        Err(error) => Fallible::error(chain(&error)),
    }
}

pub async fn test_alert(daemon: &Daemon) -> Result<AlertTest, ApiError> {
    let channels = daemon.channels();
    let manager = channels
        .as_ref()
        .and_then(|channels| Some((channels, channels.manager()?)));
    let (channels, manager) = manager.ok_or_else(|| errors::error(503, NO_MANAGER))?;
    alerts::send_test(&manager, &channels.node_id).await
}

pub fn gateway_certificates(daemon: &Daemon) -> Fallible<CertificateList> {
    let Some(manager) = daemon.manager() else {
        return Fallible::error(NO_MANAGER);
    };
    let state = manager.state().borrow().clone();
    Fallible::Ok(certificates(&state, daemon.context.clock.now_s()))
}

pub fn gateway_stats(daemon: &Daemon) -> Fallible<Vec<RouterStats>> {
    match (daemon.network(), monotonic()) {
        (Some(network), Ok(now)) => Fallible::Ok(network.gateway_counters().borrow().rows(now)),
        (None, _) => Fallible::error(NOT_UP),
        (_, Err(error)) => Fallible::error(format!("cannot read the clock: {error}")),
    }
}

pub async fn drops(daemon: &Daemon) -> Drops {
    let failed = |error| Drops {
        drops: Vec::new(),
        error: Some(error),
    };
    let Some(network) = daemon.network() else {
        return failed(NOT_UP.to_string());
    };
    let row = |(reason, packets): (DropReason, u64)| DropCount {
        reason: reason.name().to_string(),
        packets,
        meaning: reason.text().to_string(),
    };
    match network.drops().await {
        Ok(drops) => Drops {
            drops: drops.into_iter().map(row).collect(),
            error: None,
        },
        Err(failure) => failed(chain(&failure)),
    }
}

pub async fn flows(daemon: &Daemon) -> FlowTables {
    let failed = |error| FlowTables {
        tables: Vec::new(),
        error: Some(error),
    };
    let Some(network) = daemon.network() else {
        return failed(NOT_UP.to_string());
    };
    let row = |name: &str, table: TableUsage| FlowTable {
        table: name.to_string(),
        used: table.used,
        limit: table.limit,
        bytes: table.bytes,
        overflows: table.overflows,
    };
    match network.flow_usage().await {
        Ok(usage) => FlowTables {
            tables: vec![
                row("established", usage.established),
                row("waiting_published", usage.waiting_mesh),
                row("waiting_containers", usage.waiting_vip),
                row("finished", usage.finished),
            ],
            error: None,
        },
        Err(failure) => failed(chain(&failure)),
    }
}
