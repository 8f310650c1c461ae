//! `docker swarm leave`: warns if a manager needs `--force`, removes the containers with a few retries, and
//! deletes the node's files. `leave_notification.rs` notifies the managers. `agent/network/src/teardown.rs`
//! removes firewall rules, interfaces and networks.

use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use skep_api::ApiError;
use skep_common::blocking::in_place;
use skep_docker::engine::Engine;
use skep_docker::engine::create::label;
use skep_host::error_format::chain;
use skep_host::io::process_memory;
use skep_manager::state_dir;
use skep_volume::backups;
use skep_volume::local::data_dirs::Store;
use tokio::task::JoinSet;

use super::damaged_state::mark_leave;
use super::errors::{error, not_in_a_swarm};
use super::leave_notification::{notify_managers, recovery_hint};
use super::{Daemon, State};
use crate::state::MemberChannels;

/// How long to wait for other nodes to take over this node's floating IPs.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Max attempts to remove the containers. The Engine refuses to remove a container whose removal is already
/// in progress.
const MAX_REMOVE_ATTEMPTS: usize = 10;
const REMOVE_RETRY_DELAY: Duration = Duration::from_millis(300);
/// The network driver's directory. It is kept, because the driver keeps running.
const DRIVER_DIR: &str = "network";

impl Daemon {
    /// Leaves the swarm. The teardown continues after errors, and logs what is left over.
    pub(super) async fn leave_swarm(&self, force: bool) -> Result<(), ApiError> {
        let mut slot = self.lock_member().await;
        self.refuse_if_not_forced(force)?;
        let Some(member) = slot.take() else {
            let is_left_over = matches!(&*self.state.borrow(), State::Locked(_) | State::Broken(..));
            return if is_left_over {
                self.leave_without_notifying().await
            } else {
                Err(not_in_a_swarm())
            };
        };
        if !force && let Some(text) = manager_leave_warning(member.channels()) {
            *slot = Some(member);
            return Err(error(503, text));
        }
        if let Err(failure) = mark_leave(&self.context.state_dir) {
            *slot = Some(member);
            return Err(failure);
        }
        let channels = member.channels().clone();
        self.hand_over(HANDOVER_TIMEOUT).await;
        self.state.send_replace(State::Inactive);
        let ending = async {
            // Stop the reconciler first, or it would recreate the containers.
            let quiesced = member.quiesce().await;
            (
                quiesced,
                remove_containers(&self.context.engine, label::TASK_ID).await,
            )
        };
        let progress = |text| drop(self.state.send_replace(State::Leaving(text)));
        let ((quiesced, removed), notified) = tokio::join!(ending, notify_managers(&channels, progress));
        self.state.send_replace(State::Inactive);
        let notified = notified.map_err(|failure| recovery_hint(&channels.node_id, &failure));
        drop(channels);
        let mut errors = self.clear_task_files();
        errors.extend(quiesced.stop(true).await);
        let left = self.finish_leave(errors, removed).await;
        process_memory::trim();
        let Err(advice) = notified else { return left };
        tracing::warn!("{advice}");
        // The managers were not notified, and `advice` tells the user what to do. Return it as an error,
        // because the docker command prints only errors.
        Err(match left {
            Ok(()) => error(500, advice),
            Err(failure) => error(500, format!("{failure}. Also, {advice}")),
        })
    }

    /// Leaves without notifying the managers. A locked or partly removed node cannot notify them.
    async fn leave_without_notifying(&self) -> Result<(), ApiError> {
        mark_leave(&self.context.state_dir)?;
        self.state.send_replace(State::Inactive);
        let removed = remove_containers(&self.context.engine, label::TASK_ID).await;
        let mut errors = self.clear_task_files();
        errors.extend(
            self.context
                .network_cleanup()
                .remove()
                .await
                .iter()
                .map(|e| chain(e)),
        );
        self.finish_leave(errors, removed).await
    }

    /// Removes the files of all tasks. Returns the errors as texts.
    fn clear_task_files(&self) -> Vec<String> {
        let errors = in_place(|| self.context.files.clear());
        errors.iter().map(|e| chain(e)).collect()
    }

    /// Deletes the stored state, as the last step. If containers of the swarm may still run here, the leave
    /// is incomplete. The node then reports the incomplete leave, even after a restart, until the user
    /// repeats the command.
    async fn finish_leave(
        &self,
        mut errors: Vec<String>,
        removed: anyhow::Result<()>,
    ) -> Result<(), ApiError> {
        errors.extend(wipe(&self.context.engine, &self.context.state_dir, removed.is_ok()).await);
        for failure in errors {
            tracing::warn!(error = failure, "leave");
        }
        removed.map_err(|failure| {
            let reason = chain(&*failure);
            let text = format!(
                "this node has left its swarm, but containers of the swarm may still run here: {reason}. Run \
                 `docker swarm leave --force` again"
            );
            self.state.send_replace(State::Broken(text.clone(), None));
            error(500, text)
        })
    }
}

