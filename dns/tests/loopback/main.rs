//! Tests the whole DNS server over real sockets. Each address 127.0.0.x is a different client.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod forged_responses;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use skep_dns::{
    AnsweredQuery, Client, ContainerResolver, Observer, Outcome, ResolvedName, Server, Table, Zone,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The names that an upstream server was asked for over UDP.
type Names = Arc<Mutex<BTreeSet<String>>>;

fn loopback(last: u8) -> IpAddr {
    IpAddr::from(Ipv4Addr::new(127, 0, 0, last))
}

fn zone(name: &str, names: &[(&str, u8)]) -> Zone {
    let names = names
        .iter()
        .map(|(name, count)| {
            let all = (1..=*count)
                .map(|last| IpAddr::from(Ipv4Addr::new(10, 0, 0, last)))
                .collect();
            ((*name).to_owned(), all)
        })
        .collect();
    Zone {
        name: name.into(),
        names,
        ..Zone::default()
    }
}

/// 127.0.0.11 and 127.0.0.20 are on `app`, 127.0.0.12 on the internal `back`, 127.0.0.13 is unknown.
fn table() -> Table {
    let client = |network: &str, internal_only| Client {
        networks: vec![network.into()],
        internal_only,
        ..Client::default()
    };
    Table {
        clients: BTreeMap::from([
            (loopback(11), client("a", false)),
            (loopback(12), client("b", true)),
            (loopback(20), client("a", false)),
        ]),
        networks: BTreeMap::from([
            ("a".into(), zone("app", &[("web", 1), ("tasks.web", 100)])),
            ("b".into(), zone("back", &[("db", 1)])),
        ]),
    }
}

/// Starts a server on a port that is free for both transports.
fn start(upstreams: &[SocketAddr]) -> (Server, watch::Sender<Arc<Table>>) {
    start_with(watch::channel(upstreams.to_vec()).1, None)
}

fn start_with(
    upstreams: watch::Receiver<Vec<SocketAddr>>,
    observer: Option<Arc<dyn Observer>>,
) -> (Server, watch::Sender<Arc<Table>>) {
    let (sender, receiver) = watch::channel(Arc::new(table()));
    let mut attempts = 0;
    loop {
        match Server::start(
            (loopback(53), 0).into(),
            receiver.clone(),
            upstreams.clone(),
            observer.clone(),
        ) {
            Ok(server) => return (server, sender),
            // The port the system chose for UDP is in use for TCP.
            Err(error) if attempts == 20 => panic!("{error}"),
            Err(_) => attempts += 1,
        }
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(77, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

async fn query_udp(server: SocketAddr, client: u8, message: &Message) -> Message {
    let socket = UdpSocket::bind((loopback(client), 0)).await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(&message.to_vec().unwrap()).await.unwrap();
    let mut buffer = [0; 4096];
    let length = timeout(TIMEOUT, socket.recv(&mut buffer)).await.unwrap().unwrap();
    Message::from_vec(&buffer[..length]).unwrap()
}

async fn connect(server: SocketAddr, client: u8) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((loopback(client), 0).into()).unwrap();
    socket.connect(server).await.unwrap()
}

async fn query_tcp(stream: &mut TcpStream, message: &Message) -> Message {
    let bytes = message.to_vec().unwrap();
    stream
        .write_u16(u16::try_from(bytes.len()).unwrap())
        .await
        .unwrap();
    stream.write_all(&bytes).await.unwrap();
    let length = timeout(TIMEOUT, stream.read_u16()).await.unwrap().unwrap();
    let mut reply = vec![0; usize::from(length)];
    stream.read_exact(&mut reply).await.unwrap();
    Message::from_vec(&reply).unwrap()
}

/// Starts an upstream server that responds to A queries with 192.0.2.1, and records their names. The start
/// of the name selects a behaviour over UDP:
/// - `big` is truncated, and `fold` comes back in lower case;
/// - `silent` gets no response;
/// - `noisy` first gets garbage and a response with another id.
async fn upstream() -> (SocketAddr, Names) {
    let (listener, socket) = loop {
        let listener = TcpListener::bind((loopback(54), 0)).await.unwrap();
        if let Ok(socket) = UdpSocket::bind(listener.local_addr().unwrap()).await {
            break (listener, socket);
        }
    };
    let address = listener.local_addr().unwrap();
    let names = Names::default();
    let seen = Arc::clone(&names);
    tokio::spawn(async move {
        let mut buffer = [0; 4096];
        loop {
            let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
            let mut reply = upstream_reply(&buffer[..length]);
            let name = reply.queries[0].name().to_lowercase();
            seen.lock().insert(name.to_ascii());
            if name.to_ascii().starts_with("silent") {
                continue;
            } else if name.to_ascii().starts_with("big") {
                reply.answers.clear();
                reply.metadata.truncation = true;
            } else if name.to_ascii().starts_with("fold") {
                reply.queries[0].set_name(name);
            } else if name.to_ascii().starts_with("noisy") {
                let mut forged = reply.clone();
                forged.metadata.id ^= 1;
                forged.answers.clear();
                socket.send_to(b"garbage", from).await.unwrap();
                socket.send_to(&forged.to_vec().unwrap(), from).await.unwrap();
            }
            socket.send_to(&reply.to_vec().unwrap(), from).await.unwrap();
        }
    });
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let length = stream.read_u16().await.unwrap();
            let mut query = vec![0; usize::from(length)];
            stream.read_exact(&mut query).await.unwrap();
            let reply = upstream_reply(&query).to_vec().unwrap();
            stream
                .write_u16(u16::try_from(reply.len()).unwrap())
                .await
                .unwrap();
            stream.write_all(&reply).await.unwrap();
        }
    });
    (address, names)
}

