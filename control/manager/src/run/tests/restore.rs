//! Tests restoring backups at another address, including old backups, locked backups, and restores that fail
//! or crash.

use skep_orchestrator::backup_file::{Backup, BackupKey};
use skep_orchestrator::restored_state::Host;
use skep_orchestrator::state::ClusterState;

use super::*;
use crate::rpc::client::ping::{PingError, ping_manager};

const YEAR: Nanos = 365 * 24 * 3600 * 1_000_000_000;

/// Returns the backup as it is read from a file.
fn backup_of(node_id: &str, state: &ClusterState) -> Backup {
    let key = BackupKey::new([3; 32]);
    let backup = Backup {
        created_at: 0,
        node_id: node_id.into(),
        state: state.clone(),
    };
    Backup::open(&backup.seal(&key, [4; 24]).unwrap(), &key, feature_level::LATEST).unwrap()
}

fn state_of(node: &Node) -> ClusterState {
    ClusterState::clone(&node.running.manager.state().borrow())
}

async fn restore_at(
    directory: &Path,
    listen: SocketAddr,
    backup: Backup,
    clock: &Clock,
) -> Result<(RunningManager, Option<UnlockKey>), RunError> {
    let host = Host {
        address: "127.0.0.1".to_string(),
        data_path_address: "127.0.0.1".to_string(),
        manager_address: listen.to_string(),
        description: NodeDescription::default(),
        max_level: feature_level::LATEST,
    };
    crate::restore(directory, backup, None, listen, &host, clock.clone()).await
}

fn credentials_of(identity: &Identity, roster: Roster, clock: &Clock) -> Credentials {
    let managers = Managers {
        addresses: Vec::new(),
        roster,
    };
    Credentials {
        identity: watch::Sender::new(identity.clone()).subscribe(),
        local_manager: None,
        managers: watch::Sender::new(managers).subscribe(),
        clock: clock.clone(),
    }
}

#[skep_sim_kernel::test]
async fn nodes_accept_swarm_restored_from_year_old_backup() {
    let one = first_manager().await;
    let two = one.join_manager().await;
    let (_kept, _, worker) = one.join_as(&one.cluster().worker_token).await;
    let worker = worker.unwrap();
    one.write("saved").await.unwrap();
    let state = state_of(&one);
    let node_id = one.running.identity.node_id.clone();
    let (_later, _, later) = one.join_as(&one.cluster().worker_token).await;
    let lost_index = state_of(&one).index;
    let lost = one.running.identity.clone();
    let directory = tempfile::tempdir().unwrap();
    let listen = free_address();
    let clock = Clock::default();
    one.running.stop().await;
    let refused = restore_at(directory.path(), listen, backup_of(&node_id, &state), &clock).await;
    assert!(
        matches!(refused, Err(RunError::ManagerStillRunning { address }) if address == two.listen.to_string())
    );
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    two.running.stop().await;

    clock.set_ahead(YEAR);
    let restored = restore_at(directory.path(), listen, backup_of(&node_id, &state), &clock).await;
    let running = restored.unwrap().0;
    let new = Node {
        directory,
        listen,
        running,
    };
    assert!(new.has("saved") && new.running.is_member());
    assert!(new.write("after").await.unwrap().index > lost_index);
    let address = listen.to_string();
    let of_worker = credentials_of(&worker.identity, worker.managers.roster, &clock);
    ping_manager(&of_worker, &address).await.unwrap();
    let of_later = credentials_of(&later.unwrap().identity, Roster::default(), &clock);
    let refused = ping_manager(&of_later, &address).await;
    assert!(matches!(refused, Err(PingError::Refused { .. })), "{refused:?}");
    let roster = skep_orchestrator::authorization::roster(&state_of(&new));
    assert_eq!(roster.managers.len(), 1);
    assert!(
        skep_orchestrator::authorization::check_manager(&roster, &lost.claims().unwrap(), 0).is_err(),
        "the lost host is not a manager"
    );
    clock.set_ahead(0);
    let refused = ping_manager(&credentials_of(&lost, Roster::default(), &clock), &address).await;
    assert!(matches!(refused, Err(PingError::Refused { .. })), "{refused:?}");
    // The log does not hold the backup, so a new manager needs the snapshot.
    let second = new.join_manager().await;
    until("the new manager has the backup", || second.has("saved")).await;
    stop_all([new, second]).await;
}

#[skep_sim_kernel::test]
async fn failed_restore_is_repeatable_and_keeps_lock() {
    let one = first_manager().await;
    one.write("saved").await.unwrap();
    let mut state = state_of(&one);
    let node_id = one.running.identity.node_id.clone();
    one.running.stop().await;
    let key = UnlockKey::new([5; 32]);
    Arc::make_mut(state.cluster.as_mut().unwrap()).unlock_key = key.text();
    let directory = tempfile::tempdir().unwrap();
    let clock = Clock::default();
    let path = directory.path();
    let restore = |listen| restore_at(path, listen, backup_of(&node_id, &state), &clock);

    let taken = free_address();
    let _listener = std::net::TcpListener::bind(taken).unwrap();
    assert!(matches!(restore(taken).await, Err(RunError::Server(_))));
    assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);

    // A crash before the last file.
    restore(free_address()).await.unwrap().0.stop().await;
    std::fs::remove_file(path.join(files::NODE_FILE)).unwrap();
    integrity::begin(path, crate::Step::Restore).unwrap();
    let output = load(path, None).unwrap_err().to_string();
    assert!(
        output.contains("`skep restore` of this node was cut short"),
        "{output}"
    );

    let (running, lock) = restore(free_address()).await.unwrap();
    assert_eq!(lock.as_ref(), Some(&key));
    assert!(matches!(
        restore(free_address()).await,
        Err(RunError::AlreadyMember)
    ));
    running.stop().await;
    assert!(matches!(load(path, None), Err(RunError::Locked)));
    let (member_info, identity) = load(path, Some(&key)).unwrap().unwrap();
    let config = member_info.manager_config(path, identity, Some(key));
    let running = start_again(config).await.unwrap();
    running.manager.barrier().await.unwrap();
    assert!(running.manager.state().borrow().network_named("saved").is_some());
    running.stop().await;
}
