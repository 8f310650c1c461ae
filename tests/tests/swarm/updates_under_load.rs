//! Updates a service while requests go to its published port and its VIP. No request may fail. Also tests
//! that a task stops only when its connections have ended (`skep.drain`). See `updates.rs` for other updates.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::client::Background;
use skep_tests::session::SessionKind;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Reply, swarm, until};

use super::fixture::Fixture;
use super::updates::{create, wait_for_status};
use super::{DEFAULT_TIMEOUT, secrets};

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "an_update_with_a_health_check_fails_no_request",
        an_update_with_a_health_check_fails_no_request,
    ),
    slow(
        "new_task_gets_traffic_once_it_listens",
        new_task_gets_traffic_once_it_listens,
    ),
    slow(
        "a_secret_is_rotated_and_no_request_fails",
        a_secret_is_rotated_and_no_request_fails,
    ),
    slow("a_drain_fails_no_request", a_drain_fails_no_request),
    slow(
        "a_stop_waits_for_the_connections",
        a_stop_waits_for_the_connections,
    ),
    slow(
        "only_transfers_prolong_the_drain",
        only_transfers_prolong_the_drain,
    ),
];

const PORT: &str = "8095";
/// The number of requests in one round. One is sent each interval, without waiting for earlier ones.
const REQUESTS: usize = 250;
const INTERVAL: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A server that starts slowly, and a health check that detects when it is ready.
const SLOW_SERVER: &[&str] = &["sh", "-c", "sleep 1; exec skep-testbox serve"];
const CHECK: &[&str] = &[
    "--health-cmd",
    "wget -q -O /dev/null http://127.0.0.1/",
    "--health-interval",
    "1s",
    "--health-retries",
    "10",
];

/// Sends requests in rounds of a few seconds, until a round has begun after `done`.
fn send_requests(done: &AtomicBool, start: impl Fn() -> Result<Background>) -> Result<Vec<Reply>> {
    let mut replies = Vec::new();
    loop {
        let is_last = done.load(Ordering::SeqCst);
        replies.extend(start()?.finish()?);
        if is_last {
            return Ok(replies);
        }
    }
}

/// Sends requests through the published port of one node. A client that dials several nodes may use the same
/// source port for two of them at once, which a task cannot distinguish.
fn request_port(fixture: &Fixture, done: &AtomicBool) -> Result<Vec<Reply>> {
    let url = format!("http://{}:{PORT}/sleep/50", fixture.node(2).address());
    send_requests(done, || {
        let client = &fixture.cluster.client;
        client.start_get(&url, REQUESTS, INTERVAL, REQUEST_TIMEOUT)
    })
}

/// Sends requests through the VIP, from inside the network.
fn request_vip(fixture: &Fixture, done: &AtomicBool) -> Result<Vec<Reply>> {
    let inside = swarm::containers(&fixture.cluster, "asker")?;
    let client = inside.first().context("the client does not run")?;
    let count = REQUESTS.to_string();
    let interval = INTERVAL.as_millis().to_string();
    let timeout = REQUEST_TIMEOUT.as_millis().to_string();
    let rate = [
        "--count",
        &count,
        "--interval-ms",
        &interval,
        "--timeout-ms",
        &timeout,
    ];
    let arguments = [&["get", "http://web/sleep/50"], &rate[..]].concat();
    send_requests(done, || {
        fixture.node(client.node).start_inside(&client.name, &arguments)
    })
}

/// Updates the service `web` with `change` under load. Every request must succeed.
fn update_under_load(fixture: &Fixture, replicas: usize, change: &[&str]) -> Result<()> {
    let old = swarm::containers(&fixture.cluster, "web")?;
    ensure!(old.len() == replicas, "{old:?}");
    let done = AtomicBool::new(false);
    let results = std::thread::scope(|scope| {
        let clients = [
            ("port", scope.spawn(|| request_port(fixture, &done))),
            ("VIP", scope.spawn(|| request_vip(fixture, &done))),
        ];
        let updated = fixture
            .docker(&[&["service", "update", "--env-add", "TASK=new"], change, &["web"]].concat())
            .and_then(|_| wait_for_status(fixture, "web", "completed"));
        done.store(true, Ordering::SeqCst);
        let results = clients.map(|(who, client)| (who, client.join().unwrap_or_else(|_| bail!("panicked"))));
        updated.map(|_| results)
    })?;
    let new = swarm::containers(&fixture.cluster, "web")?;
    ensure!(
        new.len() == replicas && new.iter().all(|task| !old.contains(task)),
        "{old:?} {new:?}"
    );
    for (who, replies) in results {
        let replies = replies.context(who)?;
        let failed: Vec<&Reply> = replies.iter().filter(|reply| !reply.ok).collect();
        println!("    {who}: {} requests, {} failed", replies.len(), failed.len());
        ensure!(failed.is_empty(), "{who}: {} failed: {failed:?}", failed.len());
        let first = replies.first();
        let last = replies.last();
        ensure!(first.context("no reply")?.server_info()?.task.is_empty());
        ensure!(last.context("no reply")?.server_info()?.task == "new");
    }
    Ok(())
}

