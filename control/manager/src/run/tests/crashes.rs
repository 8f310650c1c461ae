//! Tests complete managers on simulated disks: crashes while a node's membership changes
//! (`crashes/members.rs`), and disks that fail under a running swarm (`crashes/cluster.rs`).
//! `crashes/batches.rs` counts fsyncs. See `docs/contributing/testing.md`.

mod batches;
mod cluster;
mod members;

use skep_sim::SimDisk;
use skep_sim_kernel::{block_on, isolate};

use super::*;

async fn init_on(disk: &SimDisk) -> RunningManager {
    let params = InitParams {
        address: "127.0.0.1".to_string(),
        ..init_again()
    };
    let listen = free_address();
    let result = init(disk.root(), listen, &listen.to_string(), params).await;
    result.unwrap().0
}

/// Joins the swarm of `first` as a manager.
async fn join_on(disk: &SimDisk, first: &RunningManager) -> RunningManager {
    let cluster = first.manager.state().borrow().cluster.clone().unwrap();
    let listen = free_address();
    let remotes = [first.advertise.clone()];
    let token = &cluster.manager_token;
    let joined = join(
        disk.root(),
        listen,
        &listen.to_string(),
        &remotes,
        token,
        join_params(),
    )
    .await;
    joined.unwrap().running.unwrap()
}

async fn start_on(disk: &SimDisk) -> RunningManager {
    let (member_info, identity) = load(disk.root(), None).unwrap().unwrap();
    let started = start_again(member_info.manager_config(disk.root(), identity, None)).await;
    started.unwrap()
}
