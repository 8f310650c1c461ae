//! Tests the session's loop against a scripted manager, with a paused clock. The assignments are stored in a
//! real file.

use skep_model::TaskState::{self, Running, Starting};
use skep_model::{
    Assignments, AssignmentsKind, AssignmentsMessage, CommitProof, NodeDescription, SwarmAssignment,
    TaskAssignment, TaskStatus,
};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::{spawn_blocking, yield_now};
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::core::self_report::Component;
use crate::io::assignment_cache::AssignmentCache;

/// The paused clock advances only when every task waits and no write is in progress.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

/// A node whose session is under test.
struct Node {
    channels: MemberChannels,
    clients: mpsc::UnboundedReceiver<Client>,
    directory: TempDir,
    _session: AbortOnDropHandle<()>,
}

/// The manager's end of a client that the session has started.
struct Client {
    first: NodeStatus,
    events: mpsc::Sender<SessionEvent>,
    messages: mpsc::Receiver<NodeMessage>,
}

/// How many messages a scripted client holds before it blocks the session.
const QUEUE_CAPACITY: usize = 4;

impl Node {
    /// Starts the session once the test awaits something.
    fn new() -> Node {
        let channels = MemberChannels::for_tests();
        let directory = tempfile::tempdir().unwrap();
        let (started, clients) = mpsc::unbounded_channel();
        let connect = move |config: SessionConfig| {
            let ((events, received), (sender, messages)) =
                (mpsc::channel(QUEUE_CAPACITY), mpsc::channel(QUEUE_CAPACITY));
            let first = config.status;
            started
                .send(Client {
                    first,
                    events,
                    messages,
                })
                .unwrap();
            SessionHandle {
                events: received,
                sender,
            }
        };
        let setup = Setup {
            channels: Channels::new(&channels),
            state_dir: directory.path().to_path_buf(),
            newest_level: 3,
            logs: LogStreamer::new(PathBuf::new(), channels.client.clone(), channels.shutdown.clone()),
            tunnels: TunnelOpener {
                client: channels.client.clone(),
                api: mpsc::channel(1).0,
                relays: channels.relays.clone(),
                shutdown: channels.shutdown.clone(),
            },
        };
        Node {
            channels,
            clients,
            directory,
            _session: AbortOnDropHandle::new(tokio::spawn(run(setup, connect))),
        }
    }

    async fn next_client(&mut self) -> Client {
        let client = timeout(Duration::from_secs(60), self.clients.recv()).await;
        client.expect("the session starts no client").unwrap()
    }

    /// A node in session that has the task `t1`, which the managers know to be `Starting`.
    async fn with_task() -> (Node, Client) {
        let mut node = Node::new();
        let client = node.next_client().await;
        client.connect().await;
        client.send_event(complete(1, &task(Starting))).await;
        (node, client)
    }

    fn observe(&self, state: TaskState, unhealthy: bool) {
        let status = TaskStatus {
            state: state.into(),
            unhealthy,
            ..TaskStatus::default()
        };
        self.channels
            .statuses
            .send_replace(Arc::new([("t1".into(), status)].into()));
    }

    fn set_problem(&self, part: Component, text: &str) {
        self.channels.reporter().set_problem(part, Some(text.to_string()));
    }

    fn index(&self) -> u64 {
        self.channels.desired.borrow().index
    }
}

impl Client {
    async fn send_event(&self, event: SessionEvent) {
        self.events.send(event).await.unwrap();
        settle().await;
    }

    async fn connect(&self) {
        let manager = "m1:2377".to_string();
        self.send_event(SessionEvent::Connected { manager }).await;
    }

    async fn disconnect(&self) {
        let reason = "gone".to_string();
        self.send_event(SessionEvent::Disconnected {
            reason,
            removal: None,
        })
        .await;
    }

    /// What the node has sent since the last call, one line for each message.
    async fn sent_messages(&mut self) -> Vec<String> {
        settle().await;
        let line = |message| match message {
            NodeMessage::Status(hello) if hello.is_unschedulable => format!("unable: {}", hello.message),
            NodeMessage::Status(hello) => format!("able: {}", hello.message),
            NodeMessage::Applied(index) => format!("applied {index}"),
            NodeMessage::Report(reports) => {
                let status = &reports[0].status;
                let health = if status.unhealthy { ", unhealthy" } else { "" };
                format!("{:?}{health}", status.state())
            }
        };
        std::iter::from_fn(|| self.messages.try_recv().ok())
            .map(line)
            .collect()
    }
}

const NOTHING: [&str; 0] = [];

