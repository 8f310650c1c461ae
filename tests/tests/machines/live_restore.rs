//! Tests that containers work after each kind of restart of Docker, on Engine 20.10 without `live-restore` and on the
//! newest Engine with it. One machine, whose Engine is upgraded and downgraded.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, Machines, until};

use super::abilities::{ABILITIES, RUN, expect_abilities, upgrade_engine};
use super::docker_stop::{DEPLOY, PROCESSES, START, wait_for, wait_for_tasks};
use super::installation::ADVICE;
use super::{DEFAULT_TIMEOUT, install};

pub const TESTS: &[Test<Machines>] = &[
    slow("live_restore_stays_off_before_26", installation),
    slow("live_restore_is_not_needed_for_tasks_to_return", restarts)
        .after("live_restore_stays_off_before_26"),
    slow("live_restore_is_turned_off_by_an_upgrade", upgrade)
        .after("live_restore_is_not_needed_for_tasks_to_return"),
    slow("live_restore_follows_the_engine", newer_engine).after("live_restore_is_turned_off_by_an_upgrade"),
];

const TASKS: &str = "db job web";
const RESTART: &str = "systemctl reset-failed docker; systemctl restart docker";

fn expect_live_restore(machine: &Machine, is_on: bool) -> Result<()> {
    let shown = machine.sh("docker info --format '{{.LiveRestoreEnabled}}'")?;
    let stored = machine.sh("grep -s live-restore /etc/docker/daemon.json || true")?;
    ensure!(
        shown == is_on.to_string() && stored.is_empty() != is_on,
        "{shown}, {stored}"
    );
    Ok(())
}

/// No task that Docker has ended may count as complete or as failed.
fn expect_no_results(machine: &Machine) -> Result<()> {
    let history = machine.sh("docker service ps --format '{{.Name}} {{.CurrentState}} {{.Error}}' db job")?;
    ensure!(
        !history.contains("Complete") && !history.contains("Failed"),
        "{history}"
    );
    Ok(())
}

/// Waits until the status has a finding with this id and this text, and returns its advice.
fn wait_for_finding(machine: &Machine, id: &str, text: &str) -> Result<Value> {
    let found = until(id, DEFAULT_TIMEOUT, || {
        let status: Value = serde_json::from_str(&machine.sh("skep status --format json")?)?;
        let mut findings = status["findings"].as_array().into_iter().flatten();
        let finding = findings.find(|one| one["id"] == id && one["text"].to_string().contains(text));
        Ok(Some(
            finding.with_context(|| status["findings"].to_string())?["advice"].clone(),
        ))
    });
    found.map(|(advice, _)| advice)
}

fn follow(machine: &Machine, id: &str, advice: &Value) -> Result<()> {
    machine.sh(advice["command"].as_str().context("no command")?)?;
    wait_for(machine, &format!("! skep status --format json | grep '\"{id}\"'"))
}

fn installation(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    machine.sh(&format!(
        "{RUN}; docker run --detach --init --rm --name brief busybox sleep 100000
        docker pause $(docker run --detach --init --name idle busybox sleep 100000)"
    ))?;
    let before = machine.sh(PROCESSES)?;
    let output = install(machine, "/root/skep.deb")?;
    ensure!(output.contains(ADVICE), "{output}");
    let status = machine.sh("skep status")?;
    ensure!(
        status.contains("run: skep docker-socket on") && !status.contains("swarm init"),
        "{status}"
    );
    let refusal = machine.run(&["skep", "docker-socket", "on"])?.refused()?;
    ensure!(refusal.contains("--rm: brief"), "{refusal}");
    ensure!(machine.sh(PROCESSES)? == before, "a container ended");

    let output = machine.sh("skep docker-socket on --yes")?;
    ensure!(
        output.contains("start again: a-sidecar, brief, idle, plain"),
        "{output}"
    );
    machine.sh("docker version | grep Skep; docker ps --all --filter name=idle | grep Exited")?;
    expect_live_restore(machine, false)?;
    expect_abilities(machine)?;
    machine.sh("docker stop plain a-sidecar").map(drop)
}

