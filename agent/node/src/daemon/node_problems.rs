//! Lists this node's known problems with its network, storage, manager, clock, session and files.
//! `skep doctor` and `skep status` show them (`GET /skep/findings`). Faults of the whole swarm are in
//! `control/orchestrator/src/conditions.rs`.

use std::net::IpAddr;
use std::path::PathBuf;

use skep_common::blocking::in_place;
use skep_common::{chain, checksummed_file};
use skep_dashboard::controller;
use skep_docker::core::autostart::NOT_UP;
use skep_host::core::nat_addresses::local_address;
use skep_host::core::node_addresses::is_local_address;
use skep_host::io::system;
use skep_manager::ControlError;
use skep_manager::state_dir::list_retained;
use skep_model::api::advice::Advice;
use skep_model::api::agent_report::{AgentReport, MemberInfo};
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::single_quoted;
use skep_network::connectivity::core::messages::data_path_port;
use skep_network::core::problems::{Problem, retry_advice};
use skep_network::encryption::core::tunnel;
use skep_network::peers::core::peer_addresses;
use skep_process::installed::Program;
use skep_volume::leases::has_frozen_tasks;

use super::warnings::{self, Outbound};
use super::{Daemon, State};
use crate::core::isolation;
use crate::core::self_report::Component;
use crate::io::nat;
use crate::state::{AgentContext, MemberChannels};

const RECOVERY_REMEDY: &str = "/usr/share/doc/skep/docs/guides/disaster-recovery.md explains what to do";
/// The remedy for a node that reaches no other node. It steers users away from `--force-new-cluster`, which
/// would create a second swarm if the other managers still work.
const ISOLATED_REMEDY: &str = "check the network of this node first: no other agent responds. If its network works, start the managers that are down. Only if they are lost for good, see /usr/share/doc/skep/docs/guides/disaster-recovery.md";
const CUT_OFF_REMEDY: &str = "open TCP 2377 between this manager and the others, in both directions. The swarm works, and needs no recovery";
const NO_QUORUM_REMEDY: &str = "run `skep status` on the other managers. If they have a leader, open TCP 2377 between them and this manager. Otherwise start the managers that are down. Only if more than half of them are lost for good, see /usr/share/doc/skep/docs/guides/disaster-recovery.md";
const RECONNECT_REMEDY: &str =
    "If the managers have new addresses, run `skep swarm reconnect ADDRESS` with the address of one manager";
const ADDRESS_LOST_REMEDY: &str = "give this host the address again. If the address has changed for good, run `skep swarm reconnect ADDRESS` with the \
    address of one manager. If you copied a backup to this host, run `docker swarm init --force-new-cluster`";

/// Lists the problems that the agent already knows of. Sends no requests and runs no checks.
pub fn findings(daemon: &Daemon) -> Vec<Finding> {
    list(daemon, Outbound::Include)
}

fn list(daemon: &Daemon, outbound: Outbound) -> Vec<Finding> {
    let mut found = match &*daemon.state.borrow() {
        State::Starting | State::Inactive | State::Pending => Vec::new(),
        State::Leaving(text) => vec![Finding::warning(
            FindingId::Membership,
            text,
            "Start the managers that are down",
        )],
        State::Locked(_) => vec![Finding::error(
            FindingId::Locked,
            "the manager of this node is locked",
            Advice::run("docker swarm unlock"),
        )],
        State::Broken(error, _) => vec![Finding::error(FindingId::StoredState, error, RECOVERY_REMEDY)],
        State::Member(channels) => member_findings(&daemon.context, channels, outbound),
    };
    found.extend(daemon.survivor_findings.borrow().iter().cloned());
    found.extend(controller::finding(&daemon.context.ui.borrow()));
    found.extend(damaged_files(&daemon.context).iter().map(|path| {
        let path = path.display();
        let text = format!("a file was damaged and has been replaced; it is kept as {path}");
        let advice = Advice::new("look for errors of the disk", "dmesg --level err,warn").or_last_resort(
            "if you do not need the file to find the cause, remove it",
            "its damaged contents",
            format!("rm {}", single_quoted(&path.to_string())),
        );
        Finding::warning(FindingId::DamagedFile, text, advice)
    }));
    found.extend(
        in_place(|| list_retained(&daemon.context.state_dir))
            .iter()
            .map(|path| {
                let path = path.display();
                let text = format!(
                    "the swarm continued without what this manager had stored, which is kept in {path}"
                );
                let explanation =
                    "/usr/share/doc/skep/docs/guides/disaster-recovery.md explains how to go back to it. See its age";
                let path = single_quoted(&path.to_string());
                let advice = Advice::new(explanation, format!("ls -l {path}")).or_last_resort(
                    "if you do not need it, remove it",
                    "the changes that only this manager had",
                    format!("rm -r {path}"),
                );
                Finding::warning(FindingId::RetainedData, text, advice)
            }),
    );
    found
}