/// Creates `web` with `options` and a client inside the network, and updates `web` with `change`.
fn with_client(
    fixture: &Fixture,
    network: &str,
    options: &[&str],
    replicas: usize,
    change: &[&str],
) -> Result<()> {
    fixture.docker(&["network", "create", "-d", "overlay", network])?;
    create(fixture, "asker", &["--network", network], &[])?;
    let publish = format!("{PORT}:80");
    let number = replicas.to_string();
    let common = [
        "--network",
        network,
        "--publish",
        &publish,
        "--replicas",
        &number,
        "--update-monitor",
        "1s",
    ];
    create(fixture, "web", &[&common, options].concat(), SLOW_SERVER)?;
    let wanted = format!("{replicas}/{replicas}");
    swarm::wait_for_replicas(fixture.node(1), "asker", "1/1", DEFAULT_TIMEOUT)?;
    swarm::wait_for_replicas(fixture.node(1), "web", &wanted, DEFAULT_TIMEOUT)?;
    update_under_load(fixture, replicas, change)
}

fn remove(fixture: &Fixture, network: &str) -> Result<()> {
    fixture.remove(&["web", "asker"])?;
    fixture.docker(&["network", "rm", network])?;
    Ok(())
}

/// One replica at a time stops before its replacement starts, and the replacement needs time until it
/// responds.
fn an_update_with_a_health_check_fails_no_request(fixture: &Fixture) -> Result<()> {
    with_client(fixture, "checked", CHECK, 3, &[])?;
    remove(fixture, "checked")
}

/// Without a health check. The same holds for a task that replaces a failed one.
fn new_task_gets_traffic_once_it_listens(fixture: &Fixture) -> Result<()> {
    let publish = format!("{PORT}:80");
    create(fixture, "web", &["--publish", &publish], SLOW_SERVER)?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1", DEFAULT_TIMEOUT)?;
    let done = AtomicBool::new(false);
    let replies = std::thread::scope(|scope| {
        let client = scope.spawn(|| request_port(fixture, &done));
        let scaled = fixture
            .docker(&["service", "scale", "--detach", "web=4"])
            .and_then(|_| swarm::wait_for_replicas(fixture.node(1), "web", "4/4", DEFAULT_TIMEOUT));
        done.store(true, Ordering::SeqCst);
        let replies = client.join().unwrap_or_else(|_| bail!("panicked"));
        scaled.and(replies)
    })?;
    let failed: Vec<&Reply> = replies.iter().filter(|reply| !reply.ok).collect();
    ensure!(failed.is_empty(), "of {} requests: {failed:?}", replies.len());
    fixture.remove(&["web"])
}

/// With one replica and no health check, one task always responds. The old task has the old secret.
fn a_secret_is_rotated_and_no_request_fails(fixture: &Fixture) -> Result<()> {
    secrets::create(fixture, "secret", &[], "key.1", "one")?;
    secrets::create(fixture, "secret", &[], "key.2", "two")?;
    let options = [
        "--update-order",
        "start-first",
        "--secret",
        "source=key.1,target=key",
    ];
    let rotation = ["--secret-rm", "key.1", "--secret-add", "source=key.2,target=key"];
    with_client(fixture, "beside", &options, 1, &rotation)?;
    let task = swarm::containers(&fixture.cluster, "web")?.remove(0);
    let seen = secrets::inside(fixture, &task, &["cat", "/run/secrets/key"])?;
    ensure!(seen == "two", "{seen}");
    // The old one is free as soon as the update is over.
    fixture.docker(&["secret", "rm", "key.1"])?;
    remove(fixture, "beside")?;
    fixture.docker(&["secret", "rm", "key.2"])?;
    secrets::wait_until_nothing_is_kept(fixture)
}

