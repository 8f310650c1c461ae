//! Tests the dispatcher's queues against a scripted node.

use std::sync::{Barrier, LazyLock};

use futures_util::FutureExt;
use futures_util::future::join_all;
use skep_model::NodeId;

use super::*;
use crate::clock::Clock;
use crate::rpc::wire::LogRequest;

fn leading(capacity: usize) -> (Dispatcher, mpsc::Receiver<NodeEvent>) {
    let (sender, mut events) = mpsc::channel(capacity);
    let dispatcher = Dispatcher::new(sender, Arc::new(SwarmClock::new(Clock::default())));
    dispatcher.begin(&mut events);
    (dispatcher, events)
}

fn open(dispatcher: &Dispatcher) -> OpenedSession {
    dispatcher
        .open(&"n1".into(), None, NodeStatus::default())
        .unwrap()
        .unwrap()
}

fn send_requests(dispatcher: &Dispatcher, count: usize) -> impl Future<Output = Vec<bool>> {
    static NODE: LazyLock<NodeId> = LazyLock::new(|| "n1".into());
    join_all((0..count).map(|_| dispatcher.send_request(&NODE, ManagerMessage::Log(LogRequest::default()))))
}

#[test]
fn cloned_node_cannot_take_over_session() {
    let (dispatcher, _events) = leading(16);
    let original_ip = "10.0.0.1".parse().ok();
    let clone_ip = "10.0.0.2".parse().ok();
    let open = |source| {
        let hello = NodeStatus {
            address: "10.0.0.1".to_string(),
            ..NodeStatus::default()
        };
        dispatcher
            .open(&"n1".into(), source, hello)
            .map(|opened| opened.is_some())
    };
    assert_eq!(open(clone_ip), Ok(true));
    // The original takes over and keeps its session. Its agent may restart.
    assert_eq!(open(original_ip), Ok(true));
    assert_eq!(open(original_ip), Ok(true));
    let text = open(clone_ip).unwrap_err().to_string();
    assert!(text.contains("at 10.0.0.1, is this node already"), "{text}");
    assert!(dispatcher.check_source(&"n1".into(), clone_ip).is_err());
    dispatcher.drop_session(&"n1".into());
    assert_eq!(open(clone_ip), Ok(true));
}

#[test]
fn only_one_of_two_simultaneous_clones_gets_a_session() {
    const NODES: usize = 2000;
    let (dispatcher, _events) = leading(16);
    let start = Barrier::new(2);
    let count_sessions = |source: &str| {
        let opened = (0..NODES).filter(|number| {
            let node_id: NodeId = format!("n{number}").into();
            let source = source.parse().ok();
            start.wait();
            dispatcher.open(&node_id, source, NodeStatus::default()).is_ok()
        });
        opened.count()
    };
    let sessions = std::thread::scope(|scope| {
        let other = scope.spawn(|| count_sessions("10.0.0.1"));
        count_sessions("10.0.0.2") + other.join().unwrap()
    });
    assert_eq!(sessions, NODES);
}

#[tokio::test(start_paused = true)]
async fn slow_node_receives_every_request() {
    let (dispatcher, _events) = leading(16);
    let mut session = open(&dispatcher);
    let node = async {
        for _ in 0..200 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert!(matches!(
                session.requests.recv().await,
                Some(ManagerMessage::Log(_))
            ));
        }
    };
    let (sent, ()) = tokio::join!(send_requests(&dispatcher, 200), node);
    assert_eq!(sent, [true; 200]);
}

#[tokio::test]
async fn queued_requests_do_not_block_messages_and_end_with_session() {
    let (dispatcher, _events) = leading(16);
    let mut session = open(&dispatcher);
    let mut sent = std::pin::pin!(send_requests(&dispatcher, REQUEST_QUEUE_CAPACITY + 1));
    assert!(sent.as_mut().now_or_never().is_none());
    dispatcher.broadcast_commit_proof(&CommitProof::default());
    assert!(matches!(
        session.messages.try_recv(),
        Ok(ManagerMessage::Welcome(_))
    ));
    assert!(matches!(session.messages.try_recv(), Ok(ManagerMessage::Seen(_))));
    dispatcher.drop_session(&"n1".into());
    assert_eq!(sent.await.pop(), Some(false));
}

#[tokio::test]
async fn new_term_discards_old_events() {
    let (dispatcher, mut events) = leading(1);
    // The session's first node status fills the queue, and a second one waits for free capacity.
    let session = open(&dispatcher);
    let node_id = "n1".into();
    let mut waiting = std::pin::pin!(dispatcher.handle_message(
        &node_id,
        session.id,
        AgentMessage::Status(NodeStatus::default())
    ));
    assert!(waiting.as_mut().now_or_never().is_none());
    dispatcher.end();
    dispatcher.begin(&mut events);
    waiting.await;
    assert!(events.try_recv().is_err());
    open(&dispatcher);
    assert!(matches!(events.try_recv(), Ok(NodeEvent::Node(_))));
}
