//! Pauses, restarts and kills agents. Open connections must survive with only a short pause. The same must
//! hold when agents change how they attach their eBPF programs (`--attach`). A service's only task must still
//! get new connections while its agent is down. Tasks with data must outlive an agent that stays away.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::session::Sessions;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, Session, SessionKind, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    slow("sessions_survive_agent_restarts", sessions_survive_agent_restarts),
    slow("sessions_survive_killed_agents", sessions_survive_killed_agents),
    slow(
        "only_task_gets_connections_while_its_agent_is_down",
        only_task_gets_connections_while_its_agent_is_down,
    ),
    slow(
        "tasks_with_data_outlive_their_agent",
        tasks_with_data_outlive_their_agent,
    ),
    slow(
        "sessions_survive_switch_to_clsact_and_back",
        sessions_survive_switch_to_clsact_and_back,
    ),
];

/// Even a brief outage causes a longer gap, because TCP waits 0.2 s, then 0.4 s, then 0.8 s. The data plane's
/// own tests count lost packets. Here the machine is busy starting agents.
const MAX_GAP_MS: u64 = 1000;
/// The kernel stops an interface for some milliseconds to give it its first clsact qdisc.
const MAX_QDISC_GAP_MS: u64 = 2000;
/// Sessions go on for this long after the new agent has written its tables.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Opens sessions from the client to all tasks through node 1, and from a container on node 1 to the VIP.
fn start(cluster: &Cluster, length: Duration) -> Result<Vec<Sessions>> {
    let inside = swarm::containers(cluster, "web")?
        .into_iter()
        .find(|task| task.node == 1)
        .context("no task on node1")?;
    // An earlier test may have restarted the agent a moment ago.
    until("the DNS of node1", DEFAULT_TIMEOUT, || {
        swarm::resolve(cluster.node(1), &inside.name, "web").map(Some)
    })?;
    let address = format!("{}:8080", cluster.node(1).address());
    let pause = Duration::from_millis(5);
    let mut sessions = Vec::new();
    for (kind, count) in [
        (SessionKind::Echo, 12),
        (SessionKind::Stream, 6),
        (SessionKind::Idle, 12),
        (SessionKind::Udp, 6),
    ] {
        let started = cluster
            .client
            .start_sessions(&address, kind, count, length, pause)?;
        sessions.push(started);
    }
    for (kind, count) in [(SessionKind::Echo, 12), (SessionKind::Idle, 12)] {
        let started = cluster
            .node(1)
            .start_sessions(&inside.name, "web:80", kind, count, length, pause)?;
        sessions.push(started);
    }
    Ok(sessions)
}

/// Does `change` under sessions, which must all go on. Returns their longest gap in ms.
fn under_sessions(cluster: &Cluster, what: &str, change: impl Fn() -> Result<()>) -> Result<u64> {
    let sessions = start(cluster, 3 * DEFAULT_TIMEOUT)?;
    sleep(Duration::from_secs(1));
    change()?;
    swarm::wait_for_nodes(cluster.node(1), 3, DEFAULT_TIMEOUT)?;
    swarm::wait_for_replicas(cluster.node(1), "web", "6/6", DEFAULT_TIMEOUT)?;
    sleep(SETTLE_TIME);
    sessions.iter().try_for_each(Sessions::end)?;
    let mut all: Vec<Session> = Vec::new();
    for started in sessions {
        all.extend(started.finish()?);
    }
    let broken: Vec<&Session> = all.iter().filter(|s| !s.ok || s.changed != 0).collect();
    // An idle session waits on purpose.
    let busy = all.iter().filter(|session| session.kind != SessionKind::Idle);
    let gap = busy.map(|session| session.longest_gap_ms).max().unwrap_or(0);
    println!(
        "    {what}: {} of {} sessions broken, longest gap {gap} ms",
        broken.len(),
        all.len()
    );
    ensure!(broken.is_empty(), "{what}: {broken:?}");
    Ok(gap)
}

