//! Checks the managers and the node of a process whenever the process has finished a step. A violation
//! panics, which ends the seed. `checks/states.rs` has the rules for the swarm's state.

mod states;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use skep_api::NodeDaemon;
use skep_manager::{Inspector, RaftStatus};
use skep_model::Assignments;
use skep_node::daemon::Daemon;
use skep_orchestrator::state::ClusterState;
use skep_sim::scheduler::Process;

use crate::kernel::{self, HostId};
use states::States;
pub use states::stamp_of;

type RaftId = u64;

static CHECKS: LazyLock<Mutex<Checks>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Checks {
    managers: Vec<WatchedManager>,
    /// By term.
    leaders: BTreeMap<u64, RaftId>,
    /// The highest progress that each manager has had.
    reached: BTreeMap<RaftId, HighWaterMark>,
    /// The index of the first entry that named each member.
    listed_at: BTreeMap<RaftId, u64>,
    /// The newest voters, with the term and the index of their entry.
    voters: ((u64, u64), BTreeSet<RaftId>),
    /// The managers whose disks the test has rolled back.
    set_back: BTreeSet<RaftId>,
    /// The assignments that were checked last.
    items: BTreeMap<Process, Arc<Assignments>>,
    states: States,
}

struct WatchedManager {
    process: Process,
    host: HostId,
    witness: Inspector,
    last: Option<RaftStatus>,
}

#[derive(Default)]
struct HighWaterMark {
    term: u64,
    last: u64,
    applied: u64,
}

/// Watches a manager that starts.
pub fn watch(witness: Inspector) {
    let (process, host) = kernel::current_process().expect("a manager runs on a host");
    CHECKS.lock().managers.push(WatchedManager {
        process,
        host,
        witness,
        last: None,
    });
}

pub fn forget(process: Process) {
    CHECKS
        .lock()
        .managers
        .retain(|watched| watched.process != process);
}

/// Allows a manager to have lost data.
pub fn allow_data_loss(raft_id: RaftId) {
    let mut checks = CHECKS.lock();
    checks.reached.remove(&raft_id);
    checks.set_back.insert(raft_id);
}

pub fn after_step(daemon: Option<&Arc<Daemon>>) {
    let (process, _) = kernel::current_process().expect("an agent runs on a host");
    let mut checks = CHECKS.lock();
    let mut managers = std::mem::take(&mut checks.managers);
    managers.retain_mut(|watched| watched.process != process || checks.check_manager(watched));
    checks.managers = managers;
    if let Some(items) = daemon.map(|daemon| daemon.assignments())
        && checks
            .items
            .insert(process, items.clone())
            .is_none_or(|old| !Arc::ptr_eq(&old, &items))
    {
        checks.states.check_items(&items);
    }
}

/// The state with the highest index that any manager has had.
pub fn newest_state() -> Arc<ClusterState> {
    CHECKS.lock().states.newest()
}

pub fn voters() -> BTreeSet<RaftId> {
    CHECKS.lock().voters.1.clone()
}

/// Returns the last Raft status of the newest manager on a host.
pub fn raft_status(host: HostId) -> Option<RaftStatus> {
    let checks = CHECKS.lock();
    let watched = checks.managers.iter().rfind(|watched| watched.host == host)?;
    watched.last.clone()
}

pub fn inspectors() -> Vec<Inspector> {
    CHECKS
        .lock()
        .managers
        .iter()
        .map(|watched| watched.witness.clone())
        .collect()
}

impl Checks {
    /// Checks one manager. Returns false if the manager is gone.
    fn check_manager(&mut self, watched: &mut WatchedManager) -> bool {
        let Some(status) = watched.witness.status() else {
            return false;
        };
        let id = status.raft_id;
        let last = watched.last.replace(status.clone());
        assert_eq!(status.halted, None, "manager {id} has stopped");
        assert!(
            !status.is_rolled_back || self.set_back.contains(&id),
            "manager {id} has lost entries"
        );
        if status.is_leader {
            let first = self.leaders.entry(status.term).or_insert(id);
            assert_eq!(*first, id, "term {} has two leaders", status.term);
        }
        self.check_progress(&status, last.as_ref().is_none_or(|last| last.voters.is_empty()));
        if last
            .as_ref()
            .is_none_or(|last| last.membership_log_id != status.membership_log_id)
        {
            self.check_members(&status);
        }
        if last.is_none_or(|last| !Arc::ptr_eq(&last.state, &status.state)) {
            self.states.check(&status.state);
        }
        true
    }

    /// A manager forgets no vote and no applied entry, even after a power cut.
    fn check_progress(&mut self, status: &RaftStatus, has_started: bool) {
        let id = status.raft_id;
        let reached = self.reached.entry(id).or_default();
        // Without voters, the Raft core has not read its store yet.
        if !status.voters.is_empty() {
            assert!(
                status.term >= reached.term,
                "manager {id} has forgotten term {}",
                reached.term
            );
            assert!(
                !has_started || status.last_index >= reached.applied,
                "manager {id} has lost entry {}",
                reached.applied
            );
            reached.term = status.term;
        }
        reached.last = reached.last.max(status.last_index);
        reached.applied = reached.applied.max(status.state.index);
    }

    /// A new voter has the log up to the entry that made it a learner.
    fn check_members(&mut self, status: &RaftStatus) {
        if status.membership_log_id < self.voters.0 {
            return;
        }
        for id in status.voters.union(&status.learners) {
            self.listed_at.entry(*id).or_insert(status.membership_log_id.1);
        }
        // The swarm's first manager was never a learner.
        let is_first = self.voters.1.is_empty() && status.voters.len() == 1;
        for id in status.voters.difference(&self.voters.1).filter(|_| !is_first) {
            let has = self.reached.get(id).map_or(0, |reached| reached.last);
            assert!(
                has >= self.listed_at[id],
                "manager {id} votes before it has the log"
            );
        }
        self.voters = (status.membership_log_id, status.voters.clone());
    }
}
