//! Lists this node's known problems with its network, storage, manager, clock, session and files. `skep doctor` and `skep status` show
//! them (`GET /skep/findings`). Faults of the whole swarm are in `swarm/src/core/faults.rs`.

use std::net::IpAddr;
use std::path::PathBuf;

use skep_common::blocking::in_place;
use skep_common::checked_file;
use skep_dashboard::controller;
use skep_docker::core::autostart::NOT_UP;
use skep_doctor::{Known, Member};
use skep_host::core::nat::local_address;
use skep_host::core::own_addresses::is_here;
use skep_host::io::system;
use skep_manager::ControlError;
use skep_manager::state_dir::kept;
use skep_model::api::finding::Finding;
use skep_network::core::problems::Problem;
use skep_network::core::reach::words::data_path_port;
use skep_network::core::{paths, tunnel};

use super::{Daemon, State, reach};
use crate::common::{Common, View};
use crate::core::condition::Part;
use crate::io::nat;

const RECOVERY: &str = "docs/recovery.md says what to do";
/// Warns against `--force-new-cluster`: if the other managers still work, it creates a second swarm.
const CUT_OFF: &str = "fix the network of this node first: it reaches no other node. If its network works, start the managers that are down. Only if they are lost for good, see docs/recovery.md";
const RECOVER: &str = "start the managers that are down. Only if more than half of them are lost for good, see docs/recovery.md";
const MOVED: &str =
    "If the managers have new addresses, run `skep swarm reconnect ADDRESS` with the address of one manager";
const NEW_HOST: &str = "give this host the address again. If the address has changed for good, run `skep swarm reconnect ADDRESS` with the \
    address of one manager. If you copied a backup to this host, run `docker swarm init --force-new-cluster`";
const LOG: &str = "the agent tries again by itself; see journalctl -u skep";

/// Lists the problems that the agent already knows of. Sends no requests and runs no checks.
pub fn findings(daemon: &Daemon) -> Vec<Finding> {
    let mut found = match &*daemon.state.borrow() {
        State::Starting | State::Inactive => Vec::new(),
        State::Pending(error) if error.is_empty() => Vec::new(),
        State::Pending(error) => vec![Finding::error(
            "membership",
            format!("this node does not get back into its swarm: {error}"),
            LOG,
        )],
        State::Leaving(text) => vec![Finding::warning(
            "membership",
            text,
            "Start the managers that are down",
        )],
        State::Locked(_) => vec![Finding::error(
            "locked",
            "the manager of this node is locked",
            "docker swarm unlock",
        )],
        State::Broken(error, _) => vec![Finding::error("stored-state", error, RECOVERY)],
        State::Member(view) => member(view),
    };
    found.extend(controller::finding(&daemon.common.ui.borrow()));
    found.extend(damaged_files(&daemon.common).iter().map(|path| {
        let path = path.display();
        let text = format!("a file was damaged and has been replaced; it is kept as {path}");
        Finding::warning("damaged-file", text, format!("rm {path}"))
    }));
    found.extend(in_place(|| kept(&daemon.common.state_dir)).iter().map(|path| {
        let path = path.display();
        let text = format!("the swarm went on without what this manager had stored, which is kept in {path}");
        let remedy =
            format!("rm -r {path}, if you do not need it; docs/recovery.md says how to go back to it");
        Finding::warning("kept-data", text, remedy)
    }));
    found
}

/// Lists the damaged files that were replaced. They are kept for later analysis.
pub fn damaged_files(common: &Common) -> Vec<PathBuf> {
    let folders = [common.state_dir.clone(), common.state_dir.join("network")];
    in_place(|| {
        folders
            .iter()
            .flat_map(|folder| checked_file::kept_aside(folder))
            .collect()
    })
}

