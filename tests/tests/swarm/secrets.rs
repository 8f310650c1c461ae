//! Tests secrets and configs, including templates and stack files. The files in containers must have the
//! right owner and mode. The data must be kept only in memory, and only on the nodes that need it.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Node, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "secrets_and_configs_are_files_in_memory",
        secrets_and_configs_are_files_in_memory,
    ),
    slow(
        "templates_are_expanded_for_each_task",
        templates_are_expanded_for_each_task,
    ),
    slow(
        "a_stack_brings_its_secrets_and_configs",
        a_stack_brings_its_secrets_and_configs,
    ),
];

const PASSWORD: &str = "hunter2-is-on-no-disk";

/// A file for the docker CLI to read.
fn file(fixture: &Fixture, name: &str, text: &str) -> Result<PathBuf> {
    let directory = fixture.cluster.logs().join("payloads");
    std::fs::create_dir_all(&directory)?;
    let path = directory.join(name);
    std::fs::write(&path, text)?;
    Ok(path)
}

/// `docker secret create` or `docker config create`.
pub fn create(fixture: &Fixture, kind: &str, options: &[&str], name: &str, text: &str) -> Result<()> {
    let path = file(fixture, name, text)?;
    let path = path.to_str().context("path")?;
    fixture.docker(&[&[kind, "create"], options, &[name, path]].concat())?;
    Ok(())
}

pub fn inside(fixture: &Fixture, task: &TaskContainer, command: &[&str]) -> Result<String> {
    let arguments = [&["exec", &task.id], command].concat();
    fixture.node(task.node).docker_ok(&arguments)
}

/// What the agent keeps in memory for tasks of the node.
fn kept(node: &Node) -> Result<String> {
    node.exec(&["find", "/run/skep/tasks", "-type", "f"])?.ok()
}

pub fn wait_until_nothing_is_kept(fixture: &Fixture) -> Result<()> {
    let (_, took) = until("end of all files in memory", DEFAULT_TIMEOUT, || {
        for node in &fixture.cluster.nodes {
            let left = node.exec(&["sh", "-c", "ls /run/skep/tasks 2>/dev/null"])?.stdout;
            ensure!(left.is_empty(), "{}: {left}", node.name());
        }
        Ok(Some(()))
    })?;
    println!("the files were gone {took:.2?} after the containers");
    Ok(())
}

/// No file that outlives a power cut has the text, on any node.
fn is_on_no_disk(fixture: &Fixture, text: &str) -> Result<()> {
    for node in &fixture.cluster.nodes {
        let found = node.exec(&["grep", "-rlaF", text, "/var/lib/skep", "/var/lib/docker"])?;
        ensure!(found.stdout.is_empty(), "{}: {found}", node.name());
    }
    Ok(())
}

fn secrets_and_configs_are_files_in_memory(fixture: &Fixture) -> Result<()> {
    create(fixture, "secret", &["--label", "a=b"], "db.password", PASSWORD)?;
    create(fixture, "config", &[], "app.conf", "listen 80")?;
    let listed = fixture.docker(&["secret", "ls", "--filter", "label=a=b", "--format", "{{.Name}}"])?;
    ensure!(listed == "db.password", "{listed}");
    let options = [
        "--constraint",
        "node.hostname==node2",
        "--secret",
        "source=db.password,target=password,uid=7,gid=8,mode=0400",
        "--secret",
        "source=db.password,target=/etc/password",
        "--config",
        "source=app.conf,target=/etc/app/main.conf,mode=0555",
        "--config",
        "app.conf",
    ];
    let tasks = fixture.create("reader", &options, "1/1")?;
    let seen = inside(
        fixture,
        &tasks[0],
        &[
            "stat",
            "-c",
            "%n %u %g %a",
            "/run/secrets/password",
            "/etc/password",
        ],
    )?;
    ensure!(
        seen == "/run/secrets/password 7 8 400\n/etc/password 0 0 444",
        "{seen}"
    );
    let seen = inside(
        fixture,
        &tasks[0],
        &["cat", "/run/secrets/password", "/etc/app/main.conf", "/app.conf"],
    )?;
    ensure!(seen == format!("{PASSWORD}listen 80listen 80"), "{seen}");
    let written = inside(
        fixture,
        &tasks[0],
        &["sh", "-c", "echo x > /run/secrets/password"],
    );
    ensure!(written.is_err(), "a secret can be written");
    is_on_no_disk(fixture, PASSWORD)?;
    ensure!(kept(fixture.node(2))?.lines().count() == 4);
    for node in [1, 3] {
        let kept = fixture
            .node(node)
            .exec(&["find", "/run/skep/tasks", "-type", "f"])?
            .stdout;
        ensure!(kept.is_empty(), "node{node} has what it does not need: {kept}");
    }
    for (kind, name) in [("secret", "db.password"), ("config", "app.conf")] {
        let error = fixture.refused(&[kind, "rm", name])?;
        let text = format!("{kind} '{name}' is in use by the following service: reader");
        ensure!(error.contains(&text), "{error}");
    }
    files_survive_agent_restart(fixture, &tasks[0])?;
    fixture.remove(&["reader"])?;
    wait_until_nothing_is_kept(fixture)?;
    log_has_the_task_but_not_its_secret(fixture, &tasks[0])?;
    fixture.docker(&["secret", "rm", "db.password"])?;
    fixture.docker(&["config", "rm", "app.conf"])?;
    Ok(())
}

