//! Tests managers whose network works only in part. Each manager advertises the address of a proxy, which
//! applies a fault to the connections that others open to it.

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::sleep_until;

use super::*;
use crate::rpc::channel::{ANY_MANAGER, Dialer, Trust};
use crate::rpc::client::NodeClient;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    PortIsClosed,
    /// Existing connections keep working.
    NewConnectionsFail,
    /// A connection stalls at its first large write.
    LargePacketsAreLost,
    RoundTrip(Duration),
}

/// TLS handshakes and heartbeats need less.
const LARGE_PACKET_BYTES: usize = 3000;
const SECOND_LONG: Fault = Fault::RoundTrip(Duration::from_secs(1));

type SharedFault = Arc<Mutex<Fault>>;

struct Proxied {
    node: Node,
    fault: SharedFault,
}

impl Proxied {
    fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }
}

/// Returns the proxy's address.
async fn start_proxy(to: SocketAddr, fault: SharedFault) -> String {
    let address = free_address().to_string();
    let listener = TcpListener::bind(&address).await.unwrap();
    tokio::spawn(async move {
        loop {
            let (client, _) = listener.accept().await.unwrap();
            tokio::spawn(proxy(client, to, fault.clone()));
        }
    });
    address
}

async fn proxy(client: TcpStream, to: SocketAddr, fault: SharedFault) {
    let current = *fault.lock();
    match current {
        Fault::PortIsClosed | Fault::NewConnectionsFail => return,
        Fault::RoundTrip(tcp_handshake) => sleep(tcp_handshake).await,
        Fault::None | Fault::LargePacketsAreLost => {}
    }
    let Ok(server) = TcpStream::connect(to).await else {
        return;
    };
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    tokio::select! {
        () = carry(from_client, to_server, &fault) => {}
        () = carry(from_server, to_client, &fault) => {}
    }
}

