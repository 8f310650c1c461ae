//! Tests that both DNS servers keep answering when queries come from forged local addresses, for which nobody
//! answers ARP. The tests need root, and create temporary network namespaces.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{setsockopt, sockopt};
use rustls::ServerConfig;
use rustls::server::ResolvesServerCertUsingSni;
use skep_common::crypto_provider;
use skep_dns::zones::Zones;
use skep_dns::{ExternalServer, Server};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);
const SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 53);
/// A query for the IPv4 address of `web`. Any response will do, including REFUSED.
const QUERY: &[u8] = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01";

/// Moves this thread to a network 192.0.2.0/24 in which nobody answers ARP.
fn enter_empty_network() {
    unshare(CloneFlags::CLONE_NEWNET).expect("make a network namespace (are you root?)");
    let script = "ip link add eth0 up type veth peer name far; ip link set far up; ip link set lo up; \
                  ip address add 192.0.2.1/24 dev eth0";
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.expect("run ip").success());
}

fn spoofing_socket(last: u8) -> Socket {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).expect("a socket");
    setsockopt(&socket, sockopt::IpTransparent, &true).expect("allow any sender");
    let absent = SocketAddr::from(([192, 0, 2, last], 0));
    socket.bind(&absent.into()).expect("bind");
    socket
}

async fn assert_responds_during_spoofed_flood() {
    let forgers: Vec<Socket> = (100..150).map(spoofing_socket).collect();
    let honest = UdpSocket::bind((SERVER.ip(), 0)).await.expect("bind");
    for round in 0..40 {
        for forger in &forgers {
            forger.send_to(QUERY, &SERVER.into()).expect("send");
        }
        honest.send_to(QUERY, SERVER).await.expect("send");
        let response = timeout(TIMEOUT, honest.recv(&mut [0; 512])).await;
        assert!(matches!(response, Ok(Ok(_))), "round {round}: {response:?}");
    }
}

#[tokio::test]
async fn external_server_survives_spoofed_neighbours() {
    enter_empty_network();
    let tls = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let tls = tls.with_safe_default_protocol_versions().unwrap();
    let no_certificate = Arc::new(ResolvesServerCertUsingSni::new());
    let tls = tls.with_no_client_auth().with_cert_resolver(no_certificate);
    let server = ExternalServer::start(Arc::new(tls)).unwrap();
    server.update([SERVER.ip()].into(), Zones::default());
    let mut status = server.status();
    status.wait_for(|now| !now.addresses.is_empty()).await.unwrap();
    assert_responds_during_spoofed_flood().await;
}

#[tokio::test]
async fn container_server_survives_spoofed_neighbours() {
    enter_empty_network();
    let table = watch::Sender::default();
    let upstreams = watch::Sender::default();
    let _server = Server::start(SERVER, table.subscribe(), upstreams.subscribe(), None).unwrap();
    assert_responds_during_spoofed_flood().await;
}
