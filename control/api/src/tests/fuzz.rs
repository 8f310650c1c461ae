//! Fuzzes the API. Each line of an input is a request: `METHOD TARGET`, and optionally a body. The requests
//! pass the real server, and their changes go to the swarm of `tests/fake-swarm/src/lib.rs`. `version=NOW`
//! stands for the current version of the object.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST};
use hyper::{Request, StatusCode};
use serde_json::Value;
use skep_fake_swarm::World;
use skep_fuzz::{Format, Run, Target, reach};
use skep_orchestrator::state::{ClusterState, node_name};

use super::{TestServer, manager};
use crate::is_swarm_path;
use crate::response::full_body;

/// Later requests of an input are ignored, because each input must be quick.
const MAX_REQUESTS: usize = 8;

/// These endpoints must work for any state.
const LISTS: [&str; 5] = ["/services?status=1", "/tasks", "/nodes", "/swarm", "/skep/cron"];

#[rustfmt::skip]
const DICTIONARY: &[&str] = &[
    "skep.drain=1m30s", "skep.update.deadline=10s", "skep.rebalance=true", "skep.placement.strategy=pack", "skep.volume.affinity=true",
    "skep.cron.schedule=*/5 * * * *", "skep.cron.schedule=@every 1h30m", "skep.cron.schedule=TZ=Asia/Tehran 0 0 3 L * 5#2",
    "skep.cron.timezone=Europe/Berlin", "skep.cron.concurrency=replace", "skep.cron.deadline=1h", "skep.cron.history=2",
    "swarm.cronjob.replicas=2", "skep.ingress.mode=dsr", "skep.ingress.affinity=client", "skep.ingress.allow=10.0.0.0/8, fd00::/8",
    "skep.ingress.floating-ip=192.0.2.100", "skep.dns.address=192.0.2.7", "skep.dns.zones=swarm.lan", "skep.network.encrypt=true",
    "skep.http.port=80", "skep.http.network=app", "traefik.enable=true", "traefik.http.middlewares.a.forwardauth.address=http://web.app:80/",
    "com.docker.network.driver.mtu=1400", "com.docker.network.driver.overlay.vxlanid_list=16,4097", "encrypted=",
    "web", "app", "ingress", "host", "one", "two", "id-key", "10.0.0.0/24", "10.0.0.1", "fd00::/64", "3fff:ffff::/32", "node.labels.a!=b",
    "{{.Task.Slot}}", "{{printf \"%9d\" 1}}", "{{range .Service.Labels}}{{.}}{{end}}", "{{if 1}}", "{{index .Service.Labels \"a\" | len}}",
];

fn target() -> Target {
    Target {
        name: "api",
        format: Format::Text,
        samples: Vec::new(),
        words: DICTIONARY.iter().map(ToString::to_string).collect(),
        inputs_per_seed: 10,
        seeds: 10,
        memory: 64 << 20,
        reaches: &[
            "POST /services",
            "POST /networks",
            "POST /nodes",
            "POST /secrets",
            "POST /swarm",
            "POST /skep",
            "DELETE /services",
            "GET /tasks",
            "refused by a check",
            "refused by apply",
        ],
        start,
    }
}

#[test]
fn search_fuzz_api() {
    target().search();
}

fn start() -> Run {
    let first = World::new();
    Box::new(move |input| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(run(&first, input));
    })
}

async fn run(first: &World, input: &[u8]) {
    let server = manager().await;
    server.swarm.fuzz(first.clone());
    for line in input.split(|byte| *byte == b'\n').take(MAX_REQUESTS) {
        send(&server, line).await;
    }
    let mut world = server.swarm.fuzz(first.clone()).unwrap();
    if world.state.index == first.state.index {
        return;
    }
    world.age();
    server.swarm.fuzz(world);
    server.daemon.become_manager(&server.swarm);
    for list in LISTS {
        let status = send(&server, format!("GET {list}").as_bytes()).await;
        assert_eq!(status, Some(StatusCode::OK), "{list}");
    }
}

/// Returns `None` if the line is not an HTTP request, or if the server has closed the connection early.
async fn send(server: &TestServer, line: &[u8]) -> Option<StatusCode> {
    let before = server.swarm.state();
    let mut parts = line.splitn(3, |byte| *byte == b' ');
    let method = parts.next()?;
    let target = std::str::from_utf8(parts.next()?).ok()?;
    let target = target.replace("NOW", &version(&before, target).to_string());
    let body = Bytes::copy_from_slice(parts.next().unwrap_or_default());
    let request = Request::builder()
        .method(method)
        .uri(&target)
        .header(HOST, "docker");
    let request = request
        .header(CONTENT_TYPE, "application/json")
        .body(full_body(body));
    let (head, body) = server.client.send(request.ok()?).await.ok()?.into_parts();
    // A stream has no length, and may never end.
    let is_json = head
        .headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/json");
    if is_json && head.headers.contains_key(CONTENT_LENGTH) && method != b"HEAD" {
        let body = body.collect().await.ok()?.to_bytes();
        let response: Value = serde_json::from_slice(&body).expect("the response is JSON");
        let has_message = response["message"].as_str().is_some_and(|text| !text.is_empty());
        assert!(
            head.status.as_u16() < 400 || has_message,
            "{target}: an error without a text"
        );
    }
    if head.status.is_success() {
        let kind = target
            .split(['/', '?'])
            .nth(1)
            .filter(|_| is_swarm_path(&target) || target.starts_with("/networks/"));
        reach(&format!(
            "{} /{}",
            String::from_utf8_lossy(method),
            kind.unwrap_or_default()
        ));
    } else if is_swarm_path(&target) {
        let after = ClusterState {
            index: before.index,
            ..ClusterState::clone(&server.swarm.state())
        };
        assert!(
            after == *before,
            "{target} was refused, and has changed the swarm"
        );
    }
    Some(head.status)
}

/// The version of the object that the target names, or else of the swarm.
fn version(state: &ClusterState, target: &str) -> u64 {
    let name = target
        .split("/update")
        .next()
        .and_then(|path| path.rsplit('/').next());
    let name = name.unwrap_or_default();
    let service = state.service_named(name).map(|service| service.meta.version);
    let node = state.nodes.values().find(|node| node_name(node) == name);
    let secret = state.secrets.get(name).map(|secret| secret.meta.version);
    let swarm = state.cluster.as_ref().map(|cluster| cluster.meta.version);
    service
        .or(node.map(|node| node.meta.version))
        .or(secret)
        .or(swarm)
        .unwrap_or(0)
}