async fn carry(mut input: OwnedReadHalf, mut output: OwnedWriteHalf, fault: &SharedFault) {
    let (sender, mut packets) = mpsc::unbounded_channel();
    let reading = async move {
        let mut bytes = vec![0; 16 << 10];
        while let Ok(length @ 1..) = input.read(&mut bytes).await {
            let current = *fault.lock();
            let delay = match current {
                Fault::PortIsClosed => return,
                Fault::LargePacketsAreLost if length > LARGE_PACKET_BYTES => Duration::from_secs(3600),
                Fault::RoundTrip(time) => time / 2,
                _ => Duration::ZERO,
            };
            if sender
                .send((Instant::now() + delay, bytes[..length].to_vec()))
                .is_err()
            {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((at, bytes)) = packets.recv().await {
            sleep_until(at).await;
            if output.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(reading, writing);
}

/// Starts three managers. The first one leads.
async fn proxied_managers() -> [Proxied; 3] {
    let mut managers: Vec<Proxied> = Vec::new();
    for _ in 0..3 {
        let (directory, listen) = (tempfile::tempdir().unwrap(), free_address());
        let fault = Arc::new(Mutex::new(Fault::None));
        let advertise = start_proxy(listen, fault.clone()).await;
        let running = match managers.first() {
            None => {
                let params = InitParams {
                    address: "127.0.0.1".to_string(),
                    ..init_again()
                };
                init(directory.path(), listen, &advertise, params)
                    .await
                    .unwrap()
                    .0
            }
            Some(first) => {
                let remotes = [first.node.listen.to_string()];
                let token = first.node.cluster().manager_token.clone();
                let joined = join(
                    directory.path(),
                    listen,
                    &advertise,
                    &remotes,
                    &token,
                    join_params(),
                );
                joined.await.unwrap().running.unwrap()
            }
        };
        let node = Node {
            directory,
            listen,
            running,
        };
        managers.push(Proxied { node, fault });
    }
    sleep(Duration::from_secs(3)).await;
    managers.try_into().ok().unwrap()
}

/// A change that needs large packets.
fn large_change(name: &str) -> Change {
    let mut change = network(name);
    if let Change::CreateNetwork(create) = &mut change {
        create.spec.labels = (0..8).map(|key| (format!("k{key}"), "x".repeat(500))).collect();
    }
    change
}

/// Returns the seconds at which the term has changed.
async fn elections_within(seconds: u64, node: &Node) -> Vec<u64> {
    let mut elections = Vec::new();
    for second in 0..seconds {
        let term = node.term();
        sleep(Duration::from_secs(1)).await;
        elections.extend((node.term() != term).then_some(second));
    }
    elections
}

#[skep_sim_kernel::test]
async fn a_leader_that_most_managers_cannot_call_steps_down() {
    for fault in [Fault::PortIsClosed, Fault::LargePacketsAreLost] {
        let [one, two, three] = proxied_managers().await;
        one.set(fault);
        until("another manager leads", || two.node.leads() || three.node.leads()).await;
        for (name, manager) in [("a", &two), ("b", &three)] {
            manager
                .node
                .running
                .manager
                .propose(large_change(name))
                .await
                .unwrap();
        }
        assert_eq!(elections_within(40, &two.node).await, [0; 0], "{fault:?}");
        one.set(Fault::None);
        until("the old leader catches up", || one.node.has("b")).await;
        stop_all([one.node, two.node, three.node]).await;
    }
}

#[skep_sim_kernel::test]
async fn a_leader_that_most_cannot_dial_stays_until_a_node_needs_a_connection() {
    let [one, two, three] = proxied_managers().await;
    let (_directory, _, joined) = one.node.join_as(&one.node.cluster().worker_token).await;
    for manager in [&one, &two, &three] {
        manager.set(Fault::NewConnectionsFail);
    }
    assert_eq!(elections_within(40, &two.node).await, [0; 0]);
    two.node
        .running
        .manager
        .propose(large_change("large"))
        .await
        .unwrap();

    two.set(Fault::None);
    three.set(Fault::None);
    let followers = [&two, &three].map(|manager| manager.node.listen.to_string());
    let _session = open_session(&joined.unwrap().identity, followers.into());
    assert_ne!(elections_within(35, &two.node).await, [0; 0]);
    stop_all([one.node, two.node, three.node]).await;
}

#[skep_sim_kernel::test]
async fn a_leader_whose_entries_are_lost_steps_down() {
    let [one, two, three] = proxied_managers().await;
    two.set(Fault::LargePacketsAreLost);
    three.set(Fault::LargePacketsAreLost);
    let manager = one.node.running.manager.clone();
    let write = tokio::spawn(async move { manager.propose(large_change("large")).await });
    until("another manager leads", || two.node.leads() || three.node.leads()).await;
    write.abort();
    stop_all([one.node, two.node, three.node]).await;
}

#[skep_sim_kernel::test]
async fn a_leader_stays_if_the_others_have_no_quorum_without_it() {
    let [one, two, three] = proxied_managers().await;
    three.node.running.stop().await;
    one.set(Fault::PortIsClosed);
    for _ in 0..40 {
        sleep(Duration::from_secs(1)).await;
        assert!(one.node.leads());
    }
    stop_all([one.node, two.node]).await;
}

#[skep_sim_kernel::test]
async fn a_follower_that_stalls_needs_no_new_connection_for_heartbeats() {
    let [one, two, three] = proxied_managers().await;
    let term = one.node.term();
    two.set(Fault::RoundTrip(Duration::from_secs(10)));
    sleep(Duration::from_secs(1)).await;
    two.set(Fault::NewConnectionsFail);
    sleep(Duration::from_secs(15)).await;
    assert!(two.node.running.group().has_leader_contact());
    assert_eq!(two.node.term(), term);
    stop_all([one.node, two.node, three.node]).await;
}

#[skep_sim_kernel::test]
async fn slow_disks_of_followers_depose_no_leader() {
    let [one, two, three] = three_managers().await;
    for follower in [&two, &three] {
        follower.running.group().slow_disk(Duration::from_secs(40));
    }
    let (write, elections) = tokio::join!(one.write("slow"), elections_within(60, &two));
    assert!(matches!(write, Err(ControlError::Timeout(_))), "{write:?}");
    assert!(elections.is_empty() && one.leads(), "{elections:?}");
}

#[skep_sim_kernel::test]
async fn elections_back_off_if_every_manager_has_the_fault() {
    let managers = proxied_managers().await;
    for manager in &managers {
        manager.set(Fault::LargePacketsAreLost);
    }
    let early = elections_within(200, &managers[0].node).await;
    elections_within(300, &managers[0].node).await;
    let late = elections_within(200, &managers[0].node).await;
    assert!(
        late.len() < early.len() && late.len() <= 4,
        "{early:?}, then {late:?}"
    );
}

#[skep_sim_kernel::test]
async fn managers_work_at_a_round_trip_of_one_second() {
    let managers = proxied_managers().await;
    let term = managers[0].node.term();
    for manager in &managers {
        manager.set(SECOND_LONG);
    }
    for (round, manager) in managers.iter().cycle().take(12).enumerate() {
        manager.node.write(&format!("n{round}")).await.unwrap();
        manager.node.running.manager.barrier().await.unwrap();
        assert!((1..=3).all(|raft_id| manager.node.running.manager.is_reachable(raft_id)));
    }
    let [one, two, three] = managers;
    assert_eq!(two.node.term(), term);
    // The query needs a new connection, as it does when a manager checks its disk at its start.
    three.node.running.group().peers().reset_channels();
    assert!(three.node.running.manager.find_peer_with_leader().await.is_some());
    one.node.running.cut_off(true);
    until("another manager leads", || two.node.leads() || three.node.leads()).await;
    two.node.write("after").await.unwrap();
    stop_all([one.node, two.node, three.node]).await;
}

#[skep_sim_kernel::test]
async fn a_follower_with_a_closed_port_knows_that_the_swarm_has_a_leader() {
    let [one, two, three] = proxied_managers().await;
    three.set(Fault::PortIsClosed);
    let manager = &three.node.running.manager;
    until("it has asked the others", || manager.peer_with_leader().is_some()).await;
    let write = three.node.write("refused").await;
    assert!(matches!(write, Err(ControlError::CutOff(_))), "{write:?}");
    stop_all([one.node, two.node]).await;
    until("no manager responds", || manager.peer_with_leader().is_none()).await;
    assert!(matches!(
        three.node.write("refused").await,
        Err(ControlError::NoLeader)
    ));
}

#[skep_sim_kernel::test]
async fn a_node_that_cannot_reach_the_leader_connects_through_a_follower() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let identity = joined.unwrap().identity;
    let mut credentials = credentials(&identity, vec![two.listen.to_string()]);
    // Only this node dials a closed port in place of the leader's.
    credentials.local_manager = Some((one.listen.to_string(), free_address().to_string()));
    let status = hello();
    let mut handle = start_session(SessionConfig { credentials, status });
    assert_eq!(
        next_assignments(&mut handle).await.kind(),
        AssignmentsKind::Complete
    );
    let end = Instant::now() + Duration::from_secs(60);
    while Instant::now() < end {
        let event = next(&mut handle).await;
        assert!(!matches!(event, SessionEvent::Disconnected { .. }), "{event:?}");
    }
    assert_eq!(
        one.running.manager.state().borrow().nodes[&identity.node_id].state(),
        NodeState::Ready
    );
    let dispatcher = &one.running.leader_runner.dispatcher;
    let clone = dispatcher.check_source(&identity.node_id, Some([10, 0, 0, 1].into()));
    assert!(clone.unwrap_err().to_string().contains("at 127.0.0.1,"));
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn logs_reach_a_manager_that_the_node_cannot_dial() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    let mut session = open_session(&joined.identity, joined.managers.addresses.clone());
    next_assignments(&mut session).await;
    // The logs stay open, and are more than a node's sessions may be.
    let mut open = Vec::new();
    for reader in [&one, &two].into_iter().cycle().take(20) {
        let relays = vec![free_address().to_string(), three.listen.to_string()];
        let mut credentials = credentials(&joined.identity, relays);
        credentials.local_manager = Some((reader.listen.to_string(), free_address().to_string()));
        let (sender, chunks) = mpsc::channel(2);
        let node = async {
            let request = loop {
                if let SessionEvent::Log(request) = next(&mut session).await {
                    break request;
                }
            };
            for data in ["", "a line"] {
                let (id, data, failure) = (request.id.clone(), data.into(), String::new());
                sender.send(crate::LogChunk { id, data, failure }).await.unwrap();
            }
            tokio::spawn(async move { NodeClient::new(credentials).publish_log(&request, chunks).await });
        };
        let log = reader
            .running
            .manager
            .node_log(&joined.identity.node_id, "web", "");
        let mut log = tokio::join!(log, node).0.unwrap();
        assert_eq!(log.recv().await, Some(Ok("a line".into())));
        open.push((log, sender));
    }
    drop(open);
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn unread_logs_block_no_other_log_on_their_connection() {
    let one = first_manager().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let joined = joined.unwrap();
    let mut session = open_session(&joined.identity, joined.managers.addresses.clone());
    next_assignments(&mut session).await;
    let fault = Arc::new(Mutex::new(Fault::None));
    let address = start_proxy(one.listen, fault.clone()).await;
    let mut credentials = credentials(&joined.identity, Vec::new());
    credentials.local_manager = Some((one.listen.to_string(), address));
    let client = Arc::new(NodeClient::new(credentials));
    let mut unread = Vec::new();
    for _ in 0..4 {
        let (sender, chunks) = mpsc::channel(1);
        let node = async {
            let request = loop {
                if let SessionEvent::Log(request) = next(&mut session).await {
                    break request;
                }
            };
            let (id, client) = (request.id.clone(), client.clone());
            let first = crate::LogChunk {
                id,
                ..Default::default()
            };
            sender.send(first).await.unwrap();
            tokio::spawn(async move { client.publish_log(&request, chunks).await });
        };
        let log = one.running.manager.node_log(&joined.identity.node_id, "web", "");
        let mut log = tokio::join!(log, node).0.unwrap();
        *fault.lock() = Fault::NewConnectionsFail;
        let chunk = || crate::LogChunk {
            data: vec![7; 64 << 10],
            ..Default::default()
        };
        while timeout(Duration::from_secs(1), sender.send(chunk()))
            .await
            .is_ok()
        {}
        assert_eq!(timeout(TIMEOUT, log.recv()).await, Ok(Some(Ok(chunk().data))));
        unread.push((log, sender));
    }
    drop(unread);
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn a_node_waits_only_once_for_a_leader_that_drops_its_connections() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let identity = joined.unwrap().identity;
    // The node tries the managers in a random order.
    for _ in 0..8 {
        let address = free_address();
        let silent = TcpListener::bind(address).await.unwrap();
        let managers = [&one, &two].map(|manager| manager.listen.to_string());
        let mut credentials = credentials(&identity, managers.into());
        credentials.local_manager = Some((one.listen.to_string(), address.to_string()));
        let status = hello();
        let mut handle = start_session(SessionConfig { credentials, status });
        next_assignments(&mut handle).await;
        let mut attempts = 0;
        while timeout(Duration::from_millis(10), silent.accept()).await.is_ok() {
            attempts += 1;
        }
        assert_eq!(attempts, 1);
    }
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn a_node_that_waited_for_a_former_leader_connects_directly_to_the_new_one() {
    // A manager that wins the election relays nothing, so the test repeats until the other one wins.
    loop {
        let [one, two, three] = three_managers().await;
        let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
        let address = free_address();
        let silent = TcpListener::bind(address).await.unwrap();
        let mut credentials = credentials(&joined.unwrap().identity, vec![two.listen.to_string()]);
        credentials.local_manager = Some((one.listen.to_string(), address.to_string()));
        let status = hello();
        let mut handle = start_session(SessionConfig { credentials, status });
        let connection = silent.accept().await.unwrap();
        one.running.cut_off(true);
        until("another manager leads", || two.leads() || three.leads()).await;
        sleep(Duration::from_secs(1)).await;
        drop(connection);
        let manager = loop {
            if let SessionEvent::Connected { manager } = next(&mut handle).await {
                break manager;
            }
        };
        let is_follower = three.leads();
        let leader = if is_follower { &three } else { &two };
        assert_eq!(manager, leader.listen.to_string());
        stop_all([one, two, three]).await;
        if is_follower {
            return;
        }
    }
}

#[skep_sim_kernel::test]
async fn a_node_connects_directly_to_a_manager_that_knew_no_leader_and_then_wins() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let identity = joined.unwrap().identity;
    one.running.cut_off(true);
    // The order of the managers and the winner of the election are random.
    for (fast, slow) in [(&two, &three), (&three, &two)].repeat(8) {
        slow.running.cut_off(true);
        sleep(Duration::from_secs(10)).await;
        let address = free_address();
        let listener = TcpListener::bind(address).await.unwrap();
        let credentials = credentials(&identity, vec![fast.listen.to_string(), address.to_string()]);
        let status = hello();
        let mut handle = start_session(SessionConfig { credentials, status });
        let (connection, _) = listener.accept().await.unwrap();
        slow.running.cut_off(false);
        // After this time, the node may use a relay, and still waits for the slow manager.
        sleep(Duration::from_millis(3500)).await;
        tokio::spawn(proxy(connection, slow.listen, Arc::new(Mutex::new(Fault::None))));
        tokio::select! {
            _ = next_assignments(&mut handle) => {}
            _ = listener.accept() => panic!("the node has asked for a relay"),
        }
    }
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn a_node_that_cannot_reach_the_leader_leaves_through_a_follower() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let identity = joined.unwrap().identity;
    let managers = vec![free_address().to_string(), two.listen.to_string()];
    let client = NodeClient::new(credentials(&identity, managers));
    client.leave().await.unwrap();
    let state = one.running.manager.state().borrow().clone();
    assert_eq!(state.nodes[&identity.node_id].state(), NodeState::Down);
    stop_all([one, two, three]).await;
}

#[skep_sim_kernel::test]
async fn only_a_manager_may_name_the_source_of_a_connection() {
    let [one, two, three] = three_managers().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let worker = joined.unwrap().identity;
    for (identity, is_accepted) in [(&worker, false), (&two.running.identity, true)] {
        let dialer = Dialer::new(Trust::Member(credentials(identity, Vec::new())), Arc::default());
        let mut stream = dialer
            .dial_relayed(&one.listen.to_string(), ANY_MANAGER)
            .await
            .unwrap();
        // The leader waits for the address on a connection that it accepts, and closes others.
        let read = timeout(Duration::from_secs(5), stream.read_u8()).await;
        assert_eq!(read.is_err(), is_accepted);
    }
    stop_all([one, two, three]).await;
}
