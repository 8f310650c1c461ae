//! Floods the DNS server for outside clients with queries over real sockets. Each address 127.0.x.y is a
//! different client.

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use skep_common::crypto_provider;
use tokio::net::TcpSocket;
use tokio_rustls::TlsConnector;

use super::*;
use crate::zones::{Entry, Zones};

const ZONE: &str = "swarm.example.lan";
const CLIENT: [u8; 4] = [127, 0, 9, 1];

fn new_responder() -> Arc<Responder> {
    let mut zones = Zones::default();
    zones.add_zone(ZONE);
    let entry = Entry {
        addresses: [IpAddr::from([192, 0, 2, 1])].into(),
        ..Entry::default()
    };
    zones.add(ZONE, "web", entry);
    Arc::new(Responder::new(
        watch::channel(Arc::new(zone_catalog::build(zones))).1,
    ))
}

fn question() -> Vec<u8> {
    let mut message = Message::new(77, MessageType::Query, OpCode::Query);
    let name = Name::from_ascii(format!("web.{ZONE}.")).unwrap();
    message.add_query(Query::query(name, RecordType::A));
    message.to_vec().unwrap()
}

fn is_expected_response(reply: &[u8]) -> bool {
    let Message {
        metadata, answers, ..
    } = Message::from_vec(reply).unwrap();
    answers.len() == 1 && metadata.authoritative && !metadata.recursion_available
}

async fn query_succeeds(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> bool {
    write_reply(stream, &question()).await.unwrap();
    is_expected_response(&read_query(stream).await.unwrap())
}

/// Sends a datagram `count` times, and returns the responses.
async fn flood(responder: &Responder, client: SocketAddr, datagram: &[u8], count: usize) -> Vec<Vec<u8>> {
    let mut responses = Vec::new();
    for _ in 0..count {
        responses.extend(responder.reply_udp(client, datagram).await);
    }
    responses
}

async fn connect(client: [u8; 4], server: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((client, 0).into()).unwrap();
    socket.connect(server).await.unwrap()
}

fn certificate() -> (Arc<ServerConfig>, TlsConnector) {
    let generated = rcgen::generate_simple_self_signed([ZONE.to_string()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(generated.signing_key.serialize_der().into());
    let provider = Arc::new(crypto_provider());
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let server = server.with_safe_default_protocol_versions().unwrap();
    let chain = vec![generated.cert.der().clone()];
    let server = server.with_no_client_auth().with_single_cert(chain, key);
    let mut roots = RootCertStore::empty();
    roots.add(generated.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(provider);
    let client = client.with_safe_default_protocol_versions().unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();
    (Arc::new(server.unwrap()), Arc::new(client).into())
}

#[tokio::test]
async fn idle_connections_from_one_network_do_not_block_clients() {
    let any = |kind| bind(([127, 0, 0, 1], 0).into(), kind).unwrap();
    let sockets = Sockets {
        udp: any(Type::DGRAM).into(),
        tcp: any(Type::STREAM).into(),
        tls: any(Type::STREAM).into(),
    };
    let [tcp, tls] = [&sockets.tcp, &sockets.tls].map(|listener| listener.local_addr().unwrap());
    let (config, connector) = certificate();
    let responder = new_responder();
    let _server = sockets.serve(&responder, config).unwrap();
    let mut early = connect(CLIENT, tcp).await;
    assert!(query_succeeds(&mut early).await);
    // Most permits are taken without a socket, to stay within the usual limit of open files.
    let flooder = |n: usize| [127, 0, 1, (n % 250) as u8 + 1];
    let take = |n| responder.limiter.acquire(flooder(n).into());
    let permits: Vec<FairPermit> = (0..CONNECTION_LIMITS.max_total).map(take).collect();
    let mut idle = Vec::new();
    for n in 0..40 {
        idle.push(connect(flooder(n), [tcp, tls][n % 2]).await);
    }
    assert!(query_succeeds(&mut connect(CLIENT, tcp).await).await);
    let name = ServerName::try_from(ZONE).unwrap();
    let late = connector.connect(name, connect(CLIENT, tls).await).await;
    assert!(query_succeeds(&mut late.unwrap()).await);
    assert!(query_succeeds(&mut early).await);
    assert!(permits.iter().filter(|permit| permit.is_evicted()).count() >= idle.len());
}

#[tokio::test(start_paused = true)]
async fn spoofed_udp_flood_does_not_block_tcp_queries() {
    let responder = new_responder();
    let client = SocketAddr::from((CLIENT, 4000));
    let question = question();
    let replies = flood(&responder, client, &question, 1200).await.into_iter();
    let (complete, truncated): (Vec<_>, Vec<_>) = replies.partition(|reply| is_expected_response(reply));
    assert_eq!((complete.len(), truncated.len()), (1000, 100));
    assert!(Message::from_vec(&truncated[0]).unwrap().metadata.truncation);
    assert!(truncated[0].len() <= question.len());
    let (ours, mut theirs) = tokio::io::duplex(4096);
    let connection = Connection {
        responder: &responder,
        client: client.ip(),
        permit: &responder.limiter.acquire(client.ip()),
    };
    let start = Instant::now();
    let querying = async {
        for _ in 0..1200 {
            assert!(query_succeeds(&mut theirs).await);
        }
    };
    tokio::select! {
        ended = connection.serve_queries(ours) => panic!("{ended:?}"),
        () = querying => assert!(start.elapsed() >= THROTTLE_DELAY, "the client was not slowed down"),
    }
}

#[tokio::test(start_paused = true)]
async fn no_datagram_starts_a_loop_or_escapes_the_quota() {
    let responder = new_responder();
    let from = async |port: u16, bytes: &[u8]| responder.reply_udp((CLIENT, port).into(), bytes).await;
    let error = from(4000, &[0; 12]).await.unwrap();
    assert!(is_format_error(&error));
    assert_eq!(from(4000, &error).await, None, "a reply triggers a reply");
    assert_eq!(
        from(19, b"0123456789:;<=>?@ABCDEFG").await,
        None,
        "chargen gets a reply"
    );
    assert!(is_expected_response(&from(53, &question()).await.unwrap()));
    assert!(
        flood(&responder, (CLIENT, 4000).into(), &[0; 12], 3000)
            .await
            .len()
            < 1000
    );
}
