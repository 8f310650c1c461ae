//! Tests updates that fail, pause or roll back, forced updates, and updates that find no node
//! (`skep.update.deadline`). Also tests that clients reach only healthy tasks. See `updates_under_load.rs`
//! for requests during an update.

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "failed_update_pauses_or_rolls_back",
        failed_update_pauses_or_rolls_back,
    ),
    slow("a_rollback_and_a_forced_update", a_rollback_and_a_forced_update),
    slow(
        "an_update_that_finds_no_node_is_stopped",
        an_update_that_finds_no_node_is_stopped,
    ),
    slow(
        "only_healthy_tasks_run_and_are_found",
        only_healthy_tasks_run_and_are_found,
    ),
    slow(
        "managers_know_that_a_task_is_unhealthy_before_it_ends",
        unhealthy_before_the_end,
    ),
];

/// Creates a service of test servers, or of another program of their image, in the background.
pub fn create(fixture: &Fixture, name: &str, options: &[&str], program: &[&str]) -> Result<()> {
    let head = ["service", "create", "--quiet", "--detach", "--name", name];
    fixture.docker(&[&head[..], options, &["skep-test"], program].concat())?;
    Ok(())
}

/// State and message of the service's last update.
fn status(fixture: &Fixture, service: &str) -> Result<(String, String)> {
    let format = "{{if .UpdateStatus}}{{.UpdateStatus.State}}|{{.UpdateStatus.Message}}{{else}}|{{end}}";
    let text = fixture.docker(&["service", "inspect", "--format", format, service])?;
    let (state, message) = text.split_once('|').context("update status")?;
    Ok((state.to_string(), message.to_string()))
}

pub fn wait_for_status(fixture: &Fixture, service: &str, wanted: &str) -> Result<String> {
    let (message, _) = until(&format!("update of {service} {wanted}"), DEFAULT_TIMEOUT, || {
        let (state, message) = status(fixture, service)?;
        ensure!(state == wanted, "{state}: {message}");
        Ok(Some(message))
    })?;
    Ok(message)
}

fn failed_update_pauses_or_rolls_back(fixture: &Fixture) -> Result<()> {
    // A failure counts only during this time, and a busy node reports it late.
    const UNTIL_FAILURE: &str = "--update-monitor=60s";
    let options = ["--restart-delay", "1s", "--rollback-monitor", "1s"];
    create(fixture, "web", &options, &[])?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1", DEFAULT_TIMEOUT)?;
    // One replica is enough to fail. The CLI waits for the end, and says what it was.
    let text = fixture.refused(&[
        "service",
        "update",
        "--quiet",
        UNTIL_FAILURE,
        "--args",
        "false",
        "web",
    ])?;
    let paused = "update paused due to failure or early termination of task";
    ensure!(text.contains(paused), "{text}");
    let (state, message) = status(fixture, "web")?;
    ensure!(
        state == "paused" && message.contains(paused),
        "{state}: {message}"
    );
    // The next update resumes the service, whatever is wrong with it now.
    fixture.docker(&[
        "service",
        "update",
        "--quiet",
        "--replicas",
        "2",
        "--update-monitor=1s",
        "--args",
        "skep-testbox serve",
        "web",
    ])?;
    wait_for_status(fixture, "web", "completed")?;
    // The CLI also follows the rollback, and treats its completion as success.
    let text = fixture.docker(&[
        "service",
        "update",
        UNTIL_FAILURE,
        "--update-failure-action",
        "rollback",
        "--args",
        "false",
        "web",
    ])?;
    ensure!(
        text.contains("update rolled back due to failure or early termination of task"),
        "{text}"
    );
    wait_for_status(fixture, "web", "rollback_completed")?;
    swarm::wait_for_replicas(fixture.node(1), "web", "2/2", DEFAULT_TIMEOUT)?;
    let shown = fixture.docker(&["service", "inspect", "--format", "{{.PreviousSpec}}", "web"])?;
    ensure!(shown == "<nil>", "{shown}");
    let text = fixture.refused(&["service", "rollback", "web"])?;
    ensure!(text.contains("does not have a previous spec"), "{text}");
    fixture.remove(&["web"])
}

fn a_rollback_and_a_forced_update(fixture: &Fixture) -> Result<()> {
    let options = [
        "--replicas",
        "3",
        "--update-parallelism",
        "0",
        "--update-monitor",
        "1s",
    ];
    let more = [
        "--rollback-monitor",
        "1s",
        "--rollback-parallelism",
        "2",
        "--env",
        "TASK=one",
    ];
    create(fixture, "web", &[&options[..], &more].concat(), &[])?;
    swarm::wait_for_replicas(fixture.node(1), "web", "3/3", DEFAULT_TIMEOUT)?;
    let environment = "{{.Spec.TaskTemplate.ContainerSpec.Env}}";
    fixture.docker(&["service", "update", "--env-add", "TASK=two", "web"])?;
    let shown = fixture.docker(&["service", "inspect", "--format", environment, "web"])?;
    ensure!(shown == "[TASK=two]", "{shown}");
    fixture.docker(&["service", "rollback", "web"])?;
    let message = wait_for_status(fixture, "web", "rollback_completed")?;
    ensure!(message == "rollback completed", "{message}");
    let shown = fixture.docker(&["service", "inspect", "--format", environment, "web"])?;
    ensure!(shown == "[TASK=one]", "{shown}");
    let old = swarm::containers(&fixture.cluster, "web")?;
    fixture.docker(&["service", "update", "--force", "web"])?;
    let new = swarm::containers(&fixture.cluster, "web")?;
    ensure!(
        new.len() == 3 && new.iter().all(|task| !old.contains(task)),
        "{old:?} {new:?}"
    );
    // A change that no container can see replaces no task.
    fixture.docker(&[
        "service",
        "update",
        "--label-add",
        "a=b",
        "--update-delay",
        "1s",
        "web",
    ])?;
    ensure!(swarm::containers(&fixture.cluster, "web")? == new);
    ensure!(status(fixture, "web")?.0.is_empty());
    fixture.remove(&["web"])
}