fn log_has_the_task_but_not_its_secret(fixture: &Fixture, task: &TaskContainer) -> Result<()> {
    let id = task.name.rsplit('.').next().context("no task id")?;
    let span = format!("task{{id={id}");
    let log = std::fs::read_to_string(fixture.node(task.node).log("agent"))?;
    for event in ["state=Starting", "state=Running", "ending the task"] {
        let is_event = |line: &str| line.contains(&span) && line.contains(event);
        ensure!(log.lines().any(is_event), "no line has {span} and {event}");
    }
    for node in &fixture.cluster.nodes {
        let log = std::fs::read_to_string(node.log("agent"))?;
        ensure!(!log.contains(PASSWORD), "{} has logged the secret", node.name());
    }
    Ok(())
}

/// The files that a container reads must not depend on the agent or its memory.
fn files_survive_agent_restart(fixture: &Fixture, task: &TaskContainer) -> Result<()> {
    let node = fixture.node(task.node);
    let read = ["exec", &task.id, "cat", "/run/secrets/password"];
    node.stop_agent(Signal::SIGKILL)?;
    ensure!(node.engine(&read)?.ok()? == PASSWORD);
    node.start_agent()?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    ensure!(node.docker_ok(&read)? == PASSWORD);
    let tasks = swarm::containers(&fixture.cluster, "reader")?;
    ensure!(tasks == [task.clone()], "{tasks:?}");
    ensure!(kept(node)?.lines().count() == 4);
    is_on_no_disk(fixture, PASSWORD)
}

fn templates_are_expanded_for_each_task(fixture: &Fixture) -> Result<()> {
    let golang = ["--template-driver", "golang"];
    create(fixture, "secret", &[], "key", PASSWORD)?;
    let text = "{{.Service.Name}}.{{.Task.Slot}} {{env \"MODE\"}} {{if eq .Node.Hostname \"node2\"}}{{secret \"key\"}}{{end}}";
    create(fixture, "config", &golang, "full.conf", text)?;
    create(fixture, "config", &golang, "bad.conf", "{{secret \"none\"}}")?;
    let options = [
        "--env",
        "MODE=fast",
        "--env",
        "WHERE={{.Node.Hostname}}",
        "--hostname",
        "{{.Service.Name}}-{{.Task.Slot}}",
        "--mount",
        "type=volume,source={{.Service.Name}}-{{.Task.Slot}},target=/{{.Service.Name}}",
        "--constraint",
        "node.hostname==node2",
        "--secret",
        "key",
        "--config",
        "source=full.conf,target=/conf",
    ];
    let tasks = fixture.create("reader", &options, "1/1")?;
    let seen = inside(fixture, &tasks[0], &["cat", "/conf"])?;
    ensure!(seen == format!("reader.1 fast {PASSWORD}"), "{seen}");
    let seen = inside(
        fixture,
        &tasks[0],
        &["sh", "-c", "hostname; echo $WHERE; ls -d /reader"],
    )?;
    ensure!(seen == "reader-1\nnode2\n/reader", "{seen}");
    let volumes = fixture
        .node(2)
        .docker_ok(&["volume", "ls", "--quiet", "--filter", "name=reader-1"])?;
    ensure!(volumes == "reader-1", "{volumes}");
    is_on_no_disk(fixture, PASSWORD)?;
    let arguments = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "bad",
        "--restart-condition",
        "none",
    ];
    fixture.docker(&[&arguments[..], &["--config", "bad.conf", "skep-test"]].concat())?;
    until("a rejected task", DEFAULT_TIMEOUT, || {
        let tasks = fixture.docker(&[
            "service",
            "ps",
            "--no-trunc",
            "--format",
            "{{.CurrentState}} {{.Error}}",
            "bad",
        ])?;
        let text = "error calling secret: secret target none not found";
        ensure!(tasks.starts_with("Rejected") && tasks.contains(text), "{tasks}");
        Ok(Some(()))
    })?;
    fixture.remove(&["reader", "bad"])?;
    wait_until_nothing_is_kept(fixture)?;
    fixture.node(2).docker_ok(&["volume", "rm", "reader-1"])?;
    fixture.docker(&["secret", "rm", "key"])?;
    fixture.docker(&["config", "rm", "full.conf", "bad.conf"])?;
    Ok(())
}