fn task(observed: TaskState) -> Assignments {
    Assignments::single(TaskAssignment {
        id: "t1".into(),
        observed_state: observed.into(),
        ..TaskAssignment::default()
    })
}

fn complete(index: u64, items: &Assignments) -> SessionEvent {
    SessionEvent::Assignments(AssignmentsMessage {
        kind: AssignmentsKind::Complete.into(),
        applies_to: 0,
        results_in: index,
        changes: Assignments::default().changes_to(items),
        ..AssignmentsMessage::default()
    })
}

#[tokio::test(start_paused = true)]
async fn first_node_status_reports_schedulability() {
    let mut node = Node::new();
    std::fs::remove_dir(node.directory.path()).unwrap();
    let mut client = node.next_client().await;
    assert!(client.first.is_unschedulable && client.first.message.contains("cannot be used"));
    assert_eq!(client.first.newest_level, 3);
    client.connect().await;
    assert_eq!(client.sent_messages().await, NOTHING);
    std::fs::create_dir(node.directory.path()).unwrap();
    sleep(RESEND_INTERVAL).await;
    assert_eq!(client.sent_messages().await, ["able: "]);
}

#[tokio::test(start_paused = true)]
async fn node_status_is_sent_when_problem_appears_or_clears() {
    let (node, mut client) = Node::with_task().await;
    node.set_problem(Component::Metrics, "port taken");
    assert_eq!(client.sent_messages().await, ["able: port taken"]);
    node.set_problem(Component::Engine, "no Engine");
    assert_eq!(client.sent_messages().await, ["unable: no Engine; port taken"]);
    node.set_problem(Component::Engine, "no Engine");
    assert_eq!(client.sent_messages().await, NOTHING);
    node.channels.reporter().set_problem(Component::Engine, None);
    assert_eq!(client.sent_messages().await, ["able: port taken"]);
}

#[tokio::test(start_paused = true)]
async fn node_status_is_sent_when_fact_changes() {
    let (node, mut client) = Node::with_task().await;
    node.channels
        .description
        .send_replace(Some(NodeDescription::default()));
    assert_eq!(client.sent_messages().await, ["able: "]);
    node.channels
        .reporter()
        .update(|self_report| self_report.mtu = 1450);
    settle().await;
    let Ok(NodeMessage::Status(hello)) = client.messages.try_recv() else {
        panic!("no node status");
    };
    assert_eq!((hello.description.unwrap().mtu, hello.newest_level), (1450, 3));
}

