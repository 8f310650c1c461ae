//! Tests how `skep stack deploy` starts and restarts tasks, rolls a failed deployment back, and takes a project
//! over from `docker compose up`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use skep_tests::node::COMMAND_TIMEOUT;
use skep_tests::{Output, command, swarm, target_dir, until};

use super::{DEFAULT_TIMEOUT, Fixture, Project};

const PORT: u16 = 8093;

/// `slow` fails its health check for far longer than `interval` times `retries`.
const LIFECYCLE: &str = r#"services:
  script: {image: skep-test, command: [sh, -c, "exit 0"], healthcheck: {test: "true"}}
  server: {image: skep-test}
  slow:
    image: skep-test
    command: [sh, -c, "sleep 5; touch /tmp/up; exec skep-testbox serve"]
    healthcheck: {test: "test -e /tmp/up || ! echo the cache is cold", interval: 200ms, retries: 2}
"#;

const TAKEOVER: &str = r#"services:
  app: {build: ., volumes: ["data:/data"]}
volumes:
  data:
"#;

fn expect(output: &Output, is_success: bool, texts: &[&str]) -> Result<()> {
    ensure!(output.success() == is_success, "{output}");
    for text in texts {
        let is_printed = output.stdout.contains(text) || output.stderr.contains(text);
        ensure!(is_printed, "{text:?} is missing: {output}");
    }
    Ok(())
}

fn remove(fixture: &Fixture, stack: &str, services: &[&str]) -> Result<()> {
    fixture.docker(&["stack", "rm", stack])?;
    for service in services {
        swarm::wait_for_removal(&fixture.cluster, &format!("{stack}_{service}"), DEFAULT_TIMEOUT)?;
    }
    Ok(())
}

fn remove_volume(fixture: &Fixture, name: &str) -> Result<()> {
    until("the removal of the volume", DEFAULT_TIMEOUT, || {
        fixture.node(1).skep(&["volume", "rm", name]).map(Some)
    })?;
    Ok(())
}

pub fn only_a_script_completes(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "life")?;
    project.write("compose.yaml", LIFECYCLE)?;
    let history = |service| {
        fixture.docker(&[
            "service",
            "ps",
            "--no-trunc",
            "--format",
            "{{.CurrentState}} {{.Error}}",
            service,
        ])
    };
    let task = |service| {
        swarm::containers(&fixture.cluster, service)?
            .pop()
            .context("no task runs")
    };
    expect(
        &project.deploy(&[])?,
        true,
        &["still unhealthy: the cache is cold"],
    )?;
    let slow = history("life_slow")?;
    ensure!(slow.lines().count() == 1, "{slow}");
    expect(
        &project.deploy(&[])?,
        true,
        &["it has exited with 0, and runs again"],
    )?;

    let slow = task("life_slow")?;
    fixture
        .node(slow.node)
        .docker_ok(&["exec", &slow.id, "rm", "/tmp/up"])?;
    until("the output of the failed check", DEFAULT_TIMEOUT, || {
        let shown = history("life_slow")?;
        ensure!(
            shown.contains("unhealthy container: the cache is cold"),
            "{shown}"
        );
        Ok(Some(()))
    })?;

    // The server exits with 0 on SIGTERM.
    for is_engine_restart in [false, true] {
        let old = task("life_server")?;
        let node = fixture.node(old.node);
        let pid = node.docker_ok(&["inspect", "--format", "{{.State.Pid}}", &old.id])?;
        let terminate = || node.exec(&["sh", "-c", &format!("kill {pid}")])?.ok().map(drop);
        match is_engine_restart {
            // The nodes have live-restore. Send the signal of a reboot while the Engine is down.
            true => node.without_dockerd(terminate)?,
            false => drop(node.docker_ok(&["stop", &old.id])?),
        }
        until("the server's next task", DEFAULT_TIMEOUT, || {
            Ok((task("life_server")? != old).then_some(()))
        })?;
    }
    let script = history("life_script")?;
    let states: Vec<_> = script.lines().filter_map(|line| line.split(' ').next()).collect();
    ensure!(states == ["Complete"; 2], "{script}");
    remove(fixture, "life", &["script", "server", "slow"])
}

