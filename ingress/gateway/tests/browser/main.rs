//! Tests the gateway between Chromium and real applications (PHP, Django under gunicorn, and a WebSocket
//! server). This file starts the gateway, and `run.mjs` starts the other programs. The test cases are in
//! `cases.mjs`.
#![expect(clippy::unwrap_used, reason = "a test stops at the first surprise")]

#[path = "../gateway/fixture.rs"]
#[expect(dead_code, reason = "the other tests of the gateway use the rest")]
mod fixture;

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use fixture::Fixture;
use skep_routing::feed::{Backend, ExposedService, Feed};
use skep_tests::{command, tools};

const TIMEOUT: Duration = Duration::from_secs(300);
/// The ports that `run.mjs` gives the applications.
const PHP: u16 = 8001;
const DJANGO: u16 = 8002;
const WEBSOCKET: u16 = 8003;

/// A service at `NAME.test` over HTTP and HTTPS, with compression, and with a gateway cookie in addition to
/// the application's own.
fn service(name: &str, address: Ipv4Addr, port: u16, middleware: Option<(&str, &str)>) -> ExposedService {
    let mut labels = vec![
        (
            format!("services.{name}.loadbalancer.server.port"),
            port.to_string(),
        ),
        (
            format!("services.{name}.loadbalancer.sticky.cookie.name"),
            "task".to_owned(),
        ),
        (format!("routers.{name}-tls.tls"), "true".to_owned()),
        (format!("middlewares.{name}-small.compress"), "true".to_owned()),
    ];
    let mut middlewares = format!("{name}-small");
    if let Some((option, value)) = middleware {
        labels.push((format!("middlewares.{name}.{option}"), value.to_owned()));
        middlewares.push_str(&format!(",{name}"));
    }
    for router in [name.to_owned(), format!("{name}-tls")] {
        labels.push((format!("routers.{router}.rule"), format!("Host(`{name}.test`)")));
        labels.push((format!("routers.{router}.middlewares"), middlewares.clone()));
    }
    let labels = labels
        .into_iter()
        .map(|(name, value)| (format!("traefik.http.{name}"), value));
    ExposedService {
        id: name.to_owned(),
        name: name.to_owned(),
        labels: labels
            .chain([("traefik.enable".to_owned(), "true".to_owned())])
            .collect(),
        tasks: vec![Backend {
            task_id: name.to_owned(),
            address: address.into(),
        }],
        ..ExposedService::default()
    }
}

#[tokio::test]
async fn applications_work_in_a_browser() {
    tools::require().unwrap();
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let address = Ipv4Addr::new(127, 63, high, low);
    let verify = format!("http://{address}:{PHP}/verify");
    let users = format!("user:{}", bcrypt::hash("secret", 4).unwrap());
    let services = vec![
        service("php", address, PHP, None),
        service("django", address, DJANGO, None),
        service("websocket", address, WEBSOCKET, None),
        service("guarded", address, PHP, Some(("forwardauth.address", &verify))),
        service("staff", address, PHP, Some(("basicauth.users", &users))),
    ];
    let fixture = Fixture::new(Feed {
        services,
        ..Feed::default()
    })
    .await;
    let mut node = Command::new("node");
    node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/browser/run.mjs"))
        .args([
            address.to_string(),
            fixture.http().1.to_string(),
            fixture.https().1.to_string(),
        ])
        .arg(fixture.dir.path())
        .env("NODE_PATH", tools::node_modules());
    let ran = tokio::task::spawn_blocking(move || command::run(&mut node, TIMEOUT)?.ok());
    println!("{}", ran.await.unwrap().unwrap());
}
