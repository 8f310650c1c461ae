//! Holds this node's swarm membership, and the steps that `docker swarm init`, `join`, `leave` and `unlock`
//! share. Each command has a file in `daemon/`. The Docker API calls these commands through `daemon/api.rs`.
//! This file sets how long `init` and `join` wait for the node to be ready, and how long requests wait for a
//! starting manager.

use std::sync::Arc;
use std::time::Duration;

use skep_api::ApiError;
use skep_manager::Manager;
use skep_model::NodeId;
use skep_model::api::finding::Finding;
use skep_model::desired_state::DesiredState;
use skep_network::Network;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::member::{Member, StartParams};
use crate::state::{AgentContext, MemberChannels};

mod address_change;
mod address_probe;
mod api;
mod applied_index_report;
mod damaged_state;
mod errors;
mod finding_reporter;
mod force_new_cluster;
mod forward_to_task;
mod health_summary;
mod join;
mod leave;
mod leave_notification;
mod network_attach;
mod node_problems;
mod resume_after_restart;
mod status_endpoints;
mod stored_addresses;
mod survivor_check;
mod swarm_reconnect;
mod swarm_restore;
mod uninstall;
mod warnings;

pub use address_change::watch as watch_address;
pub use finding_reporter::run as report_findings;
pub use resume_after_restart::resume;
pub use survivor_check::run as check_survivors;
pub use uninstall::{save_for_purge, uninstall};

/// How long `swarm init` and `swarm join` wait for the first assignments, so that the node is Ready when they
/// return.
const FIRST_ASSIGNMENTS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long requests wait for this node's manager to start, counted from the agent's start. After this time,
/// requests fail at once, with the reason.
const MANAGER_START_TIMEOUT: Duration = Duration::from_secs(20);

/// This node's membership state.
#[derive(Clone)]
enum State {
    /// The stored state has not been read yet.
    Starting,
    Inactive,
    /// The node is joining, or its membership is stopped for a restart or for the agent's shutdown.
    Pending,
    /// A manager is leaving. The text says what it is waiting for.
    Leaving(String),
    /// The manager's stored state needs the unlock key. Holds the node id.
    Locked(NodeId),
    /// The membership cannot be resumed. Holds the reason, and the channels of the parts that still run.
    Broken(String, Option<MemberChannels>),
    Member(MemberChannels),
}

/// The node's daemon. The API, the signal handler and a background join share it. Clones share the state.
#[derive(Clone)]
pub struct Daemon {
    context: AgentContext,
    member: Arc<Mutex<Option<Member>>>,
    state: watch::Sender<State>,
    /// See `daemon/survivor_check.rs`.
    survivor_findings: watch::Sender<Vec<Finding>>,
    started_at: Instant,
}

/// The lock on the membership. Init, join, leave and resume hold it, so that they run one at a time.
type MemberGuard = OwnedMutexGuard<Option<Member>>;

impl Daemon {
    pub fn new(context: AgentContext) -> Arc<Daemon> {
        Arc::new(Daemon {
            context,
            member: Arc::default(),
            state: watch::Sender::new(State::Starting),
            survivor_findings: watch::Sender::default(),
            started_at: Instant::now(),
        })
    }

    async fn lock_member(&self) -> MemberGuard {
        Arc::clone(&self.member).lock_owned().await
    }

    fn channels(&self) -> Option<MemberChannels> {
        match &*self.state.borrow() {
            State::Member(channels) | State::Broken(_, Some(channels)) => Some(channels.clone()),
            _ => None,
        }
    }

    fn member_channels(&self) -> Result<MemberChannels, ApiError> {
        self.channels().ok_or_else(errors::not_in_a_swarm)
    }

    fn manager(&self) -> Option<Arc<Manager>> {
        self.channels()?.manager()
    }

    fn network(&self) -> Option<Arc<Network>> {
        self.channels()?.network()
    }

