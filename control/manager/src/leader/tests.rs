//! Runs the leader's loops with a paused clock, a scripted Raft log and scripted nodes.

mod assignments;
mod bans;
mod heartbeats;
mod long_rounds;
mod planning;
mod reporting;
mod rotation;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use prost::Message;
use skep_model::feature_level;
use skep_model::*;
use skep_orchestrator::state::ClusterState;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::dispatcher::{self, Dispatcher, NodeEvent, OpenedSession};
use super::log_access::Log;
use crate::clock::{Clock, SwarmClock};
use crate::raft::propose::ControlError;
use crate::rpc::wire::{AgentMessage, ManagerMessage, ManagerToNode, NodeHeartbeat, NodeStatus};

/// The swarm's time when a test begins.
const EPOCH: Timestamp = 1_700_000_000 * SECOND;

/// The scripted log's response to a proposal.
enum ScriptedResponse {
    Fails(ControlError),
    /// The proposal is committed, but changes nothing.
    Ignored,
    /// The proposal is applied after this many seconds.
    Late(u64),
}

/// A Raft log of one manager. A proposal without a scripted response is applied at once.
struct Script {
    state: watch::Sender<Arc<ClusterState>>,
    responses: Mutex<VecDeque<ScriptedResponse>>,
    proposed: Mutex<Vec<Change>>,
    /// How many commands have shared a log entry with another one.
    batched: Mutex<u64>,
    began: Instant,
    /// How far the clock is ahead.
    ahead: Mutex<Nanos>,
}

impl Log for Script {
    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.subscribe()
    }

    fn now(&self) -> Timestamp {
        EPOCH + *self.ahead.lock() + self.began.elapsed().as_nanos() as Timestamp
    }

    fn applied_commands(&self) -> u64 {
        self.current().index + *self.batched.lock()
    }

    async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        self.proposed.lock().push(change.clone());
        let response = self.responses.lock().pop_front();
        match response {
            Some(ScriptedResponse::Fails(error)) => return Err(error),
            Some(ScriptedResponse::Ignored) => return Ok(Applied::default()),
            Some(ScriptedResponse::Late(seconds)) => advance_seconds(seconds).await,
            None => {}
        }
        self.apply(change)
    }
}

impl Script {
    fn apply(&self, change: Change) -> Result<Applied, ControlError> {
        let command = Command {
            now: self.now(),
            change: Some(change),
            request_id: None,
        };
        let mut applied = Applied::default();
        self.edit(|state| {
            let index = state.index;
            applied = state.apply(index, &command);
        });
        match applied.rejection.take() {
            Some(refused) => Err(ControlError::Refused(refused)),
            None => Ok(applied),
        }
    }

    /// Changes the state as the next entry of the log would.
    fn edit(&self, change: impl FnOnce(&mut ClusterState)) {
        self.state.send_modify(|state| {
            let state = Arc::make_mut(state);
            state.index += 1;
            change(state);
        });
    }

    fn edit_cluster(&self, change: impl FnOnce(&mut Cluster)) {
        self.edit(|state| change(Arc::make_mut(state.cluster.as_mut().unwrap())));
    }

    fn edit_node(&self, node_id: &str, change: impl FnOnce(&mut Node)) {
        self.edit(|state| change(Arc::make_mut(state.nodes.get_mut(node_id).unwrap())));
    }

    fn current(&self) -> Arc<ClusterState> {
        self.state.borrow().clone()
    }

    fn cluster(&self) -> Arc<Cluster> {
        self.current().cluster.clone().unwrap()
    }

    fn node(&self, node_id: &str) -> Arc<Node> {
        self.current().nodes[node_id].clone()
    }

    fn proposals(&self) -> usize {
        self.proposed.lock().len()
    }

    fn fail(&self, times: usize) {
        let failures = (0..times).map(|_| ScriptedResponse::Fails(ControlError::NoLeader));
        self.responses.lock().extend(failures);
    }

    fn create_service(&self) {
        let mut spec = ServiceSpec {
            name: "web".to_string(),
            mode: Some(ServiceMode::Replicated(ReplicatedMode { replicas: Some(1) })),
            ..Default::default()
        };
        spec.task.container.image = "busybox:latest".to_string();
        spec.task.container.stop_grace_period = Some(120 * SECOND);
        let id = "web".to_string();
        self.apply(Change::CreateService(CreateService { id: id.into(), spec }))
            .unwrap();
    }
}

