//! Tests the dispatcher's queues against a scripted node.

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::*;
use crate::clock::Clock;
use crate::rpc::wire::LogRequest;

fn leading(capacity: usize) -> (Dispatcher, mpsc::Receiver<NodeEvent>) {
    let (sender, mut news) = mpsc::channel(capacity);
    let dispatcher = Dispatcher::new(sender, Arc::new(SwarmClock::new(Clock::default())));
    dispatcher.begin(&mut news);
    (dispatcher, news)
}

fn open(dispatcher: &Dispatcher) -> OpenedSession {
    dispatcher
        .open("n1", None, NodeStatus::default())
        .unwrap()
        .unwrap()
}

fn orders(dispatcher: &Dispatcher, count: usize) -> impl Future<Output = Vec<bool>> {
    join_all((0..count).map(|_| dispatcher.send_request("n1", ManagerMessage::Log(LogRequest::default()))))
}

#[test]
fn a_copied_disk_takes_no_session_from_its_original() {
    let (dispatcher, _news) = leading(16);
    let home = "10.0.0.1".parse().ok();
    let away = "10.0.0.2".parse().ok();
    let open = |source| {
        let hello = NodeStatus {
            address: "10.0.0.1".to_string(),
            ..NodeStatus::default()
        };
        dispatcher
            .open("n1", source, hello)
            .map(|opened| opened.is_some())
    };
    assert_eq!(open(away), Ok(true));
    // The original takes over and keeps its session. Its agent may restart.
    assert_eq!(open(home), Ok(true));
    assert_eq!(open(home), Ok(true));
    let text = open(away).unwrap_err().to_string();
    assert!(text.contains("at 10.0.0.1, is this node already"), "{text}");
    assert!(dispatcher.check_source("n1", away).is_err());
    dispatcher.drop_session("n1");
    assert_eq!(open(away), Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_gets_every_order() {
    let (dispatcher, _news) = leading(16);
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
    let (told, ()) = tokio::join!(orders(&dispatcher, 200), node);
    assert_eq!(told, [true; 200]);
}

#[tokio::test]
async fn orders_that_wait_delay_no_other_word_and_end_with_the_session() {
    let (dispatcher, _news) = leading(16);
    let mut session = open(&dispatcher);
    let mut told = std::pin::pin!(orders(&dispatcher, REQUEST_QUEUE_CAPACITY + 1));
    assert!(told.as_mut().now_or_never().is_none());
    dispatcher.broadcast_commit_proof(&CommitProof::default());
    assert!(matches!(
        session.messages.try_recv(),
        Ok(ManagerMessage::Welcome(_))
    ));
    assert!(matches!(session.messages.try_recv(), Ok(ManagerMessage::Seen(_))));
    dispatcher.drop_session("n1");
    assert_eq!(told.await.pop(), Some(false));
}

#[tokio::test]
async fn a_manager_that_leads_again_replays_nothing_of_its_earlier_term() {
    let (dispatcher, mut news) = leading(1);
    // The session's first node status fills the queue, and a second one waits for free capacity.
    let session = open(&dispatcher);
    let mut waiting = std::pin::pin!(dispatcher.handle_message(
        "n1",
        session.id,
        AgentMessage::Status(NodeStatus::default())
    ));
    assert!(waiting.as_mut().now_or_never().is_none());
    dispatcher.end();
    dispatcher.begin(&mut news);
    waiting.await;
    assert!(news.try_recv().is_err());
    open(&dispatcher);
    assert!(matches!(news.try_recv(), Ok(NodeEvent::Node(_))));
}
