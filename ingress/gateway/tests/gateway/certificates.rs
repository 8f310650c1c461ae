//! Tests which certificate the gateway presents for a host name, and how the gateway answers ACME challenges.

use std::sync::Arc;

use http::StatusCode;
use http_body_util::BodyExt;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SignatureAlgorithm};
use ring::digest::{SHA256, digest};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use skep_routing::feed::{Certificate, Challenge, Feed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::backend::{Task, feed};
use crate::client::{fetch, request, tls};
use crate::fixture::Fixture;

fn make(name: &str, domains: &[&str], algorithm: &'static SignatureAlgorithm) -> Certificate {
    let key = KeyPair::generate_for(algorithm).unwrap();
    let domains: Vec<String> = domains.iter().map(ToString::to_string).collect();
    let certificate = CertificateParams::new(domains)
        .unwrap()
        .self_signed(&key)
        .unwrap();
    Certificate {
        name: name.to_owned(),
        pem: key.serialize_pem() + &certificate.pem(),
    }
}

/// For tasks that speak HTTPS.
pub fn acceptor() -> TlsAcceptor {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(vec!["task".to_owned()])
        .unwrap()
        .self_signed(&key)
        .unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(skep_common::crypto_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let mut config = config
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}

/// The first name in the certificate that a client gets for `name`.
async fn presented_name(fixture: &Fixture, name: &str) -> String {
    let stream = tls(fixture.https(), name, &["http/1.1"]).await.unwrap();
    let certificate = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
    let (_, certificate) = X509Certificate::from_der(&certificate).unwrap();
    let names = certificate.subject_alternative_name().unwrap().unwrap();
    names.value.general_names[0].to_string()
}

#[tokio::test]
async fn new_certificates_are_served_immediately() {
    let exact = make(
        "exact",
        &["shop.example.com", "www.example.com"],
        &PKCS_ECDSA_P256_SHA256,
    );
    let wildcard = make("wildcard", &["*.example.com"], &PKCS_ECDSA_P256_SHA256);
    let mut fixture = Fixture::new(Feed::default()).await;
    let before = presented_name(&fixture, "shop.example.com").await;
    assert!(before.contains("no-certificate-yet"), "{before}");

    let broken = Certificate {
        name: "broken".to_owned(),
        pem: "not at all".to_owned(),
    };
    let certificates = vec![exact, wildcard, broken];
    let response = fixture
        .send_feed(Feed {
            certificates,
            ..Feed::default()
        })
        .await;
    assert_eq!(response["problems"].as_array().unwrap().len(), 1);
    assert!(
        response["problems"][0].as_str().unwrap().contains("broken"),
        "{response}"
    );
    for (name, expected) in [
        ("shop.example.com", "shop.example.com"),
        ("WWW.example.com", "shop.example.com"),
        ("other.example.com", "*.example.com"),
        ("a.b.example.com", "no-certificate-yet"),
        ("example.com", "no-certificate-yet"),
    ] {
        let shown = presented_name(&fixture, name).await;
        assert!(shown.contains(expected), "{name}: {shown}");
    }
}

/// RFC 8555, 8.3.
#[tokio::test]
async fn serves_http_01_challenge() {
    let task = Task::new("a").await;
    let mut feed = feed(&[&task]);
    feed.challenges = vec![challenge()];
    let fixture = Fixture::new(feed).await;
    let response = fetch(
        fixture.http(),
        request("GET", "/.well-known/acme-challenge/token"),
    )
    .await;
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        "token.thumbprint"
    );
    let mut stream = tls(fixture.https(), "web.test", &[]).await.unwrap();
    let head = "GET /.well-known/acme-challenge/token HTTP/1.1\r\nhost: web.test\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"token.thumbprint") && !response.ends_with(b"}") {
        response.push(stream.read_u8().await.unwrap());
    }
    assert!(response.ends_with(b"\r\n\r\ntoken.thumbprint"), "{response:?}");
    // Another token may belong to the task itself.
    let response = fetch(
        fixture.http(),
        request("GET", "/.well-known/acme-challenge/other"),
    )
    .await;
    assert_eq!(crate::client::json_body(response).await["task"], "a");
}

/// RFC 8737, 3.
#[tokio::test]
async fn serves_tls_alpn_01_challenge() {
    let fixture = Fixture::new(Feed {
        challenges: vec![challenge()],
        ..Feed::default()
    })
    .await;
    let stream = tls(fixture.https(), "shop.example.com", &["acme-tls/1"])
        .await
        .unwrap();
    let session = stream.get_ref().1;
    assert_eq!(session.alpn_protocol(), Some(&b"acme-tls/1"[..]));
    let certificate = session.peer_certificates().unwrap()[0].clone();
    let (_, certificate) = X509Certificate::from_der(&certificate).unwrap();
    let proof = certificate
        .extensions()
        .iter()
        .find(|extension| extension.oid.to_id_string() == "1.3.6.1.5.5.7.1.31");
    let proof = proof.unwrap();
    assert!(proof.critical);
    // An OCTET STRING of 32 bytes.
    let expected = [&[4, 32], digest(&SHA256, b"token.thumbprint").as_ref()].concat();
    assert_eq!(proof.value, expected);
    // A name without a challenge must fail, and must not get another certificate.
    assert!(
        tls(fixture.https(), "other.example.com", &["acme-tls/1"])
            .await
            .is_err()
    );
}

fn challenge() -> Challenge {
    Challenge {
        domain: "shop.example.com".to_owned(),
        token: "token".to_owned(),
        authorization: "token.thumbprint".to_owned(),
    }
}

#[tokio::test]
async fn sessions_are_resumed() {
    use rustls::{ClientConfig, HandshakeKind, RootCertStore};
    let certificate = make("own", &["web.test"], &PKCS_ECDSA_P256_SHA256);
    let mut roots = RootCertStore::empty();
    let der = rustls::pki_types::pem::PemObject::from_pem_slice(certificate.pem.as_bytes()).unwrap();
    roots.add(der).unwrap();
    let task = Task::new("a").await;
    let mut feed = feed(&[&task]);
    feed.certificates = vec![certificate];
    let fixture = Fixture::new(feed).await;
    let config = ClientConfig::builder_with_provider(Arc::new(skep_common::crypto_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(
        config.with_root_certificates(roots).with_no_client_auth(),
    ));
    let mut kinds = Vec::new();
    for _ in 0..2 {
        let stream = tokio::net::TcpStream::connect(fixture.https()).await.unwrap();
        let mut stream = connector
            .connect("web.test".try_into().unwrap(), stream)
            .await
            .unwrap();
        // Session tickets arrive with the first response.
        let request = b"GET / HTTP/1.1\r\nHost: web.test\r\nConnection: close\r\n\r\n";
        tokio::io::AsyncWriteExt::write_all(&mut stream, request)
            .await
            .unwrap();
        tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut Vec::new())
            .await
            .unwrap();
        kinds.push(stream.get_ref().1.handshake_kind().unwrap());
    }
    assert_eq!(kinds, [HandshakeKind::Full, HandshakeKind::Resumed]);
}