/// A manager in its term. Each test starts the loops that it needs.
struct Leader {
    log: Arc<Script>,
    dispatcher: Arc<Dispatcher>,
    events: Arc<tokio::sync::Mutex<mpsc::Receiver<NodeEvent>>>,
}

impl Leader {
    /// All nodes are ready, and have had a session before.
    fn with_nodes(node_ids: &[&str]) -> Leader {
        let nodes = (1..).zip(node_ids).map(|(index, id)| {
            let node = Node {
                id: (*id).into(),
                index,
                state: NodeState::Ready.into(),
                had_session: true,
                max_level: feature_level::LATEST,
                ..Default::default()
            };
            (node.id.clone(), Arc::new(node))
        });
        let cluster = Cluster {
            level: feature_level::LATEST,
            ..Default::default()
        };
        let state = ClusterState {
            index: 1,
            cluster: Some(Arc::new(cluster)),
            nodes: nodes.collect(),
            ..Default::default()
        };
        let log = Script {
            state: watch::Sender::new(Arc::new(state)),
            responses: Mutex::default(),
            proposed: Mutex::default(),
            batched: Mutex::default(),
            began: Instant::now(),
            ahead: Mutex::default(),
        };
        let (sender, mut events) = mpsc::channel(64);
        let dispatcher = Dispatcher::new(sender, Arc::new(SwarmClock::new(Clock::default())));
        dispatcher.begin(&mut events);
        Leader {
            log: Arc::new(log),
            dispatcher: Arc::new(dispatcher),
            events: Arc::new(tokio::sync::Mutex::new(events)),
        }
    }

    fn dispatch(&self) {
        tokio::spawn(dispatcher::feed::dispatch(
            self.dispatcher.clone(),
            self.log.state(),
        ));
    }

    fn open(&self, node_id: &'static str) -> Session {
        self.open_with(node_id, hello(""))
    }

    fn open_with(&self, node_id: &'static str, hello: NodeStatus) -> Session {
        let opened = self.dispatcher.open(&node_id.into(), None, hello);
        Session {
            dispatcher: self.dispatcher.clone(),
            node_id,
            opened: opened.unwrap().unwrap(),
            items: Assignments::default(),
            at: 0,
        }
    }
}

/// A node's side of its session.
struct Session {
    dispatcher: Arc<Dispatcher>,
    node_id: &'static str,
    opened: OpenedSession,
    items: Assignments,
    /// The index of the last assignments that were read.
    at: u64,
}

impl Session {
    fn send(&self, message: AgentMessage) {
        let node_id = self.node_id.into();
        let handled = self.dispatcher.handle_message(&node_id, self.opened.id, message);
        handled.now_or_never().expect("the queue has capacity");
    }

    fn heartbeat(&self, ahead: Nanos) {
        self.send(AgentMessage::Heartbeat(NodeHeartbeat {
            now: Clock::default().now() + ahead,
        }));
    }

    /// Takes all pending messages, and applies the assignments among them. Checks that the assignments have
    /// no gap.
    async fn read(&mut self) -> Vec<ManagerMessage> {
        settle().await;
        let sent = std::iter::from_fn(|| self.opened.messages.try_recv().ok());
        let sent = sent.map(|message| {
            ManagerToNode {
                message: Some(message),
            }
            .encode_to_vec()
        });
        let messages: Vec<_> = sent
            .map(|bytes| ManagerToNode::decode(&bytes[..]).unwrap().message.unwrap())
            .collect();
        for message in &messages {
            if let ManagerMessage::Assignments(assignments) = message {
                assert_eq!(assignments.applies_to, self.at);
                assert_eq!(assignments.kind() == AssignmentsKind::Complete, self.at == 0);
                self.items.apply(&assignments.changes);
                self.at = assignments.results_in;
            }
        }
        messages
    }

    async fn acknowledge(&mut self) {
        self.read().await;
        self.send(AgentMessage::Applied(self.at));
    }

    fn has_ended(&self) -> bool {
        self.opened.ended.is_cancelled()
    }
}

fn hello(message: &str) -> NodeStatus {
    NodeStatus {
        message: message.to_string(),
        newest_level: feature_level::LATEST,
        ..Default::default()
    }
}

/// Lets the loops do the work that is due now. The wait is longer than their batching delays, and shorter
/// than their retry delays.
async fn settle() {
    sleep(Duration::from_millis(75)).await;
}

async fn advance_seconds(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}