fn upstream_reply(query: &[u8]) -> Message {
    let mut message = Message::from_vec(query).unwrap().into_response();
    let name = message.queries[0].name().clone();
    message.add_answer(Record::from_rdata(
        name,
        60,
        RData::A(A(Ipv4Addr::new(192, 0, 2, 1))),
    ));
    message
}

#[tokio::test]
async fn each_client_sees_its_own_networks() {
    let (server, _table) = start(&[]);
    let web = query("web.", RecordType::A);
    let code = |message: &Message| (message.metadata.response_code, message.answers.len());
    let at = server.local_addr();
    assert_eq!(code(&query_udp(at, 11, &web).await), (ResponseCode::NoError, 1));
    assert_eq!(code(&query_udp(at, 12, &web).await), (ResponseCode::NXDomain, 0));
    assert_eq!(code(&query_udp(at, 13, &web).await), (ResponseCode::Refused, 0));
    let mut stream = connect(at, 12).await;
    assert_eq!(
        code(&query_tcp(&mut stream, &web).await),
        (ResponseCode::NXDomain, 0)
    );
    let db = query("db.back.", RecordType::A);
    assert_eq!(
        code(&query_tcp(&mut stream, &db).await),
        (ResponseCode::NoError, 1)
    );
    server.stop().await;
}

#[tokio::test]
async fn truncated_response_is_complete_over_tcp_and_larger_with_edns() {
    let (server, _table) = start(&[]);
    let mut tasks = query("tasks.web.", RecordType::A);
    let plain = query_udp(server.local_addr(), 11, &tasks).await;
    assert!(plain.metadata.truncation && !plain.answers.is_empty());
    let mut stream = connect(server.local_addr(), 11).await;
    let complete = query_tcp(&mut stream, &tasks).await;
    assert_eq!(
        (complete.metadata.truncation, complete.answers.len()),
        (false, 100)
    );
    let mut edns = Edns::new();
    edns.set_max_payload(1232);
    tasks.set_edns(edns);
    let larger = query_udp(server.local_addr(), 11, &tasks).await;
    assert!(larger.answers.len() > plain.answers.len());
}

#[tokio::test]
async fn new_table_applies_immediately() {
    let (server, table_sender) = start(&[]);
    let web = query("web.", RecordType::A);
    assert_eq!(query_udp(server.local_addr(), 11, &web).await.answers.len(), 1);
    let mut next = table();
    next.networks
        .get_mut("a")
        .unwrap()
        .names
        .insert("web".into(), vec![]);
    table_sender.send_replace(Arc::new(next));
    let reply = query_udp(server.local_addr(), 11, &web).await;
    assert_eq!(
        (reply.metadata.response_code, reply.answers.len()),
        (ResponseCode::NoError, 0)
    );
}

