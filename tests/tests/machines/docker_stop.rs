//! Tests that a stop of Docker ends its containers, and that nothing else does. One machine, with the newest Engine.

use anyhow::{Context, Result, ensure};
use skep_tests::client::count_by_host;
use skep_tests::suite::{Test, slow};
use skep_tests::{Machine, Machines, swarm, until};

use super::{DEFAULT_TIMEOUT, install};

pub const TESTS: &[Test<Machines>] = &[
    slow(
        "only_a_stop_of_docker_ends_containers",
        only_a_stop_of_docker_ends_containers,
    ),
    slow(
        "every_stop_of_docker_is_graceful",
        every_stop_of_docker_is_graceful,
    ),
    slow(
        "tasks_return_after_a_stop_of_docker",
        tasks_return_after_a_stop_of_docker,
    ),
    slow(
        "tasks_on_an_old_data_root_are_reported",
        tasks_on_an_old_data_root_are_reported,
    )
    .after("tasks_return_after_a_stop_of_docker"),
    slow("tasks_that_start_during_a_stop_return", start_during_a_stop)
        .after("tasks_return_after_a_stop_of_docker"),
];

/// systemd refuses a fourth start within a minute, unless the unit is reset.
pub const START: &str = "systemctl reset-failed docker; systemctl start docker";
/// Runs the scripts of the packages as their upgrade does.
pub const UPGRADE: &str = "dpkg-reconfigure containerd docker.io";
/// The new directory is inside the old one, because only that file system can hold overlays.
pub const COPY_DATA_ROOT: &str = "cd /var/lib/docker; mkdir .new; cp -ax * .new
echo DOCKER_OPTS=--data-root=/var/lib/docker/.new >/etc/default/docker";
/// Prints the ids of the containers' main processes, without asking Docker.
pub const PROCESSES: &str = r"grep -lsP '^NSpid:.*\d\t1$' /proc/[0-9]*/status | cut -d/ -f3";

/// The container needs its own stop signal, and longer to stop than Docker's default of 10 s.
const RUN_PLAIN: &str = "docker run --detach --name plain --restart unless-stopped --volume /root/out:/out \
    --stop-signal USR1 --stop-timeout 60 busybox \
    sh -c 'trap \"sleep 12; touch /out/clean; exit\" USR1; touch /out/ready; while :; do sleep 1; done'";

pub fn build_fixture(machines: Machines) -> Result<Machines> {
    let machine = machines.machine(1);
    machine.upgrade_docker()?;
    machine.sh(RUN_PLAIN)?;
    let before = machine.sh(PROCESSES)?;
    install(machine, "/root/skep.deb")?;
    ensure!(
        !before.is_empty() && machine.sh(PROCESSES)? == before,
        "the installation ended a container"
    );
    Ok(machines)
}

pub fn wait_for(machine: &Machine, script: &str) -> Result<()> {
    until(script, DEFAULT_TIMEOUT, || machine.sh(script).map(Some)).map(drop)
}

fn only_a_stop_of_docker_ends_containers(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let before = machine.sh(PROCESSES)?;
    for script in [
        "systemctl restart docker",
        "systemctl kill --kill-who=main --signal=KILL docker",
        "systemctl kill --kill-who=main --signal=TERM docker",
        UPGRADE,
        "skep docker-socket off",
        // The administrator's own live-restore keeps its meaning.
        r#"echo '{"live-restore": true}' >/etc/docker/daemon.json; skep docker-socket on; systemctl stop docker"#,
        "skep docker-socket off; rm /etc/docker/daemon.json; skep docker-socket on",
    ] {
        machine.sh(script)?;
        wait_for(machine, &format!("{START}; docker exec plain true"))?;
        ensure!(machine.sh(PROCESSES)? == before, "a container ended: {script}");
    }
    Ok(())
}