/// Returns the warning for a manager that leaves without `--force` (moby daemon/cluster/swarm.go).
fn manager_leave_warning(channels: &MemberChannels) -> Option<String> {
    // A manager that is still starting has Raft data too, so it also gets the warning. Read `is_starting`
    // before calling `manager()`. The flag is cleared only after `manager()` has begun to return the manager,
    // so at least one of the two reads detects a manager that finishes starting meanwhile.
    let is_starting = channels.role_status.borrow().is_starting;
    let manager = channels.manager();
    if manager.is_none() && !is_starting {
        return None;
    }
    let mut text =
        String::from("You are attempting to leave the swarm on a node that is participating as a manager. ");
    if let Some(manager) = manager.filter(|manager| manager.leader().borrow().is_some()) {
        let state = manager.state().borrow().clone();
        let members: Vec<_> = state
            .nodes
            .values()
            .filter(|n| n.raft_id != 0 && !n.manager_address.is_empty())
            .collect();
        let reachable = members.iter().filter(|n| manager.is_reachable(n.raft_id)).count();
        if members.len() <= 1 {
            text.push_str(
                "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ",
            );
            return Some(text);
        }
        let left = reachable.saturating_sub(1);
        if left <= members.len() / 2 {
            text.push_str(&format!(
                "Removing this node leaves {left} managers out of {}. Without a Raft quorum your swarm will be inaccessible. ",
                members.len()
            ));
        }
    } else {
        text.push_str("Doing so may lose the consensus of your cluster. ");
    }
    text.push_str(
        "The only way to restore a swarm that has lost consensus is to reinitialize it with `--force-new-cluster`. \
         Use `--force` to suppress this message.",
    );
    Some(text)
}

/// Kills and removes the containers of all tasks, as Swarm does when a node leaves (moby
/// daemon/cluster/swarm.go, `Leave`). There is no grace period: drain the node first to stop its tasks
/// gracefully. `label_filter` selects the containers.
///
/// # Errors
/// Some containers may be left. The text says why.
pub(super) async fn remove_containers(engine: &Engine, label_filter: &str) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for _ in 0..MAX_REMOVE_ATTEMPTS {
        let ids = engine.task_container_ids(label_filter).await?;
        if ids.is_empty() {
            return Ok(());
        }
        let mut removals = JoinSet::new();
        for id in ids {
            let engine = engine.clone();
            removals.spawn(async move { engine.remove(&id).await });
        }
        let removed = removals.join_all().await;
        failures = removed
            .into_iter()
            .filter_map(|removed| removed.err().map(|failure| chain(&failure)))
            .collect();
        if !failures.is_empty() {
            tokio::time::sleep(REMOVE_RETRY_DELAY).await;
        }
    }
    match engine.task_container_ids(label_filter).await?.as_slice() {
        [] => Ok(()),
        left => bail!("{} ({})", left.join(", "), failures.join("; ")),
    }
}

/// Deletes the node's state, and what interrupted backups and restores have left. Returns the errors as texts.
pub(super) async fn wipe(engine: &Engine, state_dir: &Path, has_left: bool) -> Vec<String> {
    let store = Store {
        engine: engine.clone(),
        state_dir: state_dir.to_path_buf(),
    };
    let removed = backups::remove_leftovers(&store).await;
    let mut errors = Vec::from_iter(removed.err().map(|failure| failure.text));
    errors.extend(in_place(|| empty_state_dir(state_dir, has_left)));
    errors
}

/// Deletes everything in the state directory except the driver's directory. Deletes the leave marker last,
/// and only if `has_left`.
fn empty_state_dir(state_dir: &Path, has_left: bool) -> Vec<String> {
    let entries = match std::fs::read_dir(state_dir) {
        Ok(entries) => entries,
        Err(failure) => return vec![format!("read {}: {failure}", state_dir.display())],
    };
    let mut errors = Vec::new();
    for entry in entries
        .flatten()
        .filter(|e| e.file_name() != DRIVER_DIR && e.file_name() != state_dir::MARKER_FILE)
    {
        let path = entry.path();
        let removed = if path.is_dir() {
            std::fs::remove_dir_all(&path)
        } else {
            std::fs::remove_file(&path)
        };
        if let Err(failure) = removed {
            errors.push(format!("remove {}: {failure}", path.display()));
        }
    }
    if has_left && errors.is_empty() {
        errors.extend(state_dir::finish(state_dir).err().map(|failure| chain(&failure)));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wipe_keeps_only_driver_directory() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("node.json"), "{}").unwrap();
        mark_leave(dir.path()).unwrap();
        std::fs::create_dir_all(dir.path().join("raft/deep")).unwrap();
        std::fs::create_dir_all(dir.path().join(DRIVER_DIR)).unwrap();
        let left = || {
            let entries = std::fs::read_dir(dir.path()).unwrap();
            let mut names: Vec<_> = entries.map(|e| e.unwrap().file_name()).collect();
            names.sort();
            names
        };
        // An operator must check what still runs.
        assert_eq!(empty_state_dir(dir.path(), false), Vec::<String>::new());
        assert_eq!(left(), [DRIVER_DIR, state_dir::MARKER_FILE]);
        assert_eq!(empty_state_dir(dir.path(), true), Vec::<String>::new());
        assert_eq!(left(), [DRIVER_DIR]);
    }

    #[tokio::test]
    async fn manager_that_has_not_started_is_warned() {
        let channels = MemberChannels::for_tests();
        assert_eq!(manager_leave_warning(&channels), None);
        channels.role_status.send_modify(|role| role.is_starting = true);
        let warning = manager_leave_warning(&channels).unwrap();
        assert!(warning.contains("Use `--force`"), "{warning}");
    }
}
