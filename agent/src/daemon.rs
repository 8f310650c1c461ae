//! What this node does for the Docker API: it reports its swarm state for `docker info`, and carries out `docker swarm init`, `join`,
//! `leave` and `unlock`, each in a file of `daemon/`. This file sets how long `init` and `join` wait until the node is ready, and how
//! long requests wait for a manager that is starting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use skep_control::ca::UnlockKey;
use skep_control::daemon::{
    Addresses, ApiError, GrantedAttachment, InitRequest, JoinRequest, Member as Who, Membership, NodeDaemon,
    ReconnectRequest, RestoreRequest,
};
use skep_control::manager::Manager;
use skep_swarm::core::sockets::Sockets;
use skep_swarm::model::{Flow, Items};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OwnedMutexGuard, broadcast, watch};
use tokio::time::Instant;

use crate::common::{Common, View};
use crate::core::desired::Desired;
use crate::core::finding::Finding;
use crate::member::Member;

mod alone;
mod attach;
mod broken;
mod dial;
mod errors;
mod farewell;
mod findings;
mod join;
mod leave;
mod moved;
mod page;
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

/// Shared by the API, the signal handler and a join that goes on in the background.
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

    fn take_up(&self, member: Member, slot: &mut Option<Member>) -> View {
        let view = member.view().clone();
        *slot = Some(member);
        self.state.send_replace(State::Member(view.clone()));
        view
    }

    /// Other nodes take this node's ingress addresses, or `deadline` passes.
    pub async fn hand_over(&self, deadline: Duration) {
        let network = self.view().and_then(|view| view.network.borrow().clone());
        if let Some(network) = network {
            network.hand_over_all(deadline).await;
        }
    }

    /// Ends the membership's tasks; containers, tables and forwarding stay.
    pub async fn shut_down(&self) {
        let member = self.turn().await.take();
        self.state.send_replace(State::Inactive);
        if let Some(member) = member {
            for error in member.stop(false).await {
                tracing::warn!(%error, "stop");
            }
        }
    }

    /// Waits until the node works by an applied set, from the ledger or from a manager; at most `limit`.
    pub async fn settled(&self, limit: Duration) {
        let Some(mut view) = self.view() else { return };
        let up = async {
            let network = view.network.wait_for(Option::is_some).await.ok()?.clone()?;
            let index = view.desired.borrow().index;
            network.applied().wait_for(|&at| at >= index).await.ok()?;
            Some(())
        };
        if tokio::time::timeout(limit, up).await.is_err() {
            tracing::info!("the tables are not complete yet");
        }
    }
}

/// Waits for the first assignments; the outcome is not an error: the session goes on trying.
async fn first_assignments(view: &View) {
    let mut desired = view.desired.clone();
    let complete = desired.wait_for(Desired::is_ready);
    if tokio::time::timeout(FIRST_ASSIGNMENTS, complete).await.is_err() {
        tracing::warn!("no assignments yet");
    }
}

fn who(view: &View) -> Who {
    Who {
        node_id: view.node_id.clone(),
        cluster_id: view.cluster_id.clone(),
        address: view.address.clone(),
        managers: managers(view),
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
        let peer = items.peers.values().find(|peer| peer.underlay == host);
        peer.map(|peer| peer.node_id.clone())
    };
    let addresses = view.managers.borrow().addresses.clone();
    addresses
        .into_iter()
        .map(|a| (node_at(&a).unwrap_or_default(), a))
        .collect()
}

#[async_trait]
impl NodeDaemon for Daemon {
    fn membership(&self) -> Membership {
        match &*self.state.borrow() {
            State::Starting => Membership::Pending { error: String::new() },
            State::Inactive => Membership::Inactive,
            State::Pending(error) | State::Leaving(error) => Membership::Pending { error: error.clone() },
            State::Locked(node_id) => Membership::Locked {
                node_id: node_id.clone(),
            },
            State::Broken(error, _) => Membership::Broken { error: error.clone() },
            State::Member(view) => match view.manager() {
                Some(manager) => Membership::Manager(who(view), manager),
                None => match &*view.duty.borrow() {
                    duty if duty.is_starting => Membership::Pending {
                        error: duty.error.clone(),
                    },
                    _ => Membership::Worker(who(view)),
                },
            },
        }
    }

