//! Tests that the status is fit for a pager. Ordinary life sends no alert, a fault anywhere shows on every
//! manager, and a silence applies to every view.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::health::{Repair, check_fault, wait_for_fault, wait_until_healthy};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, Webhook, swarm, until};

pub const TESTS: &[Test<()>] = &[
    slow("ordinary_life_sends_no_alert", ordinary_life_sends_no_alert),
    slow(
        "a_fault_shows_on_another_manager",
        a_fault_shows_on_another_manager,
    ),
];

/// Covers the alert delay, and the time until a schedule is due.
const TIMEOUT: Duration = Duration::from_secs(150);
const CREATE: &str = "service create --quiet --detach --no-resolve-image --stop-grace-period=0s";

/// Two managers, and the worker `node3`.
fn build(label: &str) -> Result<Cluster> {
    let cluster = Cluster::builder(label).nodes(3).own_hardware().build()?;
    swarm::form_with_managers(&cluster, 2)?;
    Ok(cluster)
}

/// Runs a line that begins with `docker` or `skep`. A `_` stands for a space within an argument.
fn run(node: &Node, line: &str) -> Result<String> {
    let words = Vec::from_iter(line.split_whitespace().map(|word| word.replace('_', " ")));
    let words = Vec::from_iter(words.iter().map(String::as_str));
    match words[0] {
        "skep" => node.skep(&words[1..]),
        _ => node.docker_ok(&words[1..]),
    }
}

/// The state, the check and the object of each alert that was sent.
fn alerts(webhook: &Webhook) -> Vec<String> {
    let messages = webhook.received();
    let all = (messages.iter()).flat_map(|message| message["alerts"].as_array().into_iter().flatten());
    let fields = |alert: &Value| ["state", "check", "object"].map(|name| alert[name].to_string());
    all.map(|alert| fields(alert).join(" ").replace('"', ""))
        .collect()
}

fn wait_for_alert(webhook: &Webhook, wanted: &str) -> Result<()> {
    let sent = until(wanted, TIMEOUT, || {
        let all = alerts(webhook);
        ensure!(all.iter().any(|alert| alert == wanted), "{all:?}");
        Ok(Some(()))
    });
    sent.map(drop)
}

fn ordinary_life_sends_no_alert(_: &()) -> Result<()> {
    let cluster = build("ordinary")?;
    let (manager, worker) = (cluster.node(1), cluster.node(3));
    let webhook = Webhook::start(&cluster.client)?;
    manager.skep(&["alert", "on", &webhook.url("quiet"), "--after", "30s"])?;
    start_slowly(&cluster)?;
    for options in [
        "--name=web --replicas=3 --publish=8080:80 --update-monitor=100ms skep-test",
        "--name=idle --publish=8081:80 skep-test",
        "--name=each --mode=global skep-test",
        "--name=job --mode=replicated-job busybox true",
        "--name=cron --replicas=0 --label=skep.cron.schedule=@every_10s busybox true",
    ] {
        run(manager, &format!("docker {CREATE} {options}"))?;
    }
    swarm::wait_for_replicas(manager, "web", "3/3", TIMEOUT)?;
    run(manager, "docker service update --detach --env-add=A=1 web")?;
    run(manager, "docker service scale --detach idle=0")?;
    set_availability(manager, "drain")?;
    until("an empty node", TIMEOUT, || {
        Ok(worker.docker_ok(&["ps", "--quiet"])?.is_empty().then_some(()))
    })?;
    worker.kill()?;
    until("a node that is down", TIMEOUT, || {
        let state = run(manager, "docker node inspect --format={{.Status.State}} node3")?;
        Ok((state == "down").then_some(()))
    })?;

    // The alert about this fault shows that all states above have outlasted the alert delay.
    run(
        manager,
        &format!("docker {CREATE} --name=stuck --constraint=node.labels.x==y skep-test"),
    )?;
    wait_for_alert(&webhook, "firing service stuck")?;
    run(manager, "skep silence add service stuck")?;
    worker.revive()?;
    swarm::wait_for_nodes(manager, 3, TIMEOUT)?;
    set_availability(manager, "active")?;
    swarm::wait_for_replicas(manager, "each", "3/3", TIMEOUT)?;
    wait_until_healthy(manager)?;
    ensure!(
        swarm::replicas(manager, "slow")? == "0/1",
        "the slow task has stopped starting"
    );
    ensure!(
        alerts(&webhook) == ["firing service stuck"],
        "{:#?}",
        webhook.received()
    );
    Ok(())
}

fn set_availability(manager: &Node, availability: &str) -> Result<()> {
    // The update fails if the node reports a change at the same time.
    let line = format!("docker node update --availability={availability} node3");
    until(&line, TIMEOUT, || run(manager, &line).map(Some)).map(drop)
}

/// Starts a task whose image has a long start period. Then lets more than the usual five minutes pass.
fn start_slowly(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let check = "HEALTHCHECK --interval=5s --start-period=1h CMD false";
    node.engine(&["create", "--name=base", "busybox"])?.ok()?;
    node.engine(&["commit", "--change", check, "base", "slow"])?
        .ok()?;
    run(
        node,
        &format!("docker {CREATE} --name=slow --constraint=node.hostname==node1 slow sleep 3600"),
    )?;
    until("a starting task", TIMEOUT, || {
        let state = run(node, "docker service ps --format={{.CurrentState}} slow")?;
        Ok(state.starts_with("Starting").then_some(()))
    })?;
    cluster.nodes.iter().try_for_each(|node| node.set_clock(400))
}

