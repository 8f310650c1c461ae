//! Resumes the swarm membership after the agent restarts, and chooses the node's initial address and the
//! first managers to contact. Also handles `docker swarm unlock` ("swarm is not locked", "invalid key
//! provided"). `damaged_state.rs` handles missing files.

use std::net::SocketAddr;
use std::sync::Arc;

use skep_api::ApiError;
use skep_common::blocking::in_place;
use skep_host::error_format::chain;
use skep_manager::{Identity, MemberInfo, RunError, RunningManager, UnlockKey, state_dir};
use skep_model::NodeId;
use skep_model::desired_state::DesiredState;

use super::errors::error;
use super::{Daemon, MANAGER_START_TIMEOUT, State, damaged_state, stored_addresses};
use crate::io::assignment_cache::AssignmentCache;
use crate::member::{KeptNetwork, Member, StartParams};

/// Resumes the stored membership. The node acts on its cached assignments at once. If the node is a manager,
/// the manager starts concurrently, and a failed start is retried forever. A locked manager waits for its
/// key, unless `unlock` has it. If the stored state is damaged, the agent still runs and reports the problem, because the node's
/// tasks need the agent.
pub async fn resume(daemon: &Arc<Daemon>, unlock: Option<UnlockKey>) {
    let mut slot = daemon.lock_member().await;
    resume_membership(daemon, unlock, &mut slot).await;
}

impl Daemon {
    /// Returns this node's id and its current unlock key, if it is a manager with autolock.
    pub async fn unlock_key(&self) -> Option<(NodeId, UnlockKey)> {
        let slot = self.lock_member().await;
        let member = slot.as_ref()?;
        // The role's task reports a damaged key.
        let key = unlock_key_of(member).ok()??;
        Some((member.channels().identity.borrow().node_id.clone(), key))
    }
}

/// See [`resume`]. `unlock` is the key for a locked manager.
pub(super) async fn resume_membership(daemon: &Daemon, unlock: Option<UnlockKey>, slot: &mut Option<Member>) {
    resume_with_network(daemon, unlock, None, slot).await;
}

/// Like [`resume_membership`], with the network of the previous membership.
pub(super) async fn resume_with_network(
    daemon: &Daemon,
    unlock: Option<UnlockKey>,
    mut network: Option<KeptNetwork>,
    slot: &mut Option<Member>,
) {
    let resumed = try_resume_membership(daemon, unlock, &mut network, slot).await;
    if let Some(unused) = network {
        unused.stop().await;
    }
    let Err(error) = resumed else {
        return;
    };
    match (error, Identity::stored_node_id(&daemon.context.state_dir)) {
        (RunError::Locked, Ok(Some(node_id))) => {
            tracing::info!(node = %node_id, "this manager is locked");
            let reason = "this manager is locked; run `docker swarm unlock`";
            daemon.context.driver.set_startup_error(Some(reason.to_string()));
            daemon.state.send_replace(State::Locked(node_id));
        }
        (error, _) => damaged_state::start_degraded(daemon, &error, slot),
    }
}

/// Unlocks this manager's stored state, and resumes its membership.
pub async fn unlock(daemon: &Daemon, key: UnlockKey) -> Result<(), ApiError> {
    let mut slot = daemon.lock_member().await;
    if slot.is_some() {
        return Err(error(409, "swarm is not locked"));
    }
    let failed = |text: String| error(500, format!("swarm component could not be started: {text}"));
    match try_resume_membership(daemon, Some(key), &mut None, &mut slot).await {
        Ok(()) => {}
        Err(RunError::Locked) => {
            return Err(error(401, "swarm could not be unlocked: invalid key provided"));
        }
        Err(failure) => return Err(failed(chain(&failure))),
    }
    drop(slot);
    let Some(channels) = daemon.channels() else {
        return Ok(());
    };
    let tried = channels.wait_for(&channels.role_status, |role| {
        !role.is_starting || !role.error.is_empty()
    });
    match tokio::time::timeout(MANAGER_START_TIMEOUT, tried).await {
        Ok(Some(role)) if role.is_starting => Err(failed(role.error)),
        // The manager has started, or continues to start in the background.
        _ => Ok(()),
    }
}

async fn try_resume_membership(
    daemon: &Daemon,
    unlock: Option<UnlockKey>,
    network: &mut Option<KeptNetwork>,
    slot: &mut Option<Member>,
) -> Result<(), RunError> {
    let state_dir = &daemon.context.state_dir;
    let Some((mut member_info, identity)) = in_place(|| state_dir::load(state_dir, unlock.as_ref()))? else {
        daemon.state.send_replace(State::Inactive);
        return Ok(());
    };
    let mut desired = AssignmentCache::new(state_dir).load(&identity.node_id);
    stored_addresses::update_addresses(&daemon.context, &mut member_info, &mut desired).await;
    tracing::info!(node = %identity.node_id, index = desired.index, items = desired.assignments.len(), "resume");
    let mut start = start_params(member_info, identity, None, unlock, desired);
    if let Some(network) = network.take() {
        start.network = network.reuse(&start.desired, state_dir).await;
    }
    daemon.start_member(start, slot);
    Ok(())
}

pub(super) fn start_params(
    member_info: MemberInfo,
    identity: Identity,
    running: Option<RunningManager>,
    unlock_key: Option<UnlockKey>,
    desired: DesiredState,
) -> StartParams {
    let address: Result<SocketAddr, _> = member_info.advertise.parse();
    let address = address.map_or(member_info.advertise.clone(), |a| a.ip().to_string());
    let underlay = desired
        .underlay_of(&identity.node_id)
        .unwrap_or_default()
        .to_string();
    let mut managers = desired.managers().unwrap_or_default();
    let addresses = &mut managers.addresses;
    // Also try the manager addresses from `member_info`, which may be older than those in the assignments. If
    // a manager still responds at one of these addresses, it sends this node the current list of managers.
    let old: Vec<String> = member_info
        .managers
        .iter()
        .filter(|m| !addresses.contains(m))
        .cloned()
        .collect();
    addresses.extend(old);
    if member_info.raft_id != 0 && !addresses.contains(&member_info.advertise) {
        addresses.insert(0, member_info.advertise.clone());
    }
    StartParams {
        identity,
        managers,
        stored_raft_id: (running.is_none() && member_info.raft_id != 0).then_some(member_info.raft_id),
        running,
        unlock_key,
        address,
        advertise: member_info.advertise,
        data_path_address: underlay,
        // The description is partial until the Docker Engine responds.
        description: None,
        desired,
        network: None,
    }
}

/// Returns the unlock key that protects a manager's stored keys.
pub(super) fn unlock_key_of(member: &Member) -> Result<Option<UnlockKey>, ApiError> {
    let Some(manager) = member.channels().manager() else {
        let is_starting = member.channels().role_status.borrow().is_starting;
        return Ok(member.initial_unlock_key().filter(|_| is_starting));
    };
    let state = manager.state().borrow().clone();
    let key = state.cluster.as_ref().map_or("", |cluster| &cluster.unlock_key);
    UnlockKey::from_state(key).map_err(|failure| error(500, format!("the swarm's unlock key: {failure}")))
}