/// Returns a project in which `web` is broken unless `version` is 1. `api` always gets the version.
fn versioned(version: u32, db_version: u32, more: &str) -> String {
    let command = if version == 1 {
        "exec skep-testbox serve"
    } else {
        "echo ImportError; exit 3"
    };
    format!(
        r#"x-common: &common
  image: skep-test
  deploy: {{update_config: {{monitor: 1s}}, rollback_config: {{monitor: 1s}}}}
services:
  db: {{<<: *common, environment: [TASK=v{db_version}], volumes: ["data:/data"]}}
  api: {{<<: *common, environment: [TASK=v{version}], healthcheck: {{test: "true", interval: 500ms}}}}
  web: {{<<: *common, environment: [TASK=v{version}], ports: ["{PORT}:80"], command: [sh, -c, "{command}"]}}
  {more}
volumes:
  data:
"#
    )
}

fn expect_first_version(fixture: &Fixture) -> Result<()> {
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Env}}";
    let versions = fixture.docker(&[
        "service", "inspect", "--format", format, "roll_db", "roll_api", "roll_web",
    ])?;
    ensure!(versions.lines().eq(["[TASK=v1]"; 3]), "{versions}");
    let names = fixture.docker(&["stack", "services", "--format", "{{.Name}}", "roll"])?;
    ensure!(names.lines().count() == 3, "{names}");
    fixture.node(1).wait_until_all_applied()?;
    let url = format!("http://{}:{PORT}/", fixture.node(2).address());
    let reply = fixture.cluster.client.get(&url, 1)?.remove(0);
    ensure!(reply.server_info()?.task == "v1", "{reply:?}");
    Ok(())
}

pub fn a_broken_version_is_rolled_back(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "roll")?;
    let deploy = |file: String| {
        project.write("compose.yaml", &file)?;
        project.deploy(&["--prune"])
    };
    let roll_back = |options: &[&str]| {
        fixture
            .node(1)
            .skep_output(&[&["stack", "rollback", "roll"], options].concat())
    };
    let orders = [
        "roll_api: start-first",
        "roll_db: stop-first (writable mount /data)",
        "roll_web: stop-first (no health check)",
    ];
    let old = "old: {<<: *common, configs: [note]}\nconfigs: {note: {content: text}}";
    expect(&deploy(versioned(1, 1, old))?, true, &orders)?;

    let failed = deploy(versioned(2, 1, "worker: *common"))?;
    expect(&failed, false, &["ImportError", "failed, and was rolled back"])?;
    expect(&roll_back(&["--yes"])?, true, &["Nothing is left"])?;
    swarm::wait_for_replicas(fixture.node(1), "roll_old", "1/1", DEFAULT_TIMEOUT)?;
    fixture.remove(&["roll_old"])?;
    expect_first_version(fixture)?;

    // The second broken version must not become the target of the rollback.
    for version in [3, 4] {
        let advice = [
            "was not rolled back",
            "with data: roll_db",
            "skep stack rollback roll",
        ];
        expect(&deploy(versioned(version, 3, ""))?, false, &advice)?;
    }
    expect(
        &roll_back(&[])?,
        false,
        &["with data: roll_db", "nothing was changed"],
    )?;
    expect(&roll_back(&["--yes"])?, true, &["is rolled back"])?;
    expect(&roll_back(&["--yes"])?, true, &["Nothing is left"])?;
    expect_first_version(fixture)?;
    remove(fixture, "roll", &["db", "api", "web"])?;
    remove_volume(fixture, "roll_data")
}

