//! Holds this node's swarm membership, and the steps that `docker swarm init`, `join`, `leave` and `unlock` share. Each command has a
//! file in `daemon/`. The Docker API calls these commands through `daemon/api.rs`. This file sets how long `init` and `join` wait for
//! the node to be ready. It also sets how long requests wait for a starting manager.

use std::sync::Arc;
use std::time::Duration;

use skep_api::ApiError;
use skep_manager::Manager;
use skep_model::desired::Desired;
use skep_network::Network;
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::common::{Common, View};
use crate::member::{Member, Start};

mod alone;
mod api;
mod attach;
mod broken;
mod cards;
mod dial;
mod errors;
mod farewell;
mod findings;
mod join;
mod leave;
mod moved;
mod page;
mod progress;
mod reach;
mod reconnect;
mod restart;
mod restore;
mod uninstall;

pub use moved::watch as watch_address;
pub use restart::resume;
pub use uninstall::{keep, uninstall};

/// How long `swarm init` and `swarm join` wait for the first assignments, so that the node is Ready when they return.
const FIRST_ASSIGNMENTS: Duration = Duration::from_secs(10);

/// How long after a start requests wait for this node's manager. Later ones are told at once why there is none.
const MANAGER_START: Duration = Duration::from_secs(20);

/// What this node is now.
#[derive(Clone)]
enum State {
    /// What it stored was not read yet.
    Starting,
    Inactive,
    Pending(String),
    /// What a manager that leaves is waiting for.
    Leaving(String),
    /// Node id: what this manager stored needs the unlock key.
    Locked(String),
    /// Why this node cannot be what it was, and what goes on of it.
    Broken(String, Option<View>),
    Member(View),
}

/// Shared by the API, the signal handler and a join that goes on in the background. Clones share the state.
#[derive(Clone)]
pub struct Daemon {
    common: Common,
    member: Arc<Mutex<Option<Member>>>,
    state: watch::Sender<State>,
    began: Instant,
}

/// Held through init, join, leave and resume: one at a time, and the next one waits.
type Slot = OwnedMutexGuard<Option<Member>>;

impl Daemon {
    pub fn new(common: Common) -> Arc<Daemon> {
        Arc::new(Daemon {
            common,
            member: Arc::default(),
            state: watch::Sender::new(State::Starting),
            began: Instant::now(),
        })
    }

    async fn turn(&self) -> Slot {
        Arc::clone(&self.member).lock_owned().await
    }

    fn view(&self) -> Option<View> {
        match &*self.state.borrow() {
            State::Member(view) | State::Broken(_, Some(view)) => Some(view.clone()),
            _ => None,
        }
    }

    fn member_view(&self) -> Result<View, ApiError> {
        self.view().ok_or_else(errors::not_in_a_swarm)
    }

    fn manager(&self) -> Option<Arc<Manager>> {
        self.view()?.manager()
    }

    fn network(&self) -> Option<Arc<Network>> {
        self.view()?.network()
    }

    fn take_up(&self, start: Start, slot: &mut Option<Member>) -> View {
        let view = slot.insert(Member::start(&self.common, start)).view().clone();
        self.state.send_replace(State::Member(view.clone()));
        view
    }

    /// Starts a membership, and waits for its first assignments. Their absence is no error: the session goes on trying.
    async fn begin(&self, start: Start, mut slot: Slot) {
        let view = self.take_up(start, &mut slot);
        drop(slot);
        let complete = view.until(&view.desired, Desired::is_ready);
        if timeout(FIRST_ASSIGNMENTS, complete).await.is_err() {
            tracing::warn!("no assignments yet");
        }
    }

    /// Ends a membership that will be taken up again. Containers and forwarding go on meanwhile.
    async fn suspend(&self, member: Member) {
        for error in member.stop(false).await {
            tracing::warn!(error, "stop the membership in order to start it again");
        }
        self.state.send_replace(State::Pending(String::new()));
    }

    /// Waits, soon after the agent's start, until this node's manager runs, if the node has one.
    async fn wait_for_manager(&self) {
        let mut state = self.state.subscribe();
        let started = async {
            drop(state.wait_for(|state| !matches!(state, State::Starting)).await);
            if let Some(view) = self.view() {
                view.until(&view.duty, |duty| !duty.is_starting).await;
            }
        };
        if timeout_at(self.began + MANAGER_START, started).await.is_err() {
            tracing::debug!("a request did not wait for this node's manager");
        }
    }

    /// Other nodes take this node's ingress addresses, or `deadline` passes.
    pub async fn hand_over(&self, deadline: Duration) {
        if let Some(network) = self.network() {
            network.hand_over_all(deadline).await;
        }
    }

    /// Ends the membership's tasks; containers, tables and forwarding stay.
    pub async fn shut_down(&self) {
        let member = self.turn().await.take();
        // `Inactive` would say that the node has left its swarm.
        self.state.send_replace(State::Pending(String::new()));
        if let Some(member) = member {
            for error in member.stop(false).await {
                tracing::warn!(error, "stop");
            }
        }
    }

    /// Waits until the node works by an applied set, from the ledger or from a manager; at most `limit`.
    pub async fn settled(&self, limit: Duration) {
        let Some(view) = self.view() else { return };
        let up = async {
            let network = view.until(&view.network, Option::is_some).await??;
            let index = view.desired.borrow().index;
            network.applied().wait_for(|&at| at >= index).await.ok()?;
            Some(())
        };
        if timeout(limit, up).await.is_err() {
            tracing::info!("the tables are not complete yet");
        }
    }
}

/// From the replicated state where this node has it, else what the assignments say.
fn managers(view: &View) -> Vec<(String, String)> {
    if let Some(manager) = view.manager() {
        let state = manager.state().borrow().clone();
        let nodes = state
            .nodes
            .values()
            .filter(|n| n.raft_id != 0 && !n.manager_address.is_empty());
        return nodes.map(|n| (n.id.clone(), n.manager_address.clone())).collect();
    }
    let items = view.desired.borrow().items.clone();
    let node_at = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let peer = items
            .peers
            .values()
            .find(|peer| peer.underlay == host.trim_matches(['[', ']']));
        peer.map(|peer| peer.node_id.clone())
    };
    let addresses = view.managers.borrow().addresses.clone();
    addresses
        .into_iter()
        .map(|a| (node_at(&a).unwrap_or_default(), a))
        .collect()
}