    fn start_member(&self, start: StartParams, slot: &mut Option<Member>) -> MemberChannels {
        let channels = slot
            .insert(Member::start(&self.context, start))
            .channels()
            .clone();
        self.state.send_replace(State::Member(channels.clone()));
        channels
    }

    /// Starts a membership and waits for its first assignments. A timeout is not an error: the session keeps
    /// retrying.
    async fn start_member_and_wait(&self, start: StartParams, mut slot: MemberGuard) {
        let channels = self.start_member(start, &mut slot);
        drop(slot);
        let complete = channels.wait_for(&channels.desired, DesiredState::is_ready);
        if timeout(FIRST_ASSIGNMENTS_TIMEOUT, complete).await.is_err() {
            tracing::warn!("no assignments yet");
        }
    }

    /// Stops a membership that will be resumed. Containers and forwarding keep running meanwhile.
    async fn suspend(&self, member: Member) {
        for error in member.stop(false).await {
            tracing::warn!(error, "stop the membership in order to start it again");
        }
        self.state.send_replace(State::Pending);
    }

    /// Waits until this node's manager runs, if it has one. Gives up `MANAGER_START_TIMEOUT` after the
    /// agent's start.
    async fn wait_for_manager(&self) {
        let mut state = self.state.subscribe();
        let started = async {
            drop(state.wait_for(|state| !matches!(state, State::Starting)).await);
            if let Some(channels) = self.channels() {
                channels
                    .wait_for(&channels.role_status, |role| !role.is_starting)
                    .await;
            }
        };
        if timeout_at(self.started_at + MANAGER_START_TIMEOUT, started)
            .await
            .is_err()
        {
            tracing::debug!("a request did not wait for this node's manager");
        }
    }

    /// Hands this node's floating IPs over to other nodes. Waits at most `deadline`.
    pub async fn hand_over(&self, deadline: Duration) {
        if let Some(network) = self.network() {
            network.hand_over_all(deadline).await;
        }
    }

    /// Stops the membership's async tasks. Containers, tables and forwarding stay in place.
    pub async fn shut_down(&self) {
        let member = self.lock_member().await.take();
        // Set the state to `Pending`, because `Inactive` would mean that the node has left its swarm.
        self.state.send_replace(State::Pending);
        if let Some(member) = member {
            for error in member.stop(false).await {
                tracing::warn!(error, "stop");
            }
        }
    }

    /// Waits at most `limit` until the network has applied the assignments, whether cached or from a manager.
    pub async fn wait_until_applied(&self, limit: Duration) {
        let Some(channels) = self.channels() else { return };
        let up = async {
            let network = channels.wait_for(&channels.network, Option::is_some).await??;
            let index = channels.desired.borrow().index;
            network.applied().wait_for(|&at| at >= index).await.ok()?;
            Some(())
        };
        if timeout(limit, up).await.is_err() {
            tracing::info!("the tables are not complete yet");
        }
    }
}

/// Lists the managers' node ids and addresses: from the Raft state if this node has it, and otherwise from
/// the assignments.
fn managers(channels: &MemberChannels) -> Vec<(String, String)> {
    if let Some(manager) = channels.manager() {
        let state = manager.state().borrow().clone();
        let nodes = state
            .nodes
            .values()
            .filter(|n| n.raft_id != 0 && !n.manager_address.is_empty());
        return nodes
            .map(|n| (n.id.to_string(), n.manager_address.clone()))
            .collect();
    }
    let assignments = channels.desired.borrow().assignments.clone();
    let node_at = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let peer = assignments
            .peers
            .values()
            .find(|peer| peer.underlay == host.trim_matches(['[', ']']));
        peer.map(|peer| peer.node_id.to_string())
    };
    let addresses = channels.managers.borrow().addresses.clone();
    addresses
        .into_iter()
        .map(|a| (node_at(&a).unwrap_or_default(), a))
        .collect()
}
