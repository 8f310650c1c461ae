//! Tests renewal times (ARI, RFC 9773). Debian's `pebble` does not support ARI yet, so the test uses the
//! response from the RFC.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use skep_acme::core::settings::Server;
use skep_acme::io::acme::Acme;
use skep_common::crypto_provider;
use skep_manager::Clock;

const RESPONSE: &str = r#"{
  "suggestedWindow": {"start": "2025-01-02T04:00:00Z", "end": "2025-01-03T04:00:00Z"},
  "explanationURL": "https://acme.example.com/docs/ari"
}"#;
const CERTIFICATE: &str = "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE";

#[tokio::test]
async fn renewal_follows_the_server_window() {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new(["127.0.0.1".to_string()])
        .unwrap()
        .self_signed(&key)
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = format!("https://{}", listener.local_addr().unwrap());
    let server = Server {
        url: format!("{at}/directory"),
        email: String::new(),
        roots: Some(certificate.pem().into()),
    };
    let directory =
        json!({"newNonce": at, "newAccount": at, "newOrder": at, "renewalInfo": format!("{at}/renewal")});
    let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let secret = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = config
        .with_single_cert(vec![certificate.der().clone()], secret)
        .unwrap();
    let pages = [
        ("/directory".to_string(), directory.to_string()),
        (format!("/renewal/{CERTIFICATE}"), RESPONSE.to_string()),
    ];
    std::thread::spawn(move || serve(&listener, &Arc::new(config), &pages));

    let account = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .serialize_der();
    let account = json!({"id": at, "key_pkcs8": URL_SAFE_NO_PAD.encode(account), "directory": server.url});
    let acme = Acme::open(&server, account.to_string().as_bytes(), Clock::default())
        .await
        .unwrap();
    let (window, pause) = acme.renewal_info(CERTIFICATE).await.unwrap().unwrap();
    assert_eq!(window, (1_735_790_400, 1_735_876_800));
    assert!((21_500..=21_600).contains(&pause), "{pause}");
    let error = acme.renewal_info("x.y").await.unwrap_err();
    assert!(error.to_string().contains("when to renew"), "{error}");
}

/// One request for each connection.
fn serve(listener: &TcpListener, config: &Arc<ServerConfig>, pages: &[(String, String)]) {
    for stream in listener.incoming() {
        let connection = ServerConnection::new(config.clone()).unwrap();
        let mut stream = BufReader::new(StreamOwned::new(connection, stream.unwrap()));
        let mut lines = Vec::new();
        while lines.last().is_none_or(|line: &String| line != "\r\n") {
            let mut line = String::new();
            stream.read_line(&mut line).unwrap();
            lines.push(line);
        }
        let path = lines[0].split(' ').nth(1).unwrap();
        let page = pages.iter().find(|(known, _)| known == path);
        let (status, body) = page.map_or(("404 Not Found", ""), |(_, body)| ("200 OK", body));
        let length = body.len();
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nRetry-After: 21600\r\nConnection: close\r\n\r\n"
        );
        stream.get_mut().write_all((head + body).as_bytes()).unwrap();
        stream.get_mut().conn.send_close_notify();
        stream.get_mut().flush().unwrap();
    }
}
