//! Tests a swarm member that is broken in three ways: it has no Docker Engine, reaches no manager, and has
//! lost its stored address.

use std::path::Path;
use std::time::Duration;

use skep_docker::engine::Engine;
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::TaskFiles;
use skep_ebpf_loader::Hook;
use skep_manager::Clock;
use skep_model::{Assignments, PeerAssignment, SwarmAssignment};
use skep_network::Driver;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::*;
use crate::core::self_report::{Component, SelfReport};

/// Only keeps a failing test from hanging.
const TIMEOUT: Duration = Duration::from_secs(120);

async fn start(directory: &Path, stored: Option<u64>) -> Member {
    let run_dir = directory.join("run");
    let context = AgentContext {
        state_dir: directory.to_path_buf(),
        files: TaskFiles::new(directory, &run_dir),
        pin_dir: directory.join("pins"),
        hook: Hook::Clsact,
        memory: 1 << 30,
        socket: run_dir.join("skep.sock"),
        engine: Engine::new(run_dir.join("engine.sock")),
        reverse_tunnels: mpsc::channel(1).0,
        gateway: GatewayFiles::new(directory, &run_dir),
        driver: Driver::open(directory, &run_dir).await.unwrap(),
        has_data_plane: true,
        fast_path: true,
        mesh_firewall: skep_host::options::MeshFirewall::Auto,
        flow_history: true,
        max_connections: None,
        floating_ip_hook: None,
        newest_level: 1,
        settings: Arc::default(),
        clock: Clock::default(),
        ui: watch::Sender::default(),
    };
    let mut items = Assignments::single(SwarmAssignment {
        self_node_id: "n1".into(),
        ..SwarmAssignment::default()
    });
    items.put(PeerAssignment {
        node_id: "n1".into(),
        // A multicast address, which no interface has.
        underlay: "233.252.0.1".into(),
        ..PeerAssignment::default()
    });
    let identity = MemberChannels::for_tests().identity.borrow().clone();
    let start = StartParams {
        identity,
        managers: Managers::default(),
        running: None,
        stored_raft_id: stored,
        unlock_key: None,
        address: "127.0.0.1".into(),
        advertise: String::new(),
        data_path_address: String::new(),
        description: None,
        network: None,
        desired: DesiredState {
            assignments: Arc::new(items),
            ..DesiredState::default()
        },
    };
    Member::start(&context, start)
}

async fn problem(channels: &MemberChannels, part: Component) -> String {
    let has_problem = |self_report: &SelfReport| self_report.problem(part).is_some();
    let self_report = timeout(TIMEOUT, channels.wait_for(&channels.self_report, has_problem)).await;
    self_report.unwrap().unwrap().problem(part).unwrap().clone()
}

#[tokio::test]
async fn network_start_failure_is_a_node_problem() {
    let directory = tempfile::tempdir().unwrap();
    let member = start(directory.path(), None).await;
    let text = problem(member.channels(), Component::NetworkStart).await;
    assert!(text.contains("data path address 233.252.0.1"), "{text}");
    assert!(member.channels().network().is_none());
}

#[tokio::test]
async fn manager_restart_failure_is_a_node_problem() {
    let directory = tempfile::tempdir().unwrap();
    let member = start(directory.path(), Some(7)).await;
    assert!(member.channels().role_status.borrow().is_starting);
    let text = problem(member.channels(), Component::Role).await;
    assert_eq!(member.channels().role_status.borrow().error, text);
}

#[tokio::test]
async fn ending_membership_cancels_tasks_and_waiters() {
    let directory = tempfile::tempdir().unwrap();
    let member = start(directory.path(), None).await;
    let channels = member.channels().clone();
    problem(&channels, Component::NetworkStart).await;
    let both = async {
        tokio::join!(
            channels.wait_for(&channels.network, Option::is_some),
            member.stop(false)
        )
    };
    let (network, errors) = timeout(TIMEOUT, both).await.unwrap();
    assert!(network.is_none() && errors.is_empty());
    assert_eq!(
        channels.desired.sender_count(),
        1,
        "a task still has the channels"
    );
}