#[tokio::test]
async fn repeated_queries_are_counted() {
    let (server, _table) = start(&[]);
    for _ in 0..3 {
        query_udp(server.local_addr(), 11, &query("web.", RecordType::A)).await;
    }
    assert_eq!(server.counts().get(Outcome::Table), 3);
}

#[tokio::test]
async fn repeated_denials_are_not_cached() {
    let (server, table_sender) = start(&[]);
    let mut next = table();
    next.clients.get_mut(&loopback(11)).unwrap().egress = Some(Arc::default());
    table_sender.send_replace(Arc::new(next));
    for _ in 0..3 {
        let reply = query_udp(server.local_addr(), 11, &query("example.com.", RecordType::A)).await;
        assert_eq!(reply.metadata.response_code, ResponseCode::NXDomain);
    }
    assert_eq!(server.counts().get(Outcome::Denied), 3);
    assert_eq!(server.counts().get(Outcome::Table), 0);
}

#[tokio::test]
async fn unknown_names_are_forwarded_each_time() {
    let (address, _names) = upstream().await;
    // The first upstream is dead: its port responds with ICMP at once.
    let dead = UdpSocket::bind((loopback(55), 0))
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    let (server, _table) = start(&[dead, address]);
    let question = query("Example.Com.", RecordType::A);
    let reply = query_udp(server.local_addr(), 11, &question).await;
    assert_eq!(reply.answers[0].data, RData::A(A(Ipv4Addr::new(192, 0, 2, 1))));
    assert_eq!(reply.answers[0].name.to_ascii(), "Example.Com.");
    assert_eq!(reply.metadata.id, 77);
    query_udp(server.local_addr(), 11, &query("example.com.", RecordType::A)).await;
    assert_eq!(server.counts().get(Outcome::Upstream), 2);
    let refused = query_udp(server.local_addr(), 12, &question).await;
    assert_eq!(
        refused.metadata.response_code,
        ResponseCode::NXDomain,
        "internal networks do not forward"
    );
}