/// Returns the result of `work`, and the longest time in ms for which the machine did not schedule a waiting
/// thread meanwhile.
fn with_longest_stall<T>(work: impl FnOnce() -> T) -> (T, u64) {
    std::thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel::<()>();
        let watchdog = scope.spawn(move || {
            let mut longest = Duration::ZERO;
            loop {
                let start = Instant::now();
                let result = stopped.recv_timeout(Duration::from_millis(10));
                longest = longest.max(start.elapsed());
                if result != Err(RecvTimeoutError::Timeout) {
                    return longest;
                }
            }
        });
        let result = work();
        drop(stop);
        let longest = watchdog.join().expect("the watchdog does not panic");
        (result, longest.as_millis() as u64)
    })
}

/// A stall of the machine also shows as a gap, so it is added to the limit.
fn has_short_gaps(limit_ms: u64, changes: impl FnOnce() -> Result<Vec<u64>>) -> Result<()> {
    let (gaps, stall_ms) = with_longest_stall(changes);
    let gaps = gaps?;
    ensure!(
        gaps.iter().all(|gap| *gap < limit_ms + stall_ms),
        "gaps of {gaps:?} ms, and a stall of {stall_ms} ms"
    );
    Ok(())
}

fn sessions_survive_agent_restarts(cluster: &Cluster) -> Result<()> {
    // An agent that starts slowly looks like this, too: its probe port is open, and nothing responds there.
    let pause = || cluster.node(2).pause_agent(Duration::from_secs(2));
    has_short_gaps(MAX_GAP_MS, || {
        Ok(vec![
            under_sessions(cluster, "node2 paused", pause)?,
            under_sessions(cluster, "node1 restarted", || cluster.node(1).restart_agent())?,
            under_sessions(cluster, "node2 restarted", || cluster.node(2).restart_agent())?,
        ])
    })
}

/// The agents stay down for longer than the other nodes need to detect a dead node.
fn sessions_survive_killed_agents(cluster: &Cluster) -> Result<()> {
    let kill = |node: &Node| {
        under_sessions(cluster, &format!("agent of {} killed", node.name()), || {
            node.stop_agent(Signal::SIGKILL)?;
            sleep(Duration::from_secs(4));
            node.start_agent()
        })
    };
    has_short_gaps(MAX_GAP_MS, || cluster.nodes[..2].iter().map(kill).collect())
}

fn only_task_gets_connections_while_its_agent_is_down(cluster: &Cluster) -> Result<()> {
    let entry = cluster.node(1);
    let away = cluster.node(2);
    let options = [
        "--network",
        "app",
        "-p",
        "8097:80",
        "--constraint",
        "node.hostname==node2",
    ];
    swarm::create(cluster, "only", &options, "1/1")?;
    let tasks = swarm::containers(cluster, "web")?;
    let inside = tasks.iter().find(|task| task.node == 1);
    let inside = &inside.context("no task on node1")?.name;
    let url = format!("http://{}:8097/", entry.address());
    until("the task responds", DEFAULT_TIMEOUT, || {
        Ok(cluster
            .client
            .get(&url, 1)?
            .iter()
            .any(|reply| reply.ok)
            .then_some(()))
    })?;
    let pause = Duration::from_millis(20);
    let timeout = Duration::from_secs(5);
    let outside = cluster.client.start_get(&url, 100_000, pause, timeout)?;
    away.stop_agent(Signal::SIGTERM)?;
    let avoided = until("node2 is avoided", DEFAULT_TIMEOUT, || {
        Ok((swarm::resolve(entry, inside, "tasks.web")?.len() < tasks.len()).then_some(()))
    })
    .and_then(|_| swarm::responding_hosts(entry, inside, "http://only/", 5))
    .and_then(|_| swarm::responding_hosts(entry, inside, "http://tasks.only/", 5));
    away.start_agent()?;
    swarm::wait_for_nodes(entry, 3, DEFAULT_TIMEOUT)?;
    let replies = outside.stop()?;
    swarm::remove(cluster, &["only"])?;
    swarm::wait_for_replicas(entry, "web", "6/6", DEFAULT_TIMEOUT)?;
    let failed: Vec<_> = replies.iter().filter(|reply| !reply.ok).collect();
    ensure!(
        failed.is_empty(),
        "{} of {} failed, first {:?}",
        failed.len(),
        replies.len(),
        failed.first()
    );
    avoided.map(drop)
}

