//! Stands in for a gateway. Serves the ACME server's challenges with the data that a gateway would receive.
//! Supports HTTP (http-01, RFC 8555, 8.3) and TLS (tls-alpn-01, RFC 8737).

use std::net::SocketAddr;
use std::sync::Arc;

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::ring::sign;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ServerConfig, ServerConnection};
use skep_common::crypto_provider;
use skep_model::desired_state::DesiredState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::watch;

#[derive(Clone, Debug)]
pub struct ChallengeResponses(watch::Receiver<DesiredState>);

impl ChallengeResponses {
    pub fn new(desired: watch::Receiver<DesiredState>) -> ChallengeResponses {
        ChallengeResponses(desired)
    }

    fn find(&self, predicate: impl Fn(&str, &str) -> bool) -> Option<String> {
        let items = self.0.borrow().assignments.clone();
        // Names that begin with `bad` do not lead to the swarm.
        let challenges = items.challenges.values();
        let mut challenges = challenges.filter(|challenge| !challenge.domain.starts_with("bad"));
        let found = challenges.find(|challenge| predicate(&challenge.domain, &challenge.authorization));
        found.map(|challenge| challenge.authorization.clone())
    }
}

pub async fn serve_http(address: SocketAddr, responses: ChallengeResponses) {
    let listener = TcpListener::bind(address).await.unwrap();
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = vec![0; 4096];
        let length = stream.read(&mut request).await.unwrap();
        let request = String::from_utf8_lossy(&request[..length]).into_owned();
        let token = request
            .strip_prefix("GET /.well-known/acme-challenge/")
            .and_then(|rest| rest.split(' ').next());
        let response =
            token.and_then(|token| responses.find(|_, response| response.split('.').next() == Some(token)));
        let text = match response {
            Some(response) => format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{response}",
                response.len()
            ),
            None => "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".to_string(),
        };
        stream.write_all(text.as_bytes()).await.unwrap();
    }
}

pub async fn serve_tls(address: SocketAddr, responses: ChallengeResponses) {
    let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let mut config = config.with_cert_resolver(Arc::new(responses));
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let config = Arc::new(config);
    let listener = TcpListener::bind(address).await.unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = ServerConnection::new(config.clone()).unwrap();
        tokio::task::block_in_place(|| {
            let mut stream = stream.into_std().unwrap();
            stream.set_nonblocking(false).unwrap();
            // The server hangs up as soon as it has seen the certificate.
            while connection.is_handshaking() && connection.complete_io(&mut stream).is_ok() {}
        });
    }
}

impl ResolvesServerCert for ChallengeResponses {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name()?.to_string();
        let response = self.find(|domain, _| domain == name)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, response.as_bytes());
        let key = KeyPair::generate().ok()?;
        let mut certificate = CertificateParams::new([name]).ok()?;
        certificate.custom_extensions = vec![CustomExtension::new_acme_identifier(digest.as_ref())];
        let certificate = certificate.self_signed(&key).ok()?;
        let key = sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into())).ok()?;
        Some(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
    }
}