fn member(view: &View) -> Vec<Finding> {
    let mut found: Vec<Finding> = view.condition.borrow().findings().collect();
    let mut error = |id: &str, text: String, remedy: &str| found.push(Finding::error(id, text, remedy));
    if let Some(network_error) = view.problem(Part::NetworkStart) {
        let remedy = match lacks_address(view) {
            true => NEW_HOST,
            false => "sudo skep doctor looks for the reason; the agent tries again by itself",
        };
        error("network", format!("{NOT_UP}: {network_error}"), remedy);
    }
    let is_stranded = view.manager().is_some_and(|manager| manager.is_stranded());
    if let Some(storage) = view.problem(Part::Storage) {
        let text = match is_stranded {
            true => format!("{storage}, so the manager of this node has stopped"),
            false => storage,
        };
        error(
            "storage",
            text,
            "make room on that disk, or mount it writable. Until then, this node gets no new tasks, and its manager may stop; both go on \
             by themselves",
        );
    } else if is_stranded {
        error(
            "storage",
            "the manager of this node has stopped, because its disk took no writes".to_string(),
            "make room on the disk of the agent's state directory: the manager starts again by itself",
        );
    }
    let duty = view.duty.borrow().clone();
    if !duty.error.is_empty() {
        error("role", duty.error, LOG);
    }
    let link = view.link.borrow().clone();
    if link.manager.is_none() && !link.last_error.is_empty() {
        let first = match reaches_nobody(view) {
            true => {
                "check the network of this node first: it reaches no other node. If its network works, start the managers"
            }
            false => "start the managers, and open TCP 2377 to them",
        };
        let remedy = format!("{first}. {MOVED}. The tasks of this node go on meanwhile");
        error(
            "session",
            format!("no manager answers this node: {}", link.last_error),
            &remedy,
        );
    }
    if let Some(network) = &*view.network.borrow() {
        found.extend(network.problems().borrow().iter().map(Problem::finding));
    }
    if let Some(nat) = view.nat.filter(|nat| nat::is_obsolete(*nat)) {
        let text = format!(
            "this node assumes NAT and sends from {}, but an interface now has its advertised address {}",
            nat.local, nat.public
        );
        found.push(Finding::warning("nat", text, "systemctl restart skep"));
    }
    found.extend(manager(view));
    found.extend(reach::findings(view));
    found
}

/// Whether no interface of this host has the node's data path address.
fn lacks_address(view: &View) -> bool {
    match (view.data_path_address.parse(), system::interfaces()) {
        (Ok(address), Ok(interfaces)) => !is_here(local_address(view.nat, address), &interfaces),
        _ => false,
    }
}

/// Whether this node reaches no other node. If so, the problem may be its own network.
fn reaches_nobody(view: &View) -> bool {
    let network = view.network();
    network.is_none_or(|network| network.hears_nobody())
}

fn manager(view: &View) -> Vec<Finding> {
    let Some(manager) = view.manager() else {
        return Vec::new();
    };
    let mut found = Vec::new();
    if manager.is_stranded() {
        // The storage finding already covers this.
        return Vec::new();
    }
    if let Some(reason) = &*manager.halted().borrow() {
        let text = ControlError::Halted(reason.clone()).to_string();
        return vec![Finding::error("manager", text, RECOVERY)];
    }
    let notice = manager.notice();
    found.extend(notice.map(|notice| Finding::warning("manager-data", notice, RECOVERY)));
    if manager.leader().borrow().is_none() {
        let remedy = if reaches_nobody(view) { CUT_OFF } else { RECOVER };
        found.push(Finding::error(
            "leader",
            "the swarm has no leader, so it takes no changes: more than half of its managers must answer",
            format!("{remedy}. {MOVED}"),
        ));
    }
    found
}

/// Builds the response for `skep doctor`.
pub fn known(daemon: &Daemon) -> Known {
    Known {
        findings: findings(daemon),
        member: daemon.view().and_then(|view| place(&view)),
    }
}

/// Returns `None` until the managers have sent this node's swarm assignment.
fn place(view: &View) -> Option<Member> {
    let desired = view.desired.borrow().clone();
    desired.items.swarm.as_ref()?;
    let peers = desired.items.peers.values();
    let others = peers.filter(|peer| peer.node_id != view.node_id && peer.ready);
    let is_encrypted = tunnel::is_needed(&desired.items);
    let published = &desired.items.published;
    let ipv4 = |address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    };
    let advertised = desired.underlay_of(&view.node_id)?.parse().ok()?;
    Some(Member {
        address: local_address(view.nat, advertised),
        is_manager: view.manager().is_some(),
        peers: others
            .filter_map(|peer| ipv4(paths::address(&desired.items, peer)?))
            .collect(),
        data_path_port: data_path_port(&desired.items),
        tunnel_ports: if is_encrypted {
            vec![tunnel::port(0), tunnel::port(1)]
        } else {
            Vec::new()
        },
        is_limited: !published.is_empty() && published.values().all(|service| !service.allowed.is_empty()),
    })
}