/// `db` has one restart attempt, and its task and that of `job` exit with 0 when they are stopped.
fn restarts(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    machine.sh(DEPLOY.trim_start_matches("docker rm --force plain; "))?;
    wait_for(machine, "docker service ps done | grep Complete")?;
    wait_for_tasks(machine, "db job once web")?;
    crash_with_overlay_containers(machine)?;
    for script in [
        RESTART,
        "systemctl kill --kill-who=main --signal=KILL docker",
        "pid=$(systemctl show --value --property MainPID docker); kill $pid; while kill -0 $pid; do sleep 0.1; done",
        "systemctl stop skep; systemctl kill --kill-who=main --signal=KILL docker; sleep 5; systemctl start skep",
        "skep docker-socket off; skep docker-socket on",
        "apt-get remove --yes skep; test $(docker ps --quiet | wc -l) = 3
        apt-get install --yes /root/skep.deb; skep docker-socket on",
    ] {
        let before = machine.sh("systemctl reset-failed docker; docker ps --quiet --filter name=^db")?;
        machine.sh(script)?;
        wait_for(
            machine,
            &format!("{START}; docker ps --quiet --filter name=^db | grep -v {before}"),
        )?;
        wait_for_tasks(machine, TASKS).context(script)?;
        expect_no_results(machine).context(script)?;
    }
    Ok(())
}

/// Docker ends such containers at its next start, and does not call the network driver for that.
fn crash_with_overlay_containers(machine: &Machine) -> Result<()> {
    machine.sh("docker network create --driver overlay --attachable overlay
        for n in 1 2 3; do docker run --detach --init --name ov$n --restart always --network overlay -p 909$n:80 skep-test; done")?;
    for _ in 0..2 {
        machine.sh("systemctl reset-failed docker; systemctl kill --kill-who=main --signal=KILL docker")?;
        wait_for(
            machine,
            "docker run --rm --network overlay busybox sh -ec 'for n in 1 2 3; do wget -qO- http://ov$n/; done'",
        )?;
        wait_for_tasks(machine, "db job ov1 ov2 ov3 web")?;
    }
    machine.sh("docker rm --force ov1 ov2 ov3")?;
    // Only `web` has an endpoint.
    wait_for(
        machine,
        r"test $(ip -o link | grep -c ' skep[0-9a-f]\{10\}@') = 1",
    )
}

fn upgrade(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    // The state that an earlier package has left. Its unit had no hook for Docker's start.
    machine.sh(&format!(
        r#"docker start plain a-sidecar
        sed -i /before-docker/d /usr/lib/systemd/system/docker.service.d/skep.conf
        sed -i 's/^# live-restore.*/# live-restore was off before./' /etc/systemd/system/docker.socket.d/skep.conf
        echo '{{"live-restore": true}}' >/etc/docker/daemon.json
        systemctl daemon-reload; systemctl reload docker; sleep 1; {RESTART}
        skep doctor | grep 'warning docker-live-restore'"#
    ))?;
    let before = machine.sh(PROCESSES)?;
    install(machine, "/root/skep-next.deb")?;
    expect_live_restore(machine, false)?;
    let advice = wait_for_finding(machine, "docker-health-checks", "checks of plain")?;
    follow(machine, "docker-health-checks", &advice)?;
    ABILITIES
        .lines()
        .take(2)
        .try_for_each(|line| wait_for(machine, line))?;
    ensure!(machine.sh(PROCESSES)? == before, "a container ended");
    machine.sh("test $(systemctl show --value --property NeedDaemonReload docker.socket) = no")?;
    machine.sh("docker stop plain a-sidecar").map(drop)
}

fn newer_engine(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    upgrade_engine(machine)?;
    expect_live_restore(machine, true)?;
    wait_for_tasks(machine, TASKS)?;
    machine.sh("docker start plain a-sidecar")?;
    let before = machine.sh(PROCESSES)?;
    machine.sh(&format!(
        r#"echo '{{"live-restore": true, "bip": "10.99.0.1/24", "log-opts": {{"max-size": "1m"}}}}' >/etc/docker/daemon.json
        {RESTART}"#
    ))?;
    expect_abilities(machine)?;
    ensure!(machine.sh(PROCESSES)? == before, "a container ended");
    wait_for_finding(machine, "docker-pending", "tasks of db, web")?;
    let advice = wait_for_finding(machine, "docker-pending", "bip")?;
    follow(machine, "docker-pending", &advice["last_resort"])?;
    wait_for_tasks(machine, TASKS)?;
    machine.sh(
        "ip address show docker0 | grep 10.99.0.1/24; docker inspect $(docker ps --quiet) | grep max-size",
    )?;

    machine.sh(&format!("mv /usr/sbin/dockerd.old /usr/sbin/dockerd; {RESTART}"))?;
    expect_live_restore(machine, false)?;
    wait_for_tasks(machine, TASKS)?;
    expect_no_results(machine)
}