#[tokio::test(start_paused = true)]
async fn updates_while_disconnected_are_sent_to_next_manager() {
    let (node, mut client) = Node::with_task().await;
    client.disconnect().await;
    assert_eq!(node.channels.session_status.borrow().last_error, "gone");
    assert!(!node.channels.desired.borrow().complete);
    node.set_problem(Component::Engine, "no Engine");
    node.observe(Running, false);
    node.channels.applied.send_replace(1);
    assert_eq!(client.sent_messages().await, NOTHING);
    client.connect().await;
    assert_eq!(
        client.sent_messages().await,
        ["unable: no Engine", "Running", "applied 1"]
    );
    assert_eq!(
        node.channels.session_status.borrow().manager.as_deref(),
        Some("m1:2377")
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_session_repeats_what_the_old_session_may_have_lost() {
    let (node, mut client) = Node::with_task().await;
    node.channels.applied.send_replace(1);
    assert_eq!(client.sent_messages().await, ["applied 1"]);
    node.observe(Running, false);
    assert_eq!(client.sent_messages().await, ["Running"]);
    client.disconnect().await;
    client.connect().await;
    assert_eq!(client.sent_messages().await, ["Running", "applied 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_lower_index_is_acknowledged_too() {
    let (node, mut client) = Node::with_task().await;
    node.channels.applied.send_replace(9);
    assert_eq!(client.sent_messages().await, ["applied 9"]);
    node.channels.applied.send_replace(2);
    assert_eq!(client.sent_messages().await, ["applied 2"]);
}

#[tokio::test(start_paused = true)]
async fn a_report_is_sent_again_until_the_managers_show_it() {
    let (node, mut client) = Node::with_task().await;
    node.observe(Running, false);
    assert_eq!(client.sent_messages().await, ["Running"]);
    sleep(RESEND_INTERVAL).await;
    assert_eq!(client.sent_messages().await, ["Running"]);
    client.send_event(complete(2, &task(Running))).await;
    sleep(3 * RESEND_INTERVAL).await;
    assert_eq!(client.sent_messages().await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_running_task_that_becomes_unhealthy_is_reported() {
    let (node, mut client) = Node::with_task().await;
    client.send_event(complete(2, &task(Running))).await;
    node.observe(Running, false);
    assert_eq!(client.sent_messages().await, NOTHING);
    node.observe(Running, true);
    assert_eq!(client.sent_messages().await, ["Running, unhealthy"]);
}

#[tokio::test(start_paused = true)]
async fn stalled_client_is_replaced() {
    let (mut node, _stuck) = Node::with_task().await;
    for number in 0..=QUEUE_CAPACITY {
        node.set_problem(Component::Metrics, &number.to_string());
        settle().await;
    }
    assert!(node.clients.is_empty());
    assert_eq!(node.next_client().await.first.message, QUEUE_CAPACITY.to_string());
    assert!(
        node.channels
            .session_status
            .borrow()
            .last_error
            .contains("does not take messages")
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_that_ends_is_replaced() {
    let (mut node, client) = Node::with_task().await;
    drop(client);
    node.next_client().await;
    assert_eq!(node.channels.session_status.borrow().manager, None);
}

#[tokio::test(start_paused = true)]
async fn inconsistent_changes_restart_client_and_remove_nothing() {
    let (mut node, client) = Node::with_task().await;
    let gap = AssignmentsMessage {
        kind: AssignmentsKind::Incremental.into(),
        applies_to: 7,
        results_in: 8,
        changes: task(Starting).changes_to(&Assignments::default()),
        ..AssignmentsMessage::default()
    };
    client.send_event(SessionEvent::Assignments(gap)).await;
    node.next_client().await;
    let desired = node.channels.desired.borrow();
    assert!(desired.task(&"t1".into()).is_some() && desired.index == 1 && !desired.complete);
}

#[tokio::test(start_paused = true)]
async fn node_stores_received_managers_and_raft_index() {
    let (node, client) = Node::with_task().await;
    let swarm = SwarmAssignment {
        managers: vec!["m2:2377".into()],
        ..SwarmAssignment::default()
    };
    client.send_event(complete(2, &Assignments::single(swarm))).await;
    assert_eq!(node.channels.credentials.managers.borrow().addresses, ["m2:2377"]);
    let seen = CommitProof {
        index: 9,
        signature: vec![1],
    };
    client.send_event(SessionEvent::CommitProof(seen.clone())).await;
    let file = SeenIndexFile::new(node.directory.path(), node.channels.writes.clone());
    assert_eq!(file.load(), Some(seen));
}

/// Runs `test` while the disk hangs and assignments with index 2 wait for their write. Dropping the sender
/// frees the disk.
fn with_hanging_disk(test: impl AsyncFnOnce(Node, Client, std::sync::mpsc::Sender<()>)) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).max_blocking_threads(1);
    runtime.build().unwrap().block_on(async {
        let (node, client) = Node::with_task().await;
        // The only blocking thread represents the disk.
        let (free, hanging) = std::sync::mpsc::channel();
        spawn_blocking(move || hanging.recv());
        client.events.send(complete(2, &task(Running))).await.unwrap();
        let_others_run().await;
        test(node, client, free).await;
    });
}

/// Replaces [`settle`] while the disk hangs, because the paused clock does not advance then.
async fn let_others_run() {
    for _ in 0..100 {
        yield_now().await;
    }
}

#[test]
fn assignments_are_in_the_cache_before_the_node_acts_on_them() {
    with_hanging_disk(async |node, _client, free| {
        assert_eq!(node.index(), 1);
        drop(free);
        settle().await;
        assert_eq!(node.index(), 2);
        assert_eq!(
            AssignmentCache::new(node.directory.path())
                .load(&"n1".into())
                .index,
            2
        );
    });
}

#[test]
fn node_with_hung_disk_applies_assignments_and_reports_problem() {
    with_hanging_disk(async |node, mut client, _free| {
        for _ in 0..60 {
            tokio::time::advance(Duration::from_secs(1)).await;
            let_others_run().await;
        }
        assert_eq!(node.index(), 2);
        let Ok(NodeMessage::Status(hello)) = client.messages.try_recv() else {
            panic!("no node status");
        };
        assert!(hello.is_unschedulable && hello.message.contains("does not respond"));
    });
}

#[tokio::test(start_paused = true)]
async fn only_a_recorded_removal_stops_the_tasks() {
    let (node, client) = Node::with_task().await;
    for removal in [None, Some(Removal::Presumed), Some(Removal::Recorded)] {
        let reason = "refused".to_string();
        client
            .send_event(SessionEvent::Disconnected { reason, removal })
            .await;
        let stops = node.channels.desired.borrow().assignments.tasks["t1"].should_stop();
        assert_eq!(stops, removal == Some(Removal::Recorded));
    }
}