#[tokio::test]
async fn changing_upstreams_applies_immediately() {
    let ((first, first_names), (second, second_names)) = (upstream().await, upstream().await);
    let (servers, receiver) = watch::channel(vec![first]);
    let (server, _table) = start_with(receiver, None);
    let question = query("example.com.", RecordType::A);
    let count = |names: &Names| names.lock().len();
    for expected in [(1, 0), (1, 1)] {
        query_udp(server.local_addr(), 11, &question).await;
        assert_eq!((count(&first_names), count(&second_names)), expected);
        servers.send_replace(vec![second]);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn unknown_names_go_to_container_resolver() {
    let ((own, own_names), (node_s, node_s_names)) = (upstream().await, upstream().await);
    let (server, table_sender) = start(&[node_s]);
    let mut table = table();
    for client in table.clients.values_mut() {
        client.resolver = Some(ContainerResolver {
            namespace: "/proc/self/ns/net".into(),
            address: own,
        });
    }
    table_sender.send_replace(Arc::new(table));
    let at = server.local_addr();
    assert_eq!(
        query_udp(at, 11, &query("web.", RecordType::A))
            .await
            .answers
            .len(),
        1
    );
    assert_eq!(own_names.lock().len(), 0, "it was in the table");
    // The second container is on internal networks only.
    for (client, name) in [(11, "one.example.com."), (12, "two.example.com.")] {
        let reply = query_udp(at, client, &query(name, RecordType::A)).await;
        assert_eq!(reply.answers.len(), 1, "{client} {name}");
    }
    let big = query("big.example.com.", RecordType::A);
    assert_eq!(query_tcp(&mut connect(at, 11).await, &big).await.answers.len(), 1);
    assert_eq!(own_names.lock().len(), 2);
    assert_eq!(node_s_names.lock().len(), 0);
}

#[tokio::test]
async fn truncation_is_left_to_the_client() {
    let (address, _names) = upstream().await;
    let (server, _table) = start(&[address]);
    let big = query("big.example.com.", RecordType::A);
    let reply = query_udp(server.local_addr(), 11, &big).await;
    assert!(reply.metadata.truncation && reply.answers.is_empty());
    let reply = query_tcp(&mut connect(server.local_addr(), 11).await, &big).await;
    assert_eq!(reply.answers.len(), 1);
}

#[tokio::test]
async fn sloppy_upstream_is_understood() {
    let (address, _names) = upstream().await;
    let (server, _table) = start(&[address]);
    for name in ["FOLD.example.com.", "noisy.example.com."] {
        let reply = query_udp(server.local_addr(), 11, &query(name, RecordType::A)).await;
        assert_eq!((reply.metadata.id, reply.answers.len()), (77, 1), "{name}");
    }
}

/// Records the resolved addresses, and fails for names that begin with `full`.
#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<(IpAddr, u32)>>);

impl Observer for Recorder {
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>> {
        if resolved.name.starts_with("full") {
            return Err("the map is full".into());
        }
        self.0.lock().extend(resolved.addresses);
        Ok(())
    }

    fn on_answered(&self, _: &dyn Fn() -> AnsweredQuery) {}
}

#[tokio::test]
async fn observer_sees_every_answer_before_the_client() {
    let (address, _names) = upstream().await;
    let recorder = Arc::new(Recorder::default());
    let (server, _table) = start_with(watch::channel(vec![address]).1, Some(recorder.clone()));
    let at = server.local_addr();
    let mut stream = connect(at, 11).await;
    for (name, answers) in [("example.com.", 1), ("full.example.com.", 0)] {
        let question = query(name, RecordType::A);
        assert_eq!(query_udp(at, 11, &question).await.answers.len(), answers);
        assert_eq!(query_tcp(&mut stream, &question).await.answers.len(), answers);
    }
    assert_eq!(*recorder.0.lock(), [(IpAddr::from([192, 0, 2, 1]), 60); 2]);
}

/// Needs a socket for each query, and so stays below the usual limit of 1,024 open files.
#[tokio::test]
async fn hundreds_of_pending_queries_fail_nobody() {
    let (address, names) = upstream().await;
    let (server, _table) = start(&[address]);
    let at = server.local_addr();
    let flood = UdpSocket::bind((loopback(11), 0)).await.unwrap();
    let outside = query("example.com.", RecordType::A);
    for number in 0..300 {
        let question = query(&format!("silent{number}.example.com."), RecordType::A);
        flood.send_to(&question.to_vec().unwrap(), at).await.unwrap();
        assert_eq!(query_udp(at, 11, &outside).await.answers.len(), 1, "{number}");
    }
    for question in [outside, query("web.", RecordType::A)] {
        assert_eq!(query_udp(at, 20, &question).await.answers.len(), 1);
    }
    assert_eq!(server.counts().get(Outcome::Refused), 0);
    assert_eq!(names.lock().len(), 301);
}

#[tokio::test]
async fn one_client_may_keep_many_connections() {
    let (server, _table) = start(&[]);
    let web = query("web.", RecordType::A);
    let mut open = Vec::new();
    for _ in 0..100 {
        open.push(connect(server.local_addr(), 11).await);
    }
    for stream in &mut open {
        assert_eq!(query_tcp(stream, &web).await.answers.len(), 1);
    }
}

#[tokio::test]
async fn connection_is_closed_on_garbage() {
    let (server, _table) = start(&[]);
    let mut stream = connect(server.local_addr(), 11).await;
    // An empty frame is not a query.
    stream.write_all(&[0, 0]).await.unwrap();
    let read = timeout(TIMEOUT, stream.read(&mut [0; 1])).await;
    assert_eq!(read.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn stopped_server_releases_its_address() {
    let (server, _sender) = start(&[]);
    let at = server.local_addr();
    let mut stream = connect(at, 11).await;
    query_tcp(&mut stream, &query("web.", RecordType::A)).await;
    timeout(TIMEOUT, server.stop()).await.unwrap();
    let (_sender, receiver) = watch::channel(Arc::new(table()));
    let again = Server::start(at, receiver, watch::channel(vec![]).1, None).unwrap();
    assert_eq!(
        query_udp(again.local_addr(), 11, &query("web.", RecordType::A))
            .await
            .answers
            .len(),
        1
    );
}