    async fn started(&self) {
        let mut state = self.state.subscribe();
        let started = async {
            let is_known = |state: &State| !matches!(state, State::Starting);
            let duty = match state.wait_for(is_known).await.as_deref() {
                Ok(State::Member(view)) => Some(view.duty.clone()),
                _ => None,
            };
            if let Some(mut duty) = duty {
                // Whoever ends the membership ends the wait.
                drop(duty.wait_for(|duty| !duty.is_starting).await);
            }
        };
        if tokio::time::timeout_at(self.began + MANAGER_START, started)
            .await
            .is_err()
        {
            tracing::debug!("a request did not wait for this node's manager");
        }
    }

    async fn settled(&self) {
        drop(self.turn().await);
    }

    async fn manager_after(&self, known: Option<&Arc<Manager>>) -> Option<Arc<Manager>> {
        let mut state = self.state.subscribe();
        loop {
            let mut managers = match &*state.borrow_and_update() {
                State::Member(view) => view.manager_watch(),
                _ => watch::Sender::new(None).subscribe(),
            };
            let is_other =
                |now: &Option<Arc<Manager>>| now.as_ref().map(Arc::as_ptr) != known.map(Arc::as_ptr);
            let other = async {
                let now = managers.wait_for(is_other).await;
                now.ok().map(|now| now.clone())
            };
            tokio::select! {
                // One whose sender is gone has said its last.
                Some(manager) = other => return manager,
                Ok(()) = state.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    fn has_kept_store(&self) -> bool {
        !skep_control::run::kept(&self.common.state_dir).is_empty()
    }

    async fn init(&self, request: InitRequest) -> Result<String, ApiError> {
        let slot = self.turn().await;
        self.refuse_if_broken()?;
        if request.force_new_cluster && slot.is_some() {
            return self.go_on_alone(request, slot).await;
        }
        self.make_swarm(request, slot).await
    }

    async fn join(&self, request: JoinRequest) -> Result<(), ApiError> {
        self.refuse_if_broken()?;
        self.join_swarm(request).await
    }

    async fn leave(&self, force: bool) -> Result<(), ApiError> {
        self.leave_swarm(force).await
    }

    async fn unlock(&self, key: UnlockKey) -> Result<(), ApiError> {
        restart::unlock(self, key).await
    }

    async fn restore(&self, request: RestoreRequest, backup: Bytes) -> Result<String, ApiError> {
        self.restore_swarm(request, backup).await
    }

    async fn reconnect(&self, request: ReconnectRequest) -> Result<String, ApiError> {
        self.reconnect_to(request).await
    }

    fn warnings(&self) -> Vec<String> {
        let findings = self.view().map(|view| reach::findings(&view)).unwrap_or_default();
        findings.iter().map(Finding::line).collect()
    }

    fn items(&self) -> Arc<Items> {
        self.view()
            .map(|view| view.desired.borrow().items.clone())
            .unwrap_or_default()
    }

    fn twins(&self) -> Arc<BTreeMap<String, String>> {
        // The driver knows the twins before the network is up.
        let twins = self.view().map(|_| self.common.driver.twins().borrow().clone());
        twins.unwrap_or_default()
    }

    async fn attach(
        &self,
        network: &str,
        names: Vec<String>,
        wished: &Addresses,
    ) -> Result<GrantedAttachment, ApiError> {
        attach::attach(&self.member_view()?, network, names, wished).await
    }

    async fn attached(&self, attachment_id: &str, container_id: &str) -> Result<(), ApiError> {
        attach::attached(&self.member_view()?, attachment_id, container_id).await
    }

    async fn detach(&self, attachment_id: &str) -> Result<(), ApiError> {
        attach::detach(&self.member_view()?, attachment_id).await
    }

    async fn dial(&self, container_id: &str, port: u16) -> Result<TcpStream, ApiError> {
        dial::dial(&self.member_view()?, container_id, port).await
    }

    fn sockets(&self) -> Sockets {
        self.common.sockets()
    }

    async fn page(&self, path: &str) -> Option<serde_json::Value> {
        page::page(self, path).await
    }

    async fn flows(&self) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError> {
        page::talk(self).await
    }

    async fn order(&self, path: &str) -> Option<Result<serde_json::Value, ApiError>> {
        page::order(self, path).await
    }
}

impl Daemon {
    fn member_view(&self) -> Result<View, ApiError> {
        self.view().ok_or_else(errors::not_in_a_swarm)
    }
}
