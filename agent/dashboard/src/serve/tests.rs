//! Tests which certificate a browser gets, and which connections stay open. The tests use real TLS
//! handshakes.

use std::net::Ipv4Addr;

use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use skep_common::crypto_provider;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::*;
use crate::core::token::Grant;

fn self_signed(name: &str) -> String {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec![name.to_string()])
        .unwrap()
        .self_signed(&key)
        .unwrap();
    certificate.pem() + &key.serialize_pem()
}

/// Returns whether the handshake succeeds for a browser that trusts only this certificate.
async fn handshake_succeeds(address: SocketAddr, name: &'static str, known: &str) -> bool {
    connect(address, name, known, b"http/1.1").await.is_ok()
}

async fn connect(
    address: SocketAddr,
    name: &'static str,
    known: &str,
    protocol: &[u8],
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(known.as_bytes()).unwrap())
        .unwrap();
    let mut config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = TcpStream::connect(address).await.unwrap();
    let name = ServerName::try_from(name).unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(name, stream).await
}

#[tokio::test]
async fn sni_selects_certificate_after_renewal() {
    let own = self_signed("localhost");
    let first = self_signed("swarm.example.com");
    let second = self_signed("swarm.example.com");
    let stored = Arc::new(Mutex::new(first.clone()));
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = listener.local_addr().unwrap();
    let now = Arc::clone(&stored);
    let settings = Settings {
        pem: own.clone(),
        lookup_certificate: Arc::new(move |name| (name == "swarm.example.com").then(|| now.lock().clone())),
        allows_changes: false,
        api: PathBuf::new(),
    };
    let server = tokio::spawn(serve(listener, settings));
    assert!(handshake_succeeds(address, "swarm.example.com", &first).await);
    assert!(handshake_succeeds(address, "localhost", &own).await);
    *stored.lock() = second.clone();
    assert!(handshake_succeeds(address, "swarm.example.com", &second).await);
    assert!(!handshake_succeeds(address, "swarm.example.com", &first).await);
    *stored.lock() = "not PEM".to_string();
    assert!(!handshake_succeeds(address, "swarm.example.com", &second).await);
    server.abort();
}

/// Serves until the test ends. Returns the address and the certificate.
fn start() -> (SocketAddr, String) {
    let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = listener.local_addr().unwrap();
    let pem = self_signed("localhost");
    let settings = Settings {
        pem: pem.clone(),
        lookup_certificate: Arc::new(|_| None),
        allows_changes: false,
        api: PathBuf::new(),
    };
    tokio::spawn(serve(listener, settings));
    (address, pem)
}

/// Requests a path that is not allowed, and returns the status: 404 with a valid token, and 401 without.
async fn status(stream: &mut TlsStream<TcpStream>, token: &str) -> String {
    let request = format!("GET /api/swarm HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"}") {
        response.push(stream.read_u8().await.unwrap());
    }
    String::from_utf8_lossy(&response[9..12]).into_owned()
}

#[tokio::test]
async fn idle_connections_do_not_block_or_evict_authenticated_clients() {
    let (address, pem) = start();
    let token = Key::new(&pem).sign(Grant {
        expires_at: i64::MAX,
        can_change: false,
    });
    let mut early = connect(address, "localhost", &pem, b"http/1.1").await.unwrap();
    assert_eq!(status(&mut early, &token).await, "404");
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    let mut late = connect(address, "localhost", &pem, b"http/1.1").await.unwrap();
    assert_eq!(status(&mut late, "wrong").await, "401");
    assert_eq!(status(&mut early, &token).await, "404");
}

#[tokio::test]
async fn a_connection_without_a_token_is_closed_in_every_state() {
    let (address, pem) = start();
    let mut silent = TcpStream::connect(address).await.unwrap();
    let mut refused = connect(address, "localhost", &pem, b"http/1.1").await.unwrap();
    assert_eq!(status(&mut refused, "wrong").await, "401");
    let mut http2 = connect(address, "localhost", &pem, b"h2").await.unwrap();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    http2.write_all(preface).await.unwrap();
    http2.read_u8().await.unwrap();
    // No other timeout of the server has expired by then.
    tokio::time::pause();
    tokio::time::advance(limits::UNAUTHENTICATED_TIMEOUT + LINGER_TIMEOUT).await;
    tokio::time::resume();
    let closed = async {
        // A connection may end with a reset, or without a TLS close_notify.
        drop(silent.read_to_end(&mut Vec::new()).await);
        drop(refused.read_to_end(&mut Vec::new()).await);
        drop(http2.read_to_end(&mut Vec::new()).await);
    };
    tokio::time::timeout(PING_INTERVAL / 2, closed).await.unwrap();
}