/// Lists the findings that this node reports to the managers. Omits those about its contact with them, which
/// would arrive only when they are no longer true. Omits lost packets that their receiver reports.
pub fn for_managers(daemon: &Daemon) -> Vec<Finding> {
    let mut found = list(daemon, Outbound::Omit);
    found.retain(|finding| {
        !matches!(
            finding.id,
            FindingId::Session | FindingId::Leader | FindingId::Removed
        )
    });
    found
}

/// Lists the damaged files that the node has replaced, and kept for later analysis.
pub fn damaged_files(context: &AgentContext) -> Vec<PathBuf> {
    let dirs = [context.state_dir.clone(), context.state_dir.join("network")];
    in_place(|| {
        dirs.iter()
            .flat_map(|dir| checksummed_file::list_damaged(dir))
            .collect()
    })
}

/// Returns a finding if the managers have removed this node.
pub fn removal(channels: &MemberChannels) -> Option<Finding> {
    let session = channels.session_status.borrow();
    session
        .is_removed
        .then(|| isolation::removal(&session.last_error))
}

fn member_findings(context: &AgentContext, channels: &MemberChannels, outbound: Outbound) -> Vec<Finding> {
    // All other problems of a removed node follow from its removal.
    if let Some(finding) = removal(channels) {
        return vec![finding];
    }
    let mut found: Vec<Finding> = channels.self_report.borrow().findings().collect();
    let mut error =
        |id: FindingId, text: String, advice: Advice| found.push(Finding::error(id, text, advice));
    if let Some(network_error) = channels.problem(Component::NetworkStart) {
        let remedy = match lacks_address(channels) {
            true => Advice::from(ADDRESS_LOST_REMEDY),
            false => Advice::new(
                "the agent retries automatically; find the cause",
                "sudo skep doctor",
            ),
        };
        error(FindingId::Network, format!("{NOT_UP}: {network_error}"), remedy);
    }
    let is_waiting_for_disk = channels
        .manager()
        .is_some_and(|manager| manager.is_waiting_for_disk());
    let state_dir = context.state_dir.display();
    let show_disk = format!(
        "findmnt --output TARGET,SIZE,AVAIL,OPTIONS --target {}",
        single_quoted(&state_dir.to_string())
    );
    if let Some(storage) = channels.problem(Component::Storage) {
        let text = match is_waiting_for_disk {
            true => format!("{storage}, so the manager of this node has stopped"),
            false => storage,
        };
        let explanation = "free up space on that disk, or mount it writable. Until then, this node gets no new \
                           tasks, and its manager may stop; both resume automatically. See the disk";
        error(FindingId::Storage, text, Advice::new(explanation, show_disk));
    } else if is_waiting_for_disk {
        error(
            FindingId::Storage,
            "the manager of this node has stopped, because its disk took no writes".to_string(),
            Advice::new(
                "free up space on it, and the manager restarts automatically. See the disk",
                show_disk,
            ),
        );
    }
    let role = channels.role_status.borrow().clone();
    if !role.error.is_empty() {
        error(FindingId::Role, role.error, retry_advice());
    }
    let session = channels.session_status.borrow().clone();
    if session.manager.is_none() && !session.last_error.is_empty() {
        let first = match is_isolated(channels) {
            true => {
                "check the network of this node first: it reaches no other node. If its network works, start the managers"
            }
            false => "start the managers, and open TCP 2377 to them",
        };
        let remedy = format!(
            "{first}. {RECONNECT_REMEDY}. {}",
            fate_of_tasks(context, channels)
        );
        error(
            FindingId::Session,
            format!("no manager responds to this node: {}", session.last_error),
            remedy.into(),
        );
    }
    if let Some(network) = &*channels.network.borrow() {
        found.extend(network.problems().borrow().iter().map(Problem::finding));
    }
    if let Some(nat) = channels.nat.filter(|nat| nat::is_obsolete(*nat)) {
        let text = format!(
            "this node assumes NAT and sends from {}, but an interface now has its advertised address {}",
            nat.local, nat.public
        );
        found.push(Finding::warning(
            FindingId::Nat,
            text,
            Advice::run("systemctl restart skep"),
        ));
    }
    found.extend(manager_findings(channels));
    found.extend(warnings::findings(channels, outbound));
    if session.manager.is_none() && is_isolated(channels) {
        isolation::drop_closed_ports(&mut found);
    }
    found
}