fn every_stop_of_docker_is_graceful(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    // With a hung dockerd, the stop takes longer than this timeout.
    machine.sh(
        r"mkdir -p /etc/systemd/system/docker.service.d; cd /etc/systemd/system/docker.service.d
        printf '[Service]\nTimeoutStopSec=25\n' >timeout.conf; systemctl daemon-reload",
    )?;
    for script in [
        "systemctl stop skep docker.socket docker containerd; ! grep /merged /proc/mounts",
        "systemctl stop containerd; systemctl stop docker",
        "docker pause $(docker run --detach busybox sleep 1000)
        systemctl kill --kill-who=main --signal=STOP docker; systemctl stop docker",
        // A failed restart leaves the containers running, and the unit without a stop command.
        "cp /etc/docker/daemon.json /root; echo '{' >/etc/docker/daemon.json; ! systemctl restart docker
        until systemctl is-failed docker; do sleep 1; done; test ! -e /root/out/clean
        systemctl stop docker; mv /root/daemon.json /etc/docker",
    ] {
        wait_for(machine, "rm /root/out/ready")?;
        machine.sh(script)?;
        expect_stopped(machine).context(script)?;
        machine.sh("rm /root/out/clean").context(script)?;
        machine.sh(&format!("systemctl start skep; {START}"))?;
        wait_for(machine, "docker exec plain true")?;
    }
    // Without live-restore in the file, a restart is a stop.
    wait_for(machine, "rm /root/out/ready")?;
    machine
        .sh("cp /etc/docker/daemon.json /root; echo {} >/etc/docker/daemon.json; systemctl restart docker")?;
    wait_for(machine, "docker exec plain true")?;
    machine.sh("rm /root/out/clean; mv /root/daemon.json /etc/docker; systemctl reload docker")?;
    wait_for(machine, "docker info | grep 'Live Restore Enabled: true'")
}

fn expect_stopped(machine: &Machine) -> Result<()> {
    let left = machine.sh(PROCESSES)?;
    ensure!(left.is_empty(), "containers still run: {left}");
    // The status makes the agent call the Engine.
    machine.run(&["skep", "status"])?;
    machine.sh("! pgrep -x dockerd").map(drop)
}

/// Except for `web`, the tasks exit with 0 when they are stopped.
pub const DEPLOY: &str = r#"docker rm --force plain; docker swarm init
create() { docker service create --detach --no-resolve-image --name "$@"; }
server='trap "exit 0" TERM; while :; do sleep 1; done'
create web --publish 8080:80 skep-test
create db --restart-condition on-failure --restart-max-attempts 1 --mount src=data,dst=/data busybox sh -c "$server"
create once --restart-condition none busybox sh -c "$server"
create job --mode replicated-job busybox sh -c "$server"
create done --mode replicated-job busybox true"#;

pub fn wait_for_tasks(machine: &Machine, services: &str) -> Result<()> {
    wait_for(
        machine,
        &format!(
            r#"test "$(docker ps --format '{{{{.Names}}}}' | cut -d. -f1 | sort | xargs)" = '{services}'"#
        ),
    )?;
    swarm::wait_for_replicas(machine, "web", "1/1", DEFAULT_TIMEOUT).map(drop)
}

fn tasks_return_after_a_stop_of_docker(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    machine.sh(DEPLOY)?;
    wait_for(machine, "docker service ps done | grep Complete")?;
    wait_for_tasks(machine, "db job once web")?;
    for script in [
        "systemctl stop docker",
        "systemctl stop skep; systemctl stop docker; systemctl start skep",
    ] {
        machine.sh(script)?;
        expect_stopped(machine)?;
        machine.sh(START)?;
        wait_for_tasks(machine, "db job web").context(script)?;
        count_by_host(
            &machines
                .client
                .get(&format!("http://{}:8080/", machine.address()), 3)?,
        )?;
    }
    machine.reboot()?;
    wait_for_tasks(machine, "db job web")?;
    machine.sh("docker service ps --no-trunc once | grep 'Docker was stopped'")?;
    machine
        .sh("test $(docker service ps --quiet done | wc -l) = 1")
        .map(drop)
}

fn tasks_on_an_old_data_root_are_reported(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    let is_reported = "skep status --format json | grep 'data root has changed.*: db.1\"'";
    machine.sh(&format!("! {is_reported}"))?;
    machine.sh("echo row >/var/lib/docker/volumes/data/_data/rows")?;
    machine.sh(&format!("{COPY_DATA_ROOT}; systemctl restart docker"))?;
    wait_for(machine, is_reported)?;
    machine.sh("systemctl stop docker")?;
    expect_stopped(machine)?;
    machine.sh(START)?;
    wait_for_tasks(machine, "db job web")?;
    machine.sh(&format!("! {is_reported}")).map(drop)
}

fn start_during_a_stop(machines: &Machines) -> Result<()> {
    let machine = machines.machine(1);
    for pause in ["0", "0.3", "0.6", "1"] {
        machine.sh(&format!(
            r#"docker service create --detach --no-resolve-image --name late --replicas 4 --restart-condition on-failure \
                busybox sh -c 'trap "exit 0" TERM; while :; do sleep 1; done'
            sleep {pause}; systemctl stop docker; {START}"#
        ))?;
        swarm::wait_for_replicas(machine, "late", "4/4", DEFAULT_TIMEOUT).context(pause)?;
        machine
            .sh("! docker service ps late | grep Complete")
            .context(pause)?;
        machine.sh("docker service rm late")?;
        wait_for(machine, "! docker ps --all | grep ' late\\.'")?;
    }
    Ok(())
}
