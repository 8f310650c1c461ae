//! Tests `skep flows`. If a service cannot reach another service, every node must show both names and the
//! reason. The nodes must stop reporting flows when the command ends.

use anyhow::{Context, Result, bail, ensure};
use skep_tests::flows::{FlowStream, is_watched};
use skep_tests::suite::{Test, gate};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[gate("flows_are_reported", flows_are_reported)];

const PORT: u16 = 8074;
/// No client has such an address.
const ALLOWED: &str = "skep.ingress.allow=192.0.2.0/24";
/// The timeout for a request that is dropped, in ms.
const DROP_TIMEOUT_MS: &str = "300";

fn flows_are_reported(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver", "overlay", "talk"])?;
    fixture.docker(&["network", "create", "--driver", "overlay", "back"])?;
    let options = |rest: &[&'static str]| [&["--network", "talk"], rest].concat();
    fixture.create("nobody", &options(&["--replicas", "0"]), "0/0")?;
    let on_second = ["--constraint", "node.hostname==node2"];
    let publish = format!("{PORT}:80");
    let server = ["--network", "back", "--publish", &publish, "--label", ALLOWED];
    let server = [&["--network", "talk"], &on_second[..], &server].concat();
    let server = fixture.create("server", &server, "1/1")?;
    let caller = fixture.create("caller", &options(&on_second), "1/1")?;
    let server = &server[0];
    let caller = &caller[0];
    ensure!(!is_watched(fixture.node(2))?, "nobody reads yet");

    // On another node than the one that drops the packets.
    let follow = FlowStream::start(fixture.node(1), &[])?;
    failed_flows_are_reported(fixture, &follow, caller, server)?;
    ensure!(is_watched(fixture.node(2))?, "somebody reads");

    drop(follow);
    until("the end of watching", DEFAULT_TIMEOUT, || {
        for node in &fixture.cluster.nodes {
            if is_watched(node)? {
                bail!("{} goes on", node.name());
            }
        }
        Ok(Some(()))
    })?;
    history_has_the_same_flows(fixture)?;
    let wrong = fixture
        .node(1)
        .skep_output(&["flows", "--service", "nobdy"])?
        .refused()?;
    ensure!(wrong.contains("nobdy not found"), "{wrong}");
    fixture.remove(&["caller", "server", "nobody"])?;
    fixture.docker(&["network", "rm", "talk", "back"])?;
    Ok(())
}

fn failed_flows_are_reported(
    fixture: &Fixture,
    follow: &FlowStream,
    caller: &TaskContainer,
    server: &TaskContainer,
) -> Result<()> {
    let from_caller = |to: &str, wanted: &[(&str, &str)]| {
        let who = [
            ("/from/service", "caller"),
            ("/from/task", "caller.1"),
            ("/from/node", "node2"),
            ("/network", "talk"),
            ("/protocol", "tcp"),
        ];
        let url = format!("http://{to}/");
        wait_for_flow(follow, &url, &[&who[..], wanted].concat(), || {
            let get = [
                "exec",
                &caller.id,
                "skep-testbox",
                "get",
                &url,
                "--timeout-ms",
                DROP_TIMEOUT_MS,
            ];
            fixture.node(2).docker(&get).map(drop)
        })
    };
    let no_task = [
        ("/to/service", "nobody"),
        ("/dropped", "no_backend"),
        ("/node", "node2"),
    ];
    from_caller("nobody", &no_task)?;
    let no_listener = [("/to/task", "server.1"), ("/to/port", "81"), ("/refused", "true")];
    from_caller("server:81", &no_listener)?;
    // By its address in a network that they do not share.
    let addresses = swarm::resolve(fixture.node(2), &server.id, "tasks.server.back")?;
    let back = addresses
        .first()
        .context("no address in that network")?
        .to_string();
    from_caller(&back, &[("/to/task", "server.1"), ("/dropped", "other_network")])?;
    let url = format!("http://{}:{PORT}/", fixture.node(3).address());
    let client = fixture.cluster.client.address().to_string();
    let not_allowed = [
        ("/from/address", client.as_str()),
        ("/to/service", "server"),
        ("/dropped", "not_allowed"),
    ];
    wait_for_flow(follow, &url, &not_allowed, || {
        let get = ["get", &url, "--timeout-ms", DROP_TIMEOUT_MS];
        fixture.cluster.client.testbox(&get).map(drop)
    })
}

/// The history of another node has the flows of [`failed_flows_are_reported`].
fn history_has_the_same_flows(fixture: &Fixture) -> Result<()> {
    let since = ["flows", "--since", "1h", "--service", "caller"];
    let table = fixture.node(1).skep(&since)?;
    for (to, verdict) in [("nobody:80", "no running task"), ("server:81", "nothing listens")] {
        let has_row = table.lines().any(|row| row.contains(to) && row.contains(verdict));
        ensure!(has_row, "no row for {to}:\n{table}");
    }
    let suggest = ["flows", "--since", "1h", "--service", "server", "--suggest"];
    let labels = fixture.node(1).skep(&suggest)?;
    ensure!(labels.contains("caller:81/tcp"), "{labels}");
    Ok(())
}

/// Repeats an action until its flow is reported.
pub fn wait_for_flow(
    follow: &FlowStream,
    what: &str,
    wanted: &[(&str, &str)],
    act: impl Fn() -> Result<()>,
) -> Result<()> {
    let (flow, took) = until(what, DEFAULT_TIMEOUT, || {
        act()?;
        follow.find(wanted)
    })?;
    println!("{what}: reported after {took:.1?}: {flow}");
    Ok(())
}
