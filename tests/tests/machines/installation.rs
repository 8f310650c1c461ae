//! Installs and removes the package on hosts that differ from a default one. One machine. Each test begins and
//! ends without Skep, except the last, which also removes Docker.

use anyhow::{Context, Result, ensure};
use skep_tests::machines::{Machine, Machines};
use skep_tests::suite::{Test, slow};

use super::install;

pub const TESTS: &[Test<Machines>] = &[
    slow("installation_keeps_docker_user_first", keeps_docker_user_first),
    slow("installation_reads_options_of_a_stopped_docker", stopped_docker),
    slow("installation_refuses_a_second_default_socket", second_socket),
    slow("installation_edits_the_file_that_dockerd_reads", other_file).destructive(),
    slow("installation_obeys_policy_rc_d", obeys_policy),
    slow("installation_after_a_removal_resumes_backups", resumes_backups),
    slow("installation_is_purged_with_docker", is_purged_with_docker),
];

const PURGE: &str = "apt-get purge --yes skep";
/// Docker's unit allows only three starts in a minute.
const RESTART: &str = "systemctl reset-failed docker; systemctl restart docker.socket docker";
pub const ADVICE: &str = "docker commands do not reach Skep yet";
/// Only a rule in DOCKER-USER lets the two containers reach each other.
const TWO_NETWORKS: &str = "docker network create --subnet 10.91.0.0/24 a
docker network create --subnet 10.91.1.0/24 b
docker run --detach --name server --network a --ip 10.91.0.5 skep-test
docker run --detach --name client --network b busybox sleep 100000
iptables -I DOCKER-USER -s 10.91.0.0/23 -d 10.91.0.0/23 -j ACCEPT";

fn keeps_docker_user_first(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    for step in [
        &format!(r#"echo '{{"live-restore": true}}' >/etc/docker/daemon.json; {RESTART}; {TWO_NETWORKS}"#),
        "apt-get install --yes /root/skep.deb; skep docker-socket on",
        "systemctl restart docker",
        PURGE,
    ] {
        machine.sh(step)?;
        let request = machine.sh("docker exec client timeout 20 wget -q -O - http://10.91.0.5/");
        request.with_context(|| format!("after {step}"))?;
        let jumps = machine.sh("iptables -S FORWARD | grep --count -x -e '-A FORWARD -j DOCKER-USER'")?;
        ensure!(jumps == "1", "{jumps} jumps after {step}");
    }
    machine.sh("docker rm --force server client; docker network rm a b; iptables -D DOCKER-USER 1")?;
    machine
        .sh(&format!("rm /etc/docker/daemon.json; {RESTART}"))
        .map(drop)
}

fn stopped_docker(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    for (options, prepare, expected) in [
        (
            "--data-root /var/lib/docker/other",
            "docker swarm init",
            "active false",
        ),
        ("--live-restore", "true", "inactive true"),
    ] {
        restart_docker(machine, options)?;
        machine.sh(&format!("{prepare}; systemctl stop docker docker.socket"))?;
        install(machine, "/root/skep.deb")?;
        let format = "{{.Swarm.LocalNodeState}} {{.LiveRestoreEnabled}}";
        let state = machine.sh(&format!(
            "systemctl reset-failed; systemctl start docker; docker info --format '{format}'"
        ))?;
        ensure!(state == expected, "{options}: {state}");
        machine.sh(PURGE)?;
    }
    restart_docker(machine, "")
}

fn second_socket(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    restart_docker(machine, "-H unix:///var/run/docker.sock")?;
    let output = install(machine, "/root/skep.deb")?;
    ensure!(output.contains(ADVICE), "{output}");
    let refusal = machine.run(&["skep", "docker-socket", "on"])?.stderr;
    let remedy =
        "sed -i 's|unix:///var/run/docker.sock|fd://|' '/etc/default/docker' && skep docker-socket on";
    ensure!(refusal.contains(remedy), "{refusal}");
    machine.sh(remedy)?;
    machine.sh("docker version | grep Skep")?;
    machine.sh(PURGE)?;
    restart_docker(machine, "")
}

/// Also kills `skep shutdown` while its copy hides that file.
fn other_file(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let is_on = "grep '\"live-restore\": true' /root/docker.json && test ! -e /etc/docker/daemon.json";
    machine.upgrade_docker()?;
    machine.sh("echo '{\"debug\": false}' >/root/docker.json")?;
    restart_docker(machine, "--config-file /root/docker.json")?;
    install(machine, "/root/skep.deb")?;
    machine.sh(is_on)?;
    // dockerd is paused as soon as the copy is mounted, so that the command waits for the reload.
    machine.sh("systemctl stop --no-block docker
        dockerd=$(systemctl show --value --property MainPID docker)
        timeout 60 sh -c 'until test -L /run/skep-daemon.hidden; do :; done' && kill -STOP $dockerd
        systemctl kill --kill-who=control --signal=KILL docker
        kill -CONT $dockerd; systemctl stop docker")?;
    machine.sh(is_on)?;
    machine.sh("systemctl reset-failed docker; systemctl start docker")?;
    machine.sh(&format!("{PURGE}; ! grep live-restore /root/docker.json"))?;
    restart_docker(machine, "")
}

fn obeys_policy(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let dockerd = || machine.sh("systemctl show --value --property MainPID docker");
    let before = dockerd()?;
    machine.sh("printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d")?;
    let output = install(machine, "/root/skep.deb")?;
    ensure!(output.contains(ADVICE), "{output}");
    ensure!(dockerd()? == before, "Docker has restarted");
    machine.sh("systemctl start skep; skep docker-socket on; docker swarm init")?;
    machine.sh(PURGE)?;
    machine.sh("rm /usr/sbin/policy-rc.d")?;
    expect_nothing_left(machine)
}

fn resumes_backups(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    install(machine, "/root/skep.deb")?;
    machine.sh("test $(systemctl is-active skep-backup.timer) = inactive")?;
    machine.sh("systemctl enable --now skep-backup.timer; apt-get remove --yes skep")?;
    install(machine, "/root/skep.deb")?;
    machine.sh("systemctl is-active skep-backup.timer skep-docker.socket | grep -c -x active | grep -x 2")?;
    machine.sh(PURGE).map(drop)
}

fn is_purged_with_docker(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    install(machine, "/root/skep.deb")?;
    machine.sh("docker swarm init; apt-get remove --yes skep docker.io")?;
    machine.sh(PURGE)?;
    expect_nothing_left(machine)
}

fn restart_docker(machine: &Machine, options: &str) -> Result<()> {
    machine.sh(&format!("echo 'DOCKER_OPTS=\"{options}\"' >/etc/default/docker"))?;
    machine.sh(RESTART).map(drop)
}

fn expect_nothing_left(machine: &Machine) -> Result<()> {
    let left = machine.sh("{ ps -e -o comm; nft list tables; ip -o link; ls /var/lib; } | sed -n /skep/p")?;
    ensure!(left.is_empty(), "left behind: {left}");
    Ok(())
}