/// Says what happens to the node's tasks while no manager responds.
fn fate_of_tasks(context: &AgentContext, channels: &MemberChannels) -> &'static str {
    let assignments = channels.desired.borrow().assignments.clone();
    if assignments.leases.values().all(|lease| lease.is_witness()) {
        return "The tasks of this node keep running";
    }
    match in_place(|| has_frozen_tasks(&context.state_dir, &context.run_dir())) {
        Ok(true) => {
            "Tasks with automatic failover are frozen, because their lease has expired. The other tasks keep running"
        }
        // This text is true in either case.
        Ok(false) | Err(_) => {
            "Tasks with automatic failover run only while their witnesses respond. The other tasks keep running"
        }
    }
}

/// Whether no interface of this host has the node's data path address.
fn lacks_address(channels: &MemberChannels) -> bool {
    match (channels.data_path_address.parse(), system::interfaces()) {
        (Ok(address), Ok(interfaces)) => !is_local_address(local_address(channels.nat, address), &interfaces),
        _ => false,
    }
}

/// Whether all other nodes are unreachable. If so, the fault may be in this node's own network.
fn is_isolated(channels: &MemberChannels) -> bool {
    let network = channels.network();
    network.is_none_or(|network| network.is_isolated())
}

fn manager_findings(channels: &MemberChannels) -> Vec<Finding> {
    let Some(manager) = channels.manager() else {
        return Vec::new();
    };
    if manager.is_waiting_for_disk() {
        // The full or failing disk is already reported as a storage problem.
        return Vec::new();
    }
    if let Some(text) = manager.hung_disk() {
        let advice = Advice::new("look for errors of the disk", "dmesg --level err,warn");
        return vec![Finding::error(FindingId::Storage, text, advice)];
    }
    if let Some(reason) = &*manager.halted().borrow() {
        let text = ControlError::Halted(reason.clone()).to_string();
        return vec![Finding::error(FindingId::Manager, text, RECOVERY_REMEDY)];
    }
    let mut found = Vec::new();
    let notice = manager.notice();
    found.extend(notice.map(|notice| Finding::warning(FindingId::ManagerData, notice, RECOVERY_REMEDY)));
    if manager.leader().borrow().is_none() {
        found.push(no_leader(manager.peer_with_leader(), is_isolated(channels)));
    }
    found
}

/// The finding of a manager without a leader. `peer` is the address of another manager that has one.
fn no_leader(peer: Option<String>, is_isolated: bool) -> Finding {
    if let Some(peer) = peer {
        let text =
            format!("this manager has no contact with the swarm's leader, but the manager at {peer} has");
        return Finding::error(FindingId::Leader, text, CUT_OFF_REMEDY);
    }
    let remedy = if is_isolated {
        ISOLATED_REMEDY
    } else {
        NO_QUORUM_REMEDY
    };
    Finding::error(
        FindingId::Leader,
        "either the swarm has no leader and accepts no changes, or this manager is cut off from the others: more than half of the managers must reach each other",
        format!("{remedy}. {RECONNECT_REMEDY}"),
    )
}

/// Builds the response for `skep doctor`.
pub fn agent_report(daemon: &Daemon) -> AgentReport {
    AgentReport {
        findings: [findings(daemon), program_findings()].concat(),
        member: daemon.channels().and_then(|channels| member_info(&channels)),
        ..AgentReport::default()
    }
}

/// Lists the programs that the agent cannot start. `skep status` omits them, because a node that does not use
/// their features is healthy.
fn program_findings() -> Vec<Finding> {
    let remedy = Advice::new(
        "finish or repeat the installation of Skep, and restart it",
        "systemctl restart skep",
    );
    let errors = in_place(|| Program::ALL.map(|program| program.open().err()));
    let finding = |error| Finding::warning(FindingId::Programs, chain(&error), remedy.clone());
    errors.into_iter().flatten().map(finding).collect()
}

/// Returns `None` until the managers have sent this node's swarm assignment.
fn member_info(channels: &MemberChannels) -> Option<MemberInfo> {
    let desired = channels.desired.borrow().clone();
    let swarm = desired.assignments.swarm.as_ref()?;
    let peers = desired.assignments.peers.values();
    let others = peers.filter(|peer| peer.node_id != channels.node_id && peer.ready);
    let is_encrypted = tunnel::is_needed(&desired.assignments);
    let ipv4 = |address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    };
    let advertised = desired.underlay_of(&channels.node_id)?.parse().ok()?;
    Some(MemberInfo {
        address: local_address(channels.nat, advertised),
        is_manager: channels.manager().is_some(),
        peers: others
            .filter_map(|peer| ipv4(peer_addresses::peer_address(&desired.assignments, peer)?))
            .collect(),
        data_path_port: data_path_port(&desired.assignments),
        tunnel_ports: if is_encrypted {
            vec![tunnel::port(0), tunnel::port(1)]
        } else {
            Vec::new()
        },
        has_direct_paths: swarm.direct_paths,
    })
}