pub fn a_takeover_builds_while_compose_runs(fixture: &Fixture) -> Result<()> {
    let project = Project::new(fixture, "take")?;
    let node = fixture.node(1);
    let compose = |arguments: &[&str]| {
        let mut docker = Command::new("docker");
        docker
            .arg("compose")
            .args(arguments)
            .current_dir(&project.directory);
        docker.env("DOCKER_CONFIG", target_dir().join("compose"));
        command::run(docker.env("DOCKER_HOST", node.engine_host()), COMMAND_TIMEOUT)?.ok()
    };
    let built = || {
        node.engine(&["image", "inspect", "--format", "{{.Config.Env}}", "take-app"])?
            .ok()
    };
    project.write("compose.yaml", TAKEOVER)?;
    project.write("Dockerfile", "FROM skep-test\nENV TASK=old\n")?;
    compose(&["up", "--detach"])?;
    compose(&["exec", "-T", "app", "sh", "-c", "echo kept >/data/file"])?;

    project.write("Dockerfile", "FROM skep-test\nENV TASK=new\n")?;
    let plan = [
        "+ network take_default",
        "+ service take_app",
        "docker compose down",
    ];
    expect(&project.deploy(&["--dry-run"])?, true, &plan)?;
    ensure!(built()?.contains("TASK=old"));
    expect(&project.deploy(&[])?, false, &plan)?;
    ensure!(built()?.contains("TASK=new"));
    ensure!(!fixture.docker(&["stack", "ls"])?.contains("take"));
    ensure!(compose(&["exec", "-T", "app", "sh", "-c", "echo $TASK"])? == "old");

    compose(&["down"])?;
    project.deploy(&["--no-build"])?.ok()?;
    let task = swarm::containers(&fixture.cluster, "take_app")?
        .pop()
        .context("no task runs")?;
    let seen =
        fixture
            .node(task.node)
            .docker_ok(&["exec", &task.id, "sh", "-c", "echo $TASK $(cat /data/file)"])?;
    ensure!(seen == "new kept", "{seen}");
    // The task has the project's label from its image, and must not count as a container of Compose.
    project.deploy(&["--no-build"])?.ok()?;
    remove(fixture, "take", &["app"])?;
    node.engine(&["image", "rm", "take-app"])?.ok()?;
    remove_volume(fixture, "take_data")
}

/// The job's node is drained. To the deployment, that is the same as its death, but the node can be used again.
pub fn a_lost_job_runs_again(fixture: &Fixture) -> Result<()> {
    const FILE: &str = r#"services:
  migrate: {image: busybox, command: "sh -c 'until test -e /go; do sleep 0.1; done'", stop_grace_period: 0s}
  web:
    image: busybox
    command: sleep 999
    stop_grace_period: 0s
    depends_on: {migrate: {condition: service_completed_successfully}}
"#;
    let project = Project::new(fixture, "lostjob")?;
    project.write("compose.yaml", FILE)?;
    let wait_for_run = |earlier_node: usize| {
        let run = until("a run of the job", DEFAULT_TIMEOUT, || {
            let tasks = swarm::containers(&fixture.cluster, "lostjob_migrate")?;
            Ok(tasks.into_iter().find(|task| task.node != earlier_node))
        });
        run.map(|(task, _)| task)
    };
    let (node, output) = std::thread::scope(|scope| {
        let deployment = scope.spawn(|| project.deploy(&[]));
        let first = wait_for_run(0)?;
        let node = fixture.node(first.node).name();
        fixture.docker(&["node", "update", "--availability", "drain", node])?;
        let second = wait_for_run(first.node);
        fixture.docker(&["node", "update", "--availability", "active", node])?;
        let second = second?;
        // The container may exit before the command does.
        fixture
            .node(second.node)
            .engine(&["exec", "--detach", &second.id, "touch", "/go"])?
            .ok()?;
        anyhow::Ok((node, deployment.join().expect("the deployment does not panic")?))
    })?;
    let notice = format!("its node {node} is down or drained, so the job runs again");
    ensure!(output.success() && output.stderr.contains(&notice), "{output}");
    fixture.docker(&["stack", "rm", "lostjob"])?;
    swarm::wait_for_removal(&fixture.cluster, "lostjob_web", DEFAULT_TIMEOUT)
}