fn an_update_that_finds_no_node_is_stopped(fixture: &Fixture) -> Result<()> {
    let options = [
        "--label",
        "skep.update.deadline=2s",
        "--update-order",
        "start-first",
        "--update-monitor=1s",
        "--rollback-monitor=1s",
    ];
    create(fixture, "web", &options, &[])?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1", DEFAULT_TIMEOUT)?;
    let old = swarm::containers(&fixture.cluster, "web")?;
    let arguments = [
        "service",
        "update",
        "--quiet",
        "--constraint-add",
        "node.labels.none==there",
        "web",
    ];
    let text = fixture.refused(&arguments)?;
    ensure!(text.contains("no suitable node"), "{text}");
    ensure!(status(fixture, "web")?.0 == "paused");
    ensure!(
        swarm::containers(&fixture.cluster, "web")? == old,
        "the old task stays"
    );
    fixture.docker(&["service", "rollback", "--quiet", "web"])?;
    ensure!(
        swarm::containers(&fixture.cluster, "web")? == old,
        "and is right again"
    );
    let text = fixture.refused(&["service", "update", "--label-add", "skep.drain=soon", "web"])?;
    ensure!(text.contains("expected a duration"), "{text}");
    fixture.remove(&["web"])
}

fn only_healthy_tasks_run_and_are_found(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "-d", "overlay", "healthy"])?;
    create(fixture, "asker", &["--network", "healthy"], &[])?;
    let check = [
        "--health-cmd",
        "test -e /tmp/well",
        "--health-interval",
        "200ms",
        "--health-retries",
        "2",
    ];
    let rest = [
        "--network",
        "healthy",
        "--health-start-period",
        "60s",
        "--restart-delay",
        "0s",
    ];
    create(fixture, "web", &[&check[..], &rest].concat(), &[])?;
    swarm::wait_for_replicas(fixture.node(1), "asker", "1/1", DEFAULT_TIMEOUT)?;
    let client = swarm::containers(&fixture.cluster, "asker")?.remove(0);
    let found = || swarm::resolve(fixture.node(client.node), &client.name, "tasks.web");
    let (first, _) = until("a container of web", DEFAULT_TIMEOUT, || {
        Ok(swarm::containers(&fixture.cluster, "web")?.pop())
    })?;
    let states = [
        "service",
        "ps",
        "--no-trunc",
        "--format",
        "{{.CurrentState}} {{.Error}}",
        "web",
    ];
    until("its health check's first result", DEFAULT_TIMEOUT, || {
        let format = "{{len .State.Health.Log}}";
        let checks = fixture
            .node(first.node)
            .docker_ok(&["inspect", "--format", format, &first.id])?;
        Ok((checks != "0").then_some(()))
    })?;
    until("the report of its start", DEFAULT_TIMEOUT, || {
        let shown = fixture.docker(&states)?;
        ensure!(shown.starts_with("Starting"), "{shown}");
        Ok(Some(()))
    })?;
    ensure!(
        found().map_or(true, |addresses| addresses.is_empty()),
        "found before it is healthy"
    );
    fixture
        .node(first.node)
        .docker_ok(&["exec", &first.id, "touch", "/tmp/well"])?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1", DEFAULT_TIMEOUT)?;
    until("its address", DEFAULT_TIMEOUT, || {
        Ok((found()?.len() == 1).then_some(()))
    })?;
    // An unhealthy task fails and is replaced. The replacement does not become healthy by itself.
    fixture
        .node(first.node)
        .docker_ok(&["exec", &first.id, "rm", "/tmp/well"])?;
    until("its failure", DEFAULT_TIMEOUT, || {
        let shown = fixture.docker(&states)?;
        let failed = shown.lines().find(|line| line.starts_with("Failed"));
        Ok(failed
            .filter(|line| line.contains("unhealthy container"))
            .map(|_| ()))
    })?;
    until("no address", DEFAULT_TIMEOUT, || {
        Ok(found()
            .map_or(true, |addresses| addresses.is_empty())
            .then_some(()))
    })?;
    // Without a check it runs at once.
    fixture.docker(&["service", "update", "--detach", "--no-healthcheck", "web"])?;
    swarm::wait_for_replicas(fixture.node(1), "web", "1/1", DEFAULT_TIMEOUT)?;
    fixture.remove(&["web", "asker"])?;
    fixture.docker(&["network", "rm", "healthy"])?;
    Ok(())
}

/// The task ignores its stop signal for longer than this test waits.
fn unhealthy_before_the_end(fixture: &Fixture) -> Result<()> {
    let options = [
        "--health-cmd=test ! -e /tmp/ill",
        "--health-interval=200ms",
        "--health-retries=1",
        "--restart-condition=none",
        "--stop-signal=SIGURG",
        "--stop-grace-period=5m",
    ];
    let task = fixture.create("ill", &options, "1/1")?.remove(0);
    let node = fixture.node(task.node);
    node.docker_ok(&["exec", &task.id, "touch", "/tmp/ill"])?;
    let known = until("the report of the failed health check", DEFAULT_TIMEOUT, || {
        let shown = fixture.docker(&["service", "ps", "--format", "{{.CurrentState}} {{.Error}}", "ill"])?;
        ensure!(
            shown.starts_with("Running") && shown.contains("unhealthy"),
            "{shown}"
        );
        Ok(Some(()))
    });
    node.docker_ok(&["kill", &task.id])?;
    known?;
    fixture.remove(&["ill"])
}
