//! Tests the dashboard (`skep ui`) by sending the requests that a browser would send. A link from one manager
//! must work on another manager. The event stream must show when a service is scaled. No secret may be
//! readable, and `skep ui off` must end all access.

use std::fs::{self, File};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::suite::{Test, gate};
use skep_tests::{Node, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[gate(
    "the_dashboard_follows_the_swarm",
    the_dashboard_follows_the_swarm,
)];

const PAGE: &str = "https://localhost:2378";

fn the_dashboard_follows_the_swarm(fixture: &Fixture) -> Result<()> {
    let refused = fixture.node(1).skep_output(&["ui", "link"])?.refused()?;
    ensure!(refused.contains("skep ui on"), "{refused}");
    fixture.node(1).skep(&["ui", "on", "--allow-changes"])?;
    fixture.create(
        "seen",
        1,
        &[],
        &[
            "--env=PASSWORD=hunter2",
            "--label=dsn=db://me:hunter2@db",
            "--update-delay=1s",
        ],
    )?;

    let reader = Browser::open(fixture.node(3), &fixture.node(1).skep(&["ui", "link"])?)?;
    let anonymous = Browser {
        node: fixture.node(3),
        session: "Authorization: Bearer none".to_string(),
    };
    ensure!(anonymous.get("/api/services")?.0 == 401, "anybody can read");
    for path in [
        "/api/swarm",
        "/api/swarm/unlockkey",
        "/api/secrets",
        "/api/skep/config",
    ] {
        let (status, text) = reader.get(path)?;
        ensure!(status == 404 && !text.contains("SWMTKN"), "{path}: {text}");
    }
    let (status, text) = reader.get("/api/skep/volumes")?;
    ensure!(status == 200 && text.contains(r#""unreachable":"#), "{text}");
    let (status, text) = reader.get("/api/services/seen")?;
    ensure!(status == 200 && !text.contains("hunter2"), "{text}");
    let service: Value = serde_json::from_str(&text)?;
    let (status, text) = reader.change(&service, &json!({"scale": 2}))?;
    ensure!(
        status == 403,
        "a link for reading changes services: {status} {text}"
    );

    let dir = tempfile::tempdir()?;
    let seen = dir.path().join("events");
    let mut stream = reader.follow(File::create(&seen)?)?;
    let result = scaled(fixture, &service, &seen);
    fixture.node(2).skep(&["ui", "off"])?;
    until("the stream ends with the page", DEFAULT_TIMEOUT, || {
        Ok(stream.try_wait()?)
    })?;
    result?;
    until("the end of the page", DEFAULT_TIMEOUT, || {
        Ok(reader.get("/").err())
    })?;
    fixture.remove(&["seen"])
}

fn scaled(fixture: &Fixture, service: &Value, seen: &std::path::Path) -> Result<()> {
    let has =
        |text: &str| -> Result<Option<()>> { Ok(fs::read_to_string(seen)?.contains(text).then_some(())) };
    until("the entire swarm", DEFAULT_TIMEOUT, || has("event: snapshot"))?;
    let link = fixture
        .node(2)
        .skep(&["ui", "link", "--allow-changes", "--for", "5m"])?;
    let writer = Browser::open(fixture.node(2), &link)?;
    let (status, text) = writer.change(service, &json!({"scale": 2}))?;
    ensure!(status == 200, "{status} {text}");
    until("two tasks on the page", DEFAULT_TIMEOUT, || has(r#""running":2"#))?;
    until("a heartbeat", DEFAULT_TIMEOUT, || has("event: heartbeat"))?;
    let (status, text) = writer.change(service, &json!({"scale": 3}))?;
    ensure!(status == 409, "an old version is changed: {status} {text}");
    until("the load of nodes", DEFAULT_TIMEOUT, || has(r#""cpus":"#))?;
    let environment = fixture.docker(&[
        "service",
        "inspect",
        "seen",
        "--format",
        "{{.Spec.TaskTemplate.ContainerSpec.Env}}",
    ])?;
    ensure!(environment.contains("hunter2"), "{environment}");
    changes_have_limits(fixture, &writer)
}

fn changes_have_limits(fixture: &Fixture, writer: &Browser<'_>) -> Result<()> {
    let change = |change: Value| {
        let service = serde_json::from_str(&writer.get("/api/services/seen")?.1)?;
        writer.change(&service, &change)
    };
    let (status, text) = change(json!({"image": "busybox"}))?;
    ensure!(status == 403, "another image is taken: {status} {text}");
    let (status, text) = change(json!("rollback"))?;
    ensure!(
        status == 200,
        "the page cannot undo its own change: {status} {text}"
    );
    fixture.docker(&["service", "update", "--detach", "--label-rm", "dsn", "seen"])?;
    until("the refusal of a rollback", DEFAULT_TIMEOUT, || {
        let (status, text) = change(json!("rollback"))?;
        ensure!(status == 403, "more is rolled back: {status} {text}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// A client that has opened a dashboard link.
struct Browser<'a> {
    node: &'a Node,
    session: String,
}

impl Browser<'_> {
    fn open<'a>(node: &'a Node, link: &str) -> Result<Browser<'a>> {
        let (_, rest) = link.trim().split_once("/#").context("no link")?;
        let token = rest.split_whitespace().next().unwrap_or_default();
        Ok(Browser {
            node,
            session: format!("Authorization: Bearer {token}"),
        })
    }

    /// Status and body.
    fn curl(&self, path: &str, options: &[&str]) -> Result<(u16, String)> {
        let url = format!("{PAGE}{path}");
        let common = ["curl", "-sSk", "-w", "\n%{http_code}", "-H", &self.session, &url];
        let response = self.node.exec(&[&common[..], options].concat())?.ok()?;
        let (text, status) = response.trim_end().rsplit_once('\n').context("no status")?;
        Ok((status.parse()?, text.to_string()))
    }

    fn get(&self, path: &str) -> Result<(u16, String)> {
        self.curl(path, &[])
    }

    /// Changes the version of the service that the client was shown.
    fn change(&self, service: &Value, change: &Value) -> Result<(u16, String)> {
        let request = json!({"version": service["Version"]["Index"], "change": change});
        // Over HTTP/2, a refusal that overtakes the body resets the stream (RFC 9113, 8.1), and curl 7.88
        // reports that as an error.
        self.curl(
            "/api/services/seen/change",
            &["--http1.1", "--data", &request.to_string()],
        )
    }

    fn follow(&self, events: File) -> Result<std::process::Child> {
        let mut curl = self.node.space()?.command("curl");
        curl.args(["-sSkN", "-H", &self.session, &format!("{PAGE}/api/skep/watch")]);
        Ok(curl.stdout(events).spawn()?)
    }
}