fn a_fault_shows_on_another_manager(_: &()) -> Result<()> {
    let cluster = build("paging")?;
    let (first, second) = (cluster.node(1), cluster.node(2));
    let webhook = Webhook::start(&cluster.client)?;
    first.skep(&["alert", "on", &webhook.url("faults"), "--after", "3s"])?;
    wrong_clock(first, cluster.node(3), &webhook)?;
    for (options, text) in [
        (
            "--mode=replicated-job --restart-condition=none busybox false",
            "job work failed",
        ),
        (
            "--replicas=0 --label=skep.cron.schedule=@every_10s busybox false",
            "the last run of service work failed",
        ),
        (
            "--limit-memory=16M --restart-condition=none busybox tail /dev/zero",
            "probably at its memory limit of 16 MiB",
        ),
    ] {
        run(
            second,
            &format!("docker {CREATE} --name=work --constraint=node.hostname==node2 {options}"),
        )?;
        let remove = || run(first, "docker service rm work").map(drop);
        check_fault(first, text, Repair::AdviceThen(&remove))?;
    }
    fail_nightly_backup(second)?;
    lose_backup_repository(&cluster)?;
    wait_for_fault(first, "node node2 reports: the last nightly backup")?;
    wait_for_alert(&webhook, "firing backup node2")?;
    wait_for_alert(&webhook, "firing volume-backup node2/data")?;
    wait_for_fault(first, "the last backup of data on node2 failed").map(drop)
}

/// Sets the worker's clock wrong, and silences that for a while.
fn wrong_clock(manager: &Node, worker: &Node, webhook: &Webhook) -> Result<()> {
    const TEXT: &str = "the clock of this host is";
    worker.set_clock(300)?;
    wait_for_fault(manager, &format!("node node3 reports: {TEXT}"))?;
    wait_for_alert(webhook, "firing clock node3")?;
    // The doctor also checks the machine that runs the test, so its exit code says nothing about the clock.
    let doctor = || Ok::<_, anyhow::Error>(worker.skep_output(&["doctor"])?.stdout);
    let report = doctor()?;
    ensure!(report.contains(&format!("error clock: {TEXT}")), "{report}");
    let error = manager
        .skep_output(&["silence", "add", "clok", "node3"])?
        .refused()?;
    ensure!(
        error.contains("The swarm has: ") && error.contains("clock node3"),
        "{error}"
    );
    let check = |node: &Node| node.skep_output(&["status", "--check"]);
    check(manager)?.refused()?;

    run(manager, "skep silence add clock node3 --for 1h")?;
    for node in [manager, worker] {
        wait_until_healthy(node)?;
        let status = run(node, "skep status")?;
        ensure!(status.contains("silenced: clock node3"), "{status}");
    }
    check(manager)?.ok()?;
    let error = check(worker)?.refused()?;
    ensure!(error.contains("only a manager knows"), "{error}");
    let report = doctor()?;
    let is_silenced = report.contains(&format!("silenced clock: {TEXT}"));
    ensure!(is_silenced && !report.contains("error clock"), "{report}");
    let listed = run(manager, "skep silence ls")?;
    ensure!(listed.contains(TEXT), "{listed}");
    check_other_views(manager)?;

    run(manager, "skep silence rm clock node3")?;
    check_fault(manager, TEXT, Repair::By(&|| worker.set_clock(0)))
}

/// The metrics and the dashboard's data list the wrong clock only as silenced.
fn check_other_views(manager: &Node) -> Result<()> {
    // The dashboard's stream never ends, so the exit code means nothing.
    let curl = |options: &str| -> Result<String> {
        let line = format!("curl --silent --no-buffer --noproxy * --max-time 3 {options}");
        Ok(manager.exec(&Vec::from_iter(line.split(' ')))?.stdout)
    };
    run(manager, "skep metrics on")?;
    let shown = until("the silence in all views", TIMEOUT, || {
        let metrics = curl("http://127.0.0.1:7946/metrics/swarm")?;
        let is_silenced = metrics.contains(r#"skep_silence{check="clock",object="node3"} 1"#);
        ensure!(
            is_silenced && !metrics.contains("skep_health_issue{"),
            "{metrics}"
        );
        let stream = curl("--unix-socket /run/skep/docker.sock http://docker/skep/watch")?;
        ensure!(
            stream.contains(r#""findings":[],"health":"healthy""#) && stream.contains(r#""silenced":[{"#),
            "{stream}"
        );
        Ok(Some(()))
    });
    shown.map(drop)
}

/// Nodes of a test have no systemd. A script in the node's own mounts stands in for `systemctl`.
fn fail_nightly_backup(node: &Node) -> Result<()> {
    let script = r#"mountpoint -q /run; mkdir -p /run/systemd/system; mount -t tmpfs tmpfs /usr/local/sbin
        echo '#!/bin/sh
        case "$*" in *skep-backup*) echo failed;; *) exit 1;; esac' >/usr/local/sbin/systemctl
        chmod +x /usr/local/sbin/systemctl"#;
    node.exec(&["sh", "-ec", script])?.ok().map(drop)
}

/// Schedules backups of a volume on `node2`, and removes their repository.
fn lose_backup_repository(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    // Each node has its own /run, but all see this directory.
    let data = Path::new("/var/lib").join(cluster.directory().strip_prefix("/run")?);
    let repository = data.join("repository");
    let path = repository.to_str().context("the path is not UTF-8")?;
    node.skep(&["volume", "backup", "on", path, "--schedule", "* * * * *"])?;
    fs::remove_dir_all(&repository)?;
    let options = "--name=db --constraint=node.hostname==node2 --mount=src=data,dst=/data busybox sleep 3600";
    run(node, &format!("docker {CREATE} {options}")).map(drop)
}