/// The service has one replica, and its replacement needs time until it responds.
fn a_drain_fails_no_request(fixture: &Fixture) -> Result<()> {
    let publish = format!("{PORT}:80");
    let options = ["--publish", &publish, "--update-order", "start-first"];
    create(fixture, "web", &[&options, CHECK].concat(), SLOW_SERVER)?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1", DEFAULT_TIMEOUT)?;
    let old = swarm::containers(&fixture.cluster, "web")?.remove(0);
    let node = fixture.node(old.node).name();
    let set = |availability| fixture.docker(&["node", "update", "--availability", availability, node]);
    let done = AtomicBool::new(false);
    let replies = std::thread::scope(|scope| {
        let client = scope.spawn(|| request_port(fixture, &done));
        let moved = set("drain").and_then(|_| {
            until("the task on another node", DEFAULT_TIMEOUT, || {
                let tasks = swarm::containers(&fixture.cluster, "web")?;
                Ok(matches!(&tasks[..], [task] if task.node != old.node).then_some(()))
            })
        });
        done.store(true, Ordering::SeqCst);
        let replies = client.join().unwrap_or_else(|_| bail!("panicked"));
        moved.and(replies)
    });
    set("active")?;
    let replies = replies?;
    let failed: Vec<&Reply> = replies.iter().filter(|reply| !reply.ok).collect();
    println!("    {} requests, {} failed", replies.len(), failed.len());
    ensure!(failed.is_empty(), "{failed:?}");
    fixture.remove(&["web"])
}

fn a_stop_waits_for_the_connections(fixture: &Fixture) -> Result<()> {
    let publish = format!("{PORT}:80");
    let options = [
        "--publish",
        &publish,
        "--label",
        "skep.drain=60s",
        "--update-order",
        "start-first",
        // The new task must start on another node, so that the open connection needs a route.
        "--replicas-max-per-node=1",
    ];
    create(fixture, "web", &options, &[])?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1 (max 1 per node)", DEFAULT_TIMEOUT)?;
    let old = swarm::containers(&fixture.cluster, "web")?;
    // The client connects through a node that does not run the task, and so has no state for the connection.
    let entry = fixture
        .cluster
        .nodes
        .iter()
        .find(|node| node.number() != old[0].node);
    let target = format!("{}:{PORT}", entry.context("one node")?.address());
    let session = fixture.cluster.client.start_sessions(
        &target,
        SessionKind::Echo,
        1,
        DEFAULT_TIMEOUT,
        INTERVAL * 10,
    )?;
    fixture.docker(&["service", "update", "--detach", "--env-add", "TASK=new", "web"])?;
    until("the new task", DEFAULT_TIMEOUT, || {
        let now = swarm::containers(&fixture.cluster, "web")?;
        Ok(now.iter().any(|task| !old.contains(task)).then_some(()))
    })?;
    wait_for_status(fixture, "web", "completed")?;
    let beside = swarm::containers(&fixture.cluster, "web")?;
    ensure!(
        beside.contains(&old[0]),
        "the old task did not wait for its client"
    );
    let sessions = session.stop()?;
    ensure!(sessions.iter().all(|session| session.ok), "{sessions:?}");
    until("the end of the old task", DEFAULT_TIMEOUT, || {
        let left = swarm::containers(&fixture.cluster, "web")?;
        Ok((!left.contains(&old[0])).then_some(()))
    })?;
    fixture.remove(&["web"])
}

/// Both old tasks drain at the same time, with downloads through the published port and through the VIP.
fn only_transfers_prolong_the_drain(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "-d", "overlay", "downloads"])?;
    let asker = fixture
        .create("asker", &["--network=downloads"], "1/1")?
        .remove(0);
    let publish = format!("--publish={PORT}:80");
    let options = [
        "--network=downloads",
        &publish,
        "--replicas=2",
        "--update-order=start-first",
        "--update-monitor=1s",
    ];
    let old = fixture.create("web", &options, "2/2")?;
    let port = format!("{}:{PORT}", fixture.node(2).address());
    let length = 3 * DEFAULT_TIMEOUT;
    let open = |kind| {
        fixture
            .cluster
            .client
            .start_sessions(&port, kind, 20, length, INTERVAL)
    };
    let idle = open(SessionKind::Idle)?;
    let client = &fixture.cluster.client;
    let pool = client.start_sessions(&port, SessionKind::Echo, 8, length, INTERVAL * 20)?;
    let inside = fixture.node(asker.node);
    let downloads = [
        open(SessionKind::Stream)?,
        inside.start_sessions(&asker.name, "web:80", SessionKind::Stream, 4, length, INTERVAL)?,
    ];
    fixture.docker(&["service", "update", "--detach", "--env-add", "TASK=new", "web"])?;
    wait_for_status(fixture, "web", "completed")?;
    // The downloads must outlast the 5 s for which every connection delays the stop.
    std::thread::sleep(Duration::from_secs(8));
    for download in downloads {
        let sessions = download.stop()?;
        ensure!(sessions.iter().all(|session| session.ok), "{sessions:?}");
    }
    // This limit ends before the one for transfers, so idle connections and the busy pool must not count.
    until("the end of the old tasks", Duration::from_secs(25), || {
        let left = swarm::containers(&fixture.cluster, "web")?;
        Ok(left.iter().all(|task| !old.contains(task)).then_some(()))
    })?;
    drop((idle, pool));
    remove(fixture, "downloads")
}
