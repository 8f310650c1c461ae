//! Tests when a service counts as unreachable, with real sockets on the loopback interface.

use std::net::{Ipv4Addr, TcpListener};

use arc_swap::ArcSwap;
use http::uri::PathAndQuery;
use http::{HeaderMap, Method};
use skep_routing::feed::{Backend, ExposedService, Feed, Host};
use skep_routing::request::Request;
use skep_routing::table::RouteDecision;
use socket2::{Domain, Socket, Type};

use super::*;
use crate::io::worker_state::State;

/// The service `web`, with a task at each of these addresses in 127.0.0.0/24.
fn state(port: u16, hosts: &[u8]) -> Arc<State> {
    state_of(web(port, hosts))
}

fn web(port: u16, hosts: &[u8]) -> ExposedService {
    let labels = [
        ("skep.http.routers.web.rule", "PathPrefix(`/`)".to_string()),
        ("skep.http.port", port.to_string()),
    ];
    let tasks = hosts.iter().map(|host| Backend {
        task_id: host.to_string(),
        address: [127, 0, 0, *host].into(),
    });
    ExposedService {
        name: "web".to_string(),
        labels: labels.map(|(key, value)| (key.to_string(), value)).into(),
        tasks: tasks.collect(),
        ..ExposedService::default()
    }
}

fn state_of(service: ExposedService) -> Arc<State> {
    let feed = Feed {
        services: vec![service],
        ..Feed::default()
    };
    Arc::new(State::new(&feed, &State::default()).0)
}

fn router(state: &State) -> Arc<Router> {
    let request = Request {
        method: &Method::GET,
        host: "example.com",
        path_and_query: &PathAndQuery::from_static("/"),
        headers: &HeaderMap::new(),
        client: Ipv4Addr::LOCALHOST.into(),
        is_tls: false,
    };
    match state.table.find(&request) {
        RouteDecision::Router(router) => router.clone(),
        _ => panic!("{:?}", state.table.report()),
    }
}

/// A port that refuses connections as long as the socket exists.
fn closed_port() -> (Socket, u16) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket
        .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    let port = socket.local_addr().unwrap().as_socket().unwrap().port();
    (socket, port)
}

#[tokio::test(start_paused = true)]
async fn a_report_lasts_without_requests_until_the_route_changes() {
    let (_socket, port) = closed_port();
    let current = ArcSwap::new(state(port, &[1]));
    let reachability = Reachability::default();
    let reported_after = async |intervals: u32| {
        let running = reachability.run(|| current.load_full());
        assert!(
            timeout(PROBE_INTERVAL * intervals + CONNECT_TIMEOUT, running)
                .await
                .is_err()
        );
        Vec::from_iter(reachability.unreachable())
    };
    let web = [("web".to_string(), port)];
    assert_eq!(reported_after(20).await, []);
    for _ in 0..100 {
        reachability.suspect(&router(&current.load()));
    }
    assert_eq!(reported_after(1).await, []);
    assert_eq!(reported_after(20).await, web);

    current.store(state(port, &[]));
    assert_eq!(reported_after(1).await, []);
    current.store(state(port, &[1]));
    assert_eq!(reported_after(20).await, web);
    current.store(state(port ^ 1, &[1]));
    assert_eq!(reported_after(1).await, []);
    assert!(reachability.suspects.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_authentication_service_is_reported_until_its_address_changes() {
    let guarded = |port: u16| {
        let mut service = web(80, &[]);
        let address = format!("http://auth:{port}/");
        for (key, value) in [
            ("routers.web.middlewares", "auth"),
            ("middlewares.auth.forwardauth.address", &address),
        ] {
            service
                .labels
                .insert(format!("skep.http.{key}"), value.to_string());
        }
        let host = Host {
            display_names: "shop_auth".to_string(),
            addresses: vec![Ipv4Addr::LOCALHOST.into()],
            error: String::new(),
        };
        service.hosts.insert("auth".to_string(), host);
        state_of(service)
    };
    let (_socket, port) = closed_port();
    let reachability = Reachability::default();
    reachability.suspect(&router(&guarded(port)));
    for (port, expected) in [(port, vec![("shop_auth".to_string(), port)]), (port ^ 1, vec![])] {
        let state = guarded(port);
        let running = reachability.run(|| state.clone());
        assert!(timeout(PROBE_INTERVAL * 20, running).await.is_err());
        assert_eq!(Vec::from_iter(reachability.unreachable()), expected);
    }
}

#[tokio::test]
async fn one_task_that_accepts_is_enough() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let hosts = Vec::from_iter((1..=20).rev());
    assert!(accepts_requests(&router(&state(port, &hosts)).target).await);
    let (_socket, port) = closed_port();
    assert!(!accepts_requests(&router(&state(port, &[1])).target).await);
}

/// Probes a server that sends `response` to its first client, and then closes the connection.
async fn passes(scheme: Scheme, response: &'static [u8]) -> bool {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_all(response).await.unwrap();
        socket.shutdown().await.unwrap();
        socket
    };
    tokio::join!(probe(address, scheme), serve).0
}

#[tokio::test]
async fn only_a_response_in_another_protocol_fails_a_probe() {
    const HTTP1: &[u8] = b"HTTP/1.1 500 Internal Server Error\r\n\r\n";
    const HTTP2: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    const TLS_ALERT: &[u8] = b"\x15\x03\x03\0\x02\x02\x32";
    for (scheme, response, expected) in [
        (Scheme::Http, HTTP1, true),
        (Scheme::Http, b"", true),
        (Scheme::Http, HTTP2, false),
        (Scheme::Http, TLS_ALERT, false),
        (Scheme::Http, b"-ERR unknown command\r\n", false),
        (Scheme::H2c, HTTP2, true),
        (Scheme::H2c, HTTP1, false),
        (Scheme::Https, HTTP1, false),
    ] {
        assert_eq!(
            passes(scheme, response).await,
            expected,
            "{scheme:?} {response:?}"
        );
    }
}

#[tokio::test]
async fn a_task_with_a_self_signed_certificate_passes() {
    let key = rcgen::generate_simple_self_signed(["task".to_string()]).unwrap();
    let private = rustls::pki_types::PrivateKeyDer::Pkcs8(key.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(skep_common::crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![key.cert.der().clone()], private);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let serve = async { acceptor.accept(listener.accept().await.unwrap().0).await };
    assert!(tokio::join!(probe(listener.local_addr().unwrap(), Scheme::Https), serve).0);
}
