//! Handles a node with missing or damaged files, and a node that crashed during init, join or leave. Decides
//! which requests the node refuses, and when leaving needs `--force`. `control/manager/src/run/integrity.rs`
//! checks the files.
//!
//! Nothing is removed until a user requests it. Containers, DNS and published ports keep following the
//! assignments stored on disk.

use std::path::Path;

use skep_api::ApiError;
use skep_common::blocking::in_place;
use skep_host::error_format::chain;
use skep_manager::{Identity, RECOVERY_HINT, RunError, Step, state_dir};
use skep_model::desired_state::DesiredState;
use skep_model::{ClusterId, Role};

use super::errors::error;
use super::{Daemon, State};
use crate::io::assignment_cache::AssignmentCache;
use crate::member::{Member, StartParams};

/// Resumes the swarm membership as far as the remaining files allow. A node that has lost its certificate
/// contacts no manager.
pub(super) fn start_degraded(daemon: &Daemon, failure: &RunError, slot: &mut Option<Member>) {
    let mut text = chain(failure);
    if !matches!(failure, RunError::Missing { .. } | RunError::Unfinished { .. }) {
        text = format!("{text}. {RECOVERY_HINT}");
    }
    tracing::error!(error = text, "cannot load this node's swarm state");
    // Files from an interrupted init, join or leave hold no membership that could be resumed.
    let salvaged = match failure {
        RunError::Unfinished { .. } => None,
        _ => salvage_membership(daemon),
    };
    let channels = salvaged.map(|start| {
        let member = Member::start(&daemon.context, start);
        let channels = member.channels().clone();
        *slot = Some(member);
        channels
    });
    daemon.state.send_replace(State::Broken(text, channels));
}

fn salvage_membership(daemon: &Daemon) -> Option<StartParams> {
    let state_dir = &daemon.context.state_dir;
    let desired = AssignmentCache::new(state_dir).load_any()?;
    let swarm = desired.assignments.swarm.as_ref()?.clone();
    let identity = Identity::load(state_dir, None).ok().flatten();
    let address = desired.underlay_of(&desired.node_id)?.to_string();
    Some(StartParams {
        identity: identity.unwrap_or_else(|| placeholder_identity(&desired, &swarm.cluster_id)),
        managers: desired.managers().unwrap_or_default(),
        running: None,
        stored_raft_id: None,
        unlock_key: None,
        address: address.clone(),
        advertise: String::new(),
        data_path_address: address,
        description: None,
        desired,
        network: None,
    })
}

/// An identity without credentials, which no manager accepts.
fn placeholder_identity(desired: &DesiredState, cluster_id: &ClusterId) -> Identity {
    Identity {
        node_id: desired.node_id.clone(),
        cluster_id: cluster_id.clone(),
        role: Role::Worker,
        raft_id: 0,
        cert_pem: String::new(),
        key_pem: String::new(),
        root_pem: String::new(),
    }
}

impl Daemon {
    /// Fails if the node's swarm files are missing or damaged. The damage must be repaired first, or the node
    /// must leave. An interrupted init or join may simply be repeated.
    pub(super) fn refuse_if_broken(&self) -> Result<(), ApiError> {
        match &*self.state.borrow() {
            State::Broken(text, Some(_)) => Err(error(503, text)),
            _ => Ok(()),
        }
    }

    /// Fails if a broken node tries to leave without `--force`, because leaving discards the remaining state.
    /// No `--force` is needed for the leftovers of an interrupted init, join or leave.
    pub(super) fn refuse_if_not_forced(&self, force: bool) -> Result<(), ApiError> {
        let is_left_over = matches!(state_dir::unfinished_step(&self.context.state_dir), Ok(Some(_)));
        match &*self.state.borrow() {
            State::Broken(text, _) if !force && !is_left_over => Err(error(503, text)),
            _ => Ok(()),
        }
    }
}

/// Writes the leave marker, so that the cleanup is finished even after a crash.
///
/// # Errors
/// The marker cannot be written. The node must not leave then, because it would rejoin at the next start.
pub(super) fn mark_leave(state_dir: &Path) -> Result<(), ApiError> {
    in_place(|| state_dir::begin(state_dir, Step::Leave)).map_err(|failure| {
        let reason = chain(&failure);
        error(
            500,
            format!(
                "this node cannot leave, because its disk does not store that: {reason}. Repair the disk, or run `docker node rm --force` \
                 for this node on a manager"
            ),
        )
    })
}