fn a_stack_brings_its_secrets_and_configs(fixture: &Fixture) -> Result<()> {
    file(fixture, "password", PASSWORD)?;
    file(fixture, "main.conf", "listen 80")?;
    let stack = "version: '3.8'\nservices:\n  web:\n    image: skep-test\n    stop_signal: SIGKILL\n    secrets: [password]\n    configs:\n      - {source: main, target: /etc/main.conf}\n\
                 secrets:\n  password: {file: ./password}\nconfigs:\n  main: {file: ./main.conf}\n";
    let stack = file(fixture, "stack.yml", stack)?;
    let deploy = [
        "stack",
        "deploy",
        "--compose-file",
        stack.to_str().context("path")?,
        "shop",
    ];
    // The second time it sends every secret and config again.
    for _ in 0..2 {
        fixture.docker(&deploy)?;
        swarm::wait_for_replicas(fixture.node(1), "shop_web", "1/1", DEFAULT_TIMEOUT)?;
    }
    let tasks = swarm::containers(&fixture.cluster, "shop_web")?;
    let seen = inside(
        fixture,
        &tasks[0],
        &["cat", "/run/secrets/password", "/etc/main.conf"],
    )?;
    ensure!(seen == format!("{PASSWORD}listen 80"), "{seen}");
    changed_contents_roll_out(fixture, &deploy)?;
    // Its tasks still run when the secrets go.
    fixture.docker(&["stack", "rm", "shop"])?;
    let left =
        fixture.docker(&["secret", "ls", "--quiet"])? + &fixture.docker(&["config", "ls", "--quiet"])?;
    ensure!(left.is_empty(), "{left}");
    wait_until_nothing_is_kept(fixture)
}

/// Waits until the only task of `shop_web` reads these contents, and the service has had `tasks` tasks.
fn wait_for_contents(fixture: &Fixture, expected: &str, tasks: usize) -> Result<()> {
    until(expected, DEFAULT_TIMEOUT, || {
        let running = swarm::containers(&fixture.cluster, "shop_web")?;
        ensure!(running.len() == 1, "{running:?}");
        let read = ["cat", "/run/secrets/password", "/etc/main.conf"];
        let seen = inside(fixture, &running[0], &read)?;
        ensure!(seen == expected, "{seen}");
        Ok(Some(()))
    })?;
    let history = fixture.docker(&["service", "ps", "shop_web"])?;
    ensure!(history.lines().skip(1).count() == tasks, "{history}");
    Ok(())
}

/// Returns the warnings.
fn roll_back(fixture: &Fixture) -> Result<String> {
    let output = fixture
        .node(1)
        .docker(&["service", "rollback", "--detach", "shop_web"])?;
    let warnings = output.stderr.clone();
    output.ok().map(|_| warnings)
}

fn changed_contents_roll_out(fixture: &Fixture, deploy: &[&str]) -> Result<()> {
    file(fixture, "main.conf", "listen 81")?;
    file(fixture, "password", "two ")?;
    let error = fixture.refused(deploy)?;
    ensure!(error.contains("skep.secret.mutable=true"), "{error}");
    let stack = std::fs::read_to_string(deploy[3])?;
    let labelled = "./password, labels: {skep.secret.mutable: 'true'}";
    file(fixture, "stack.yml", &stack.replace("./password", labelled))?;
    fixture.docker(deploy)?;
    wait_for_contents(fixture, "two listen 81", 2)?;
    roll_back(fixture)?;
    wait_for_contents(fixture, &format!("{PASSWORD}listen 80"), 3)?;

    let node = fixture.node(2);
    let update = ["secret", "update", "shop_password", "-"];
    let input = std::fs::File::open(file(fixture, "password", "three ")?)?;
    let output = node.skep_command(&update)?.stdin(input).output()?;
    ensure!(output.status.success(), "{output:?}");
    wait_for_contents(fixture, "three listen 80", 4)?;
    let versions = node.skep(&["secret", "version", "ls", "shop_password"])?;
    ensure!(versions.matches("replaced").count() == 2, "{versions}");
    node.skep(&["secret", "revoke", "shop_password"])?;
    let warnings = roll_back(fixture)?;
    ensure!(warnings.contains("shop_password was revoked"), "{warnings}");
    wait_for_contents(fixture, "three listen 80", 4)
}
