//! Tests `docker node promote` and `demote`, the settings of `swarm update`, and the rotation of the root
//! certificate (`swarm ca --rotate`). Also tests join tokens, including the expiring tokens of
//! `skep swarm token`.

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "a_manager_is_demoted_and_promoted_while_its_task_runs",
        a_manager_is_demoted_and_promoted_while_its_task_runs,
    ),
    slow(
        "settings_of_the_swarm_are_updated",
        settings_of_the_swarm_are_updated,
    ),
    slow("join_tokens_rotate", join_tokens_rotate),
    slow("join_tokens_expire", join_tokens_expire),
    slow(
        "root_ca_rotation_reaches_every_node",
        root_ca_rotation_reaches_every_node,
    ),
];

fn roles(fixture: &Fixture, from: usize) -> Result<Vec<[String; 3]>> {
    swarm::nodes(fixture.node(from))
}

/// Waits until the first node shows this manager status for the third, such as `Reachable` or empty.
fn wait_for_third_status(fixture: &Fixture, wanted: &str) -> Result<()> {
    let name = fixture.node(3).name();
    until(&format!("{name} as {wanted:?}"), DEFAULT_TIMEOUT, || {
        let rows = roles(fixture, 1)?;
        let found = rows
            .iter()
            .any(|[host, status, role]| host == name && status == "Ready" && role == wanted);
        ensure!(found, "{rows:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn a_manager_is_demoted_and_promoted_while_its_task_runs(fixture: &Fixture) -> Result<()> {
    let name = fixture.node(3).name();
    let constraint = format!("node.hostname=={name}");
    let before = fixture.create("stays", &["--constraint", &constraint], "1/1")?;
    // Queries the Engine directly, because the container must not even have restarted.
    let started = || {
        let format = "{{.Id}} {{.State.StartedAt}}";
        fixture
            .node(3)
            .engine(&["inspect", "--format", format, &before[0].id])?
            .ok()
    };
    let first = started()?;
    fixture.docker(&["node", "demote", name])?;
    wait_for_third_status(fixture, "")?;
    until("the third node's API as a worker's", DEFAULT_TIMEOUT, || {
        let error = fixture.node(3).docker(&["node", "ls"])?.refused()?;
        ensure!(
            error.contains("Worker nodes can't be used to view or modify cluster state."),
            "{error}"
        );
        Ok(Some(()))
    })?;
    ensure!(started()? == first, "the task was touched");
    let error = fixture.refused(&["node", "rm", name])?;
    ensure!(error.contains("is not down and can't be removed"), "{error}");
    fixture.docker(&["node", "promote", name])?;
    wait_for_third_status(fixture, "Reachable")?;
    until("the third node's API as a manager's", DEFAULT_TIMEOUT, || {
        ensure!(roles(fixture, 3)?.len() == 3);
        Ok(Some(()))
    })?;
    ensure!(started()? == first, "the task was touched");
    let error = fixture.refused(&["node", "rm", "--force", name])?;
    ensure!(
        error.contains("It must be demoted to worker before removal"),
        "{error}"
    );
    fixture.remove(&["stays"])
}

fn settings_of_the_swarm_are_updated(fixture: &Fixture) -> Result<()> {
    let shown = |node: usize| {
        let arguments = [
            "system",
            "info",
            "--format",
            "{{.Swarm.Cluster.Spec.Raft.SnapshotInterval}}",
        ];
        fixture.node(node).docker_ok(&arguments)
    };
    fixture.docker(&[
        "swarm",
        "update",
        "--task-history-limit",
        "3",
        "--dispatcher-heartbeat",
        "2s",
        "--snapshot-interval",
        "20000",
        "--cert-expiry",
        "48h",
    ])?;
    ensure!(shown(1)? == "20000", "{}", shown(1)?);
    // Nodes must use the new heartbeat period at once, or they would be marked as down.
    swarm::wait_for_nodes(fixture.node(2), 3, DEFAULT_TIMEOUT)?;
    let error = fixture.refused(&["swarm", "update", "--cert-expiry", "59m"])?;
    ensure!(
        error.contains("minimum certificate expiry time is: 1h0m0s"),
        "{error}"
    );
    let external = "protocol=cfssl,url=https://ca.example/sign";
    let error = fixture.refused(&["swarm", "update", "--external-ca", external])?;
    ensure!(error.contains("external certificate authority"), "{error}");
    fixture.docker(&[
        "swarm",
        "update",
        "--task-history-limit",
        "5",
        "--dispatcher-heartbeat",
        "5s",
        "--snapshot-interval",
        "10000",
        "--cert-expiry",
        "2160h",
    ])?;
    let level = fixture.node(2).skep(&["upgrade", "finish"])?;
    let version = fixture.node(2).skep(&["--version"])?;
    let expected = version.replace("skep ", "every node runs Skep ");
    ensure!(level.starts_with(&expected), "{level}");
    ensure!(level.ends_with("the newest that its nodes know"), "{level}");
    Ok(())
}

fn join_tokens_rotate(fixture: &Fixture) -> Result<()> {
    let token = |role: &str| fixture.docker(&["swarm", "join-token", "--quiet", role]);
    let worker = token("worker")?;
    let manager = token("manager")?;
    let rotated = fixture.docker(&["swarm", "join-token", "--rotate", "--quiet", "worker"])?;
    ensure!(rotated != worker && rotated == token("worker")?);
    ensure!(token("manager")? == manager);
    let common = |token: &str| token.rsplit_once('-').map(|(front, _)| front.to_string());
    ensure!(common(&rotated) == common(&worker), "the root is the same");
    Ok(())
}

fn join_tokens_expire(fixture: &Fixture) -> Result<()> {
    let skep = |arguments: &[&str]| fixture.node(2).skep(&[&["swarm", "token"], arguments].concat());
    let created = skep(&["create", "worker", "--uses", "3", "--expires", "24h"])?;
    let permanent = fixture.docker(&["swarm", "join-token", "worker"])?;
    let words = |text: &str| text.split_whitespace().map(str::to_string).collect::<Vec<_>>();
    let created = words(&created);
    let permanent = words(&permanent);
    // The same command, but for the token and the manager that got the request.
    ensure!(created.len() == permanent.len(), "{created:?}, {permanent:?}");
    let listed = skep(&["ls"])?;
    let row = words(listed.lines().nth(1).unwrap_or_default());
    ensure!(row.len() > 3 && row[1..3] == ["worker", "3"], "{listed}");
    skep(&["rm", &row[0]])?;
    let listed = skep(&["ls"])?;
    ensure!(listed.starts_with("no join token"), "{listed}");
    Ok(())
}

fn root_ca_rotation_reaches_every_node(fixture: &Fixture) -> Result<()> {
    let root = || fixture.docker(&["swarm", "ca"]);
    let old = root()?;
    // Returns when every node shows the new root (the CLI's two bars are full).
    fixture.docker(&["swarm", "ca", "--rotate", "--quiet"])?;
    let new = root()?;
    ensure!(new != old && new.starts_with("-----BEGIN CERTIFICATE-----"));
    let tls = fixture.docker(&["node", "ls", "--format", "{{.TLSStatus}}"])?;
    ensure!(tls.lines().all(|status| status == "Ready"), "{tls}");
    for number in 1..=3 {
        ensure!(roles(fixture, number)?.len() == 3);
    }
    fixture.create("after", &["--replicas", "3"], "3/3")?;
    fixture.remove(&["after"])
}