/// `db` is pinned. `files` and `mortal` write to a directory that all nodes could share, and have no overlay.
fn tasks_with_data_outlive_their_agent(cluster: &Cluster) -> Result<()> {
    const SERVICES: [&str; 4] = ["db", "files", "mortal", "stateless"];
    const SHARED: &str = "--mount=type=bind,src=/tmp,dst=/data";
    let (entry, away) = (cluster.node(1), cluster.node(2));
    let docker = |line: &str| entry.docker_ok(&Vec::from_iter(line.split(' ')));
    let set_others = |availability: &str| {
        let set = |node| docker(&format!("node update --availability={availability} {node}"));
        ["node1", "node3"]
            .into_iter()
            .try_for_each(|node| set(node).map(drop))
    };
    set_others("pause")?;
    let options: [&[&str]; 4] = [
        &["--network=app", "--mount=src=outlive,dst=/data"],
        &[SHARED],
        &[SHARED],
        &[],
    ];
    let mut services = SERVICES.into_iter().zip(options);
    let created =
        services.try_for_each(|(name, options)| swarm::create(cluster, name, options, "1/1").map(drop));
    created.and(set_others("active"))?;
    let wanted = |name: &str| {
        docker(&format!(
            "service ps --filter=desired-state=running --format={} {name}",
            "{{.Node}}:{{.ID}}"
        ))
    };
    let wait_for_move = |name: &str| {
        until(&format!("{name} has moved"), 3 * DEFAULT_TIMEOUT, || {
            let task = wanted(name)?;
            Ok((task.starts_with("node") && !task.starts_with("node2")).then_some(()))
        })
    };
    let before = [wanted("db")?, wanted("files")?];
    let mortal = swarm::containers(cluster, "mortal")?.remove(0);
    let clients = swarm::containers(cluster, "web")?;
    let client = &clients
        .iter()
        .find(|task| task.node == 1)
        .context("no task on node1")?
        .name;
    swarm::responding_hosts(entry, client, "http://db/", 1)?;
    let pause = Duration::from_millis(50);
    let sessions =
        entry.start_sessions(client, "db:80", SessionKind::Echo, 4, 10 * DEFAULT_TIMEOUT, pause)?;

    away.stop_agent(Signal::SIGKILL)?;
    let while_away = (|| {
        wait_for_move("stateless")?;
        let status = entry.skep_output(&["status"])?.stdout;
        ensure!(
            status.contains("its tasks of db, files, mortal keep running"),
            "{status}"
        );
        away.engine(&["kill", &mortal.id])?.ok()?;
        wait_for_move("mortal")?;
        swarm::responding_hosts(entry, client, "http://db/", 5).map(drop)
    })();
    away.start_agent()?;
    swarm::wait_for_nodes(entry, 3, DEFAULT_TIMEOUT)?;
    sleep(SETTLE_TIME);
    sessions.end()?;
    let (sessions, after) = (sessions.finish()?, [wanted("db")?, wanted("files")?]);
    swarm::remove(cluster, &SERVICES)?;
    while_away?;
    ensure!(after == before, "{before:?} became {after:?}");
    ensure!(sessions.iter().all(|session| session.ok), "{sessions:?}");
    // The other tests need tasks of `web` on each node.
    docker("service update --detach --force --update-parallelism=0 web")?;
    until("web is back on node2", DEFAULT_TIMEOUT, || {
        let tasks = swarm::containers(cluster, "web")?;
        let are_new = tasks
            .iter()
            .all(|task| clients.iter().all(|old| old.id != task.id));
        Ok((are_new && tasks.len() == clients.len()).then_some(()))
    })?;
    swarm::wait_for_replicas(entry, "web", "6/6", DEFAULT_TIMEOUT).map(drop)
}

fn sessions_survive_switch_to_clsact_and_back(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    let restart = |options: &[&str]| {
        let gap = under_sessions(cluster, &format!("node2 restarted with {options:?}"), || {
            node.set_agent_options(options)?;
            node.restart_agent()
        })?;
        let filters = node
            .exec(&["tc", "filter", "show", "dev", "eth0", "ingress"])?
            .ok()?;
        let by_filter = filters.contains("0x736b65");
        ensure!(
            by_filter == options.contains(&"clsact"),
            "with {options:?}: {filters}"
        );
        Ok(gap)
    };
    let all: [&[&str]; 3] = [&["--attach", "clsact"], &["--attach", "auto"], &[]];
    has_short_gaps(MAX_QDISC_GAP_MS, || all.into_iter().map(restart).collect())
}
