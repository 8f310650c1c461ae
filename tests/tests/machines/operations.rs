//! Tests a swarm of real machines, which the scripts in `vagrant/` set up. Tasks and clients must not notice
//! when Docker or Skep restarts, or when Skep is upgraded or downgraded. Machines must come back after a
//! reboot and after a power cut.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use skep_model::feature_level::{LATEST, TEST_ONLY};
use skep_tests::client::{Background, count_by_host};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, Docker};
use skep_tests::{Machine, until};

use super::firewall::{firewalld_lets_containers_out, the_doctor_opens_the_ports_that_firewalld_closes};
use super::migrate_by_hand::deploy_database;
use super::{DEFAULT_TIMEOUT, Fixture, install, vagrant};

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "the_doctor_opens_the_ports_that_firewalld_closes",
        the_doctor_opens_the_ports_that_firewalld_closes,
    ),
    slow(
        "the_vagrant_scripts_make_a_swarm",
        the_vagrant_scripts_make_a_swarm,
    )
    .after_all(),
    slow("firewalld_lets_containers_out", firewalld_lets_containers_out)
        .after("the_vagrant_scripts_make_a_swarm"),
    slow(
        "docker_and_skep_restarts_cause_no_downtime",
        docker_and_skep_restarts_cause_no_downtime,
    )
    .after("the_vagrant_scripts_make_a_swarm"),
    slow("upgrades_cause_no_downtime", upgrades_cause_no_downtime).after("the_vagrant_scripts_make_a_swarm"),
    slow(
        "a_finished_upgrade_cannot_be_undone",
        a_finished_upgrade_cannot_be_undone,
    )
    .after("upgrades_cause_no_downtime"),
    slow(
        "machines_come_back_after_reboot_and_power_cut",
        machines_come_back_after_reboot_and_power_cut,
    )
    .after("the_vagrant_scripts_make_a_swarm"),
    slow(
        "skep_is_small_on_a_small_machine",
        skep_is_small_on_a_small_machine,
    )
    .after("the_vagrant_scripts_make_a_swarm"),
];

const INTERVAL: Duration = Duration::from_millis(20);
const OPERATIONS: &str = include_str!("../../../docs/guides/cron-jobs.md");
/// The max bytes that Skep may use on a machine with 1 GB, including kernel maps.
/// A run measures up to 78 MiB, of which the maps take 56. Each further thread of the agent adds 0.7 MiB.
const MAX_MEMORY: u64 = 82 << 20;

/// All requests that clients send while `work` is done must succeed, and no task may be replaced.
pub fn under_load(fixture: &Fixture, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let before = containers(fixture)?;
    // Through the first machine, to tasks on all of them.
    let url = format!("http://{}:8080/", fixture.machine(1).address());
    let load: Background =
        fixture
            .machines
            .client
            .start_get(&url, 100_000, INTERVAL, Duration::from_secs(10))?;
    let done = work();
    let replies = load.stop()?;
    done?;
    count_by_host(&replies)?;
    ensure!(replies.len() > 50, "only {} requests", replies.len());
    ensure!(containers(fixture)? == before, "a task was replaced");
    Ok(())
}

/// Ids of all running containers.
fn containers(fixture: &Fixture) -> Result<Vec<String>> {
    let list = |machine: &Machine| machine.docker_ok(&["ps", "--quiet", "--no-trunc"]);
    fixture.machines.on_all(list)
}

pub fn wait_until_all_nodes_respond(fixture: &Fixture) -> Result<()> {
    for machine in &fixture.machines.all {
        let url = format!("http://{}:8080/", machine.address());
        until(
            &format!("responses through {}", machine.name()),
            DEFAULT_TIMEOUT,
            || {
                let hosts = count_by_host(&fixture.machines.client.get(&url, 20)?)?;
                ensure!(hosts.len() == 3, "only {hosts:?}");
                Ok(Some(()))
            },
        )?;
    }
    Ok(())
}

fn the_vagrant_scripts_make_a_swarm(fixture: &Fixture) -> Result<()> {
    vagrant::prepare(&fixture.machines)?;
    let start = Instant::now();
    let output = fixture.machines.on_all(|machine| match machine.number() {
        1 => Ok(String::new()),
        _ => vagrant::provision(machine),
    })?;
    let around = "clients that use tcp://127.0.0.1:2375 reach the Docker Engine, not Skep";
    ensure!(output[2].contains(around), "{}", output[2]);
    vagrant::form_swarm(&fixture.machines)?;
    create_web(fixture)?;
    println!(
        "    from machines with Docker to a service that responds on three of them: {:.0} s",
        start.elapsed().as_secs_f64()
    );
    documented_stack_file_is_accepted(fixture.machine(1))?;
    deploy_database(fixture.machine(1))
}

/// Makes a swarm of three managers, with the service `web` on port 8080.
pub fn make_swarm(fixture: &Fixture) -> Result<()> {
    let first = fixture.machine(1);
    first.docker_ok(&["swarm", "init"])?;
    let output = first.docker_ok(&["swarm", "join-token", "manager"])?;
    let line = output.lines().find(|line| line.contains("docker swarm join"));
    let line = line
        .with_context(|| format!("no line to paste: {output}"))?
        .trim();
    for number in 2..=3 {
        fixture.machine(number).sh(line)?;
    }
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    create_web(fixture)
}

/// Creates the service `web` on port 8080, and waits until it responds on every machine.
fn create_web(fixture: &Fixture) -> Result<()> {
    fixture.machine(1).docker_ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
        "--publish",
        "8080:80",
        "skep-test",
    ])?;
    wait_until_all_nodes_respond(fixture)
}

/// The machine's CLI is the oldest that is supported.
fn documented_stack_file_is_accepted(machine: &Machine) -> Result<()> {
    let lines = OPERATIONS
        .lines()
        .skip_while(|line| !line.starts_with("    version: "));
    let file: Vec<&str> = lines.map_while(|line| line.strip_prefix("    ")).collect();
    ensure!(file.len() > 5, "no stack file in the documentation: {file:?}");
    machine.sh(&format!(
        "cat >/root/stack.yml <<'END'\n{}\nEND\ndocker stack deploy --resolve-image never --compose-file /root/stack.yml documented",
        file.join("\n")
    ))?;
    let jobs = machine.sh("skep cron ls && docker stack rm documented")?;
    ensure!(jobs.contains("documented_backup"), "{jobs}");
    Ok(())
}

fn docker_and_skep_restarts_cause_no_downtime(fixture: &Fixture) -> Result<()> {
    let machine = fixture.machine(3);
    let container = machine.docker_ok(&[
        "run",
        "--detach",
        "--volume",
        "/var/run/docker.sock:/var/run/docker.sock",
        "busybox",
        "sleep",
        "100000",
    ])?;
    let reaches_skep = || -> Result<()> {
        let pid = machine.docker_ok(&["inspect", "--format", "{{.State.Pid}}", &container])?;
        let socket = format!("/proc/{pid}/root/var/run/docker.sock");
        let nodes = machine.sh(&format!(
            "curl --silent --fail --unix-socket {socket} http://docker/nodes"
        ))?;
        ensure!(nodes.contains("machine3"), "{nodes}");
        Ok(())
    };
    reaches_skep()?;
    under_load(fixture, || {
        machine.sh("systemctl restart docker")?;
        fixture.machine(2).sh("systemctl restart skep")?;
        machine.sh("systemctl restart skep && docker node ls")?;
        Ok(())
    })?;
    reaches_skep()?;
    machine.docker_ok(&["rm", "--force", &container])?;
    Ok(())
}

pub fn wait_for_level(machine: &Machine, text: &str) -> Result<()> {
    until(text, DEFAULT_TIMEOUT, || {
        let output = machine.sh("skep upgrade status")?;
        ensure!(output.contains(text), "{output}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn upgrades_cause_no_downtime(fixture: &Fixture) -> Result<()> {
    wait_for_level(
        fixture.machine(1),
        &format!("level {LATEST}, the newest that its nodes know"),
    )?;
    under_load(fixture, || {
        install(fixture.machine(3), "/root/skep-next.deb")?;
        install(fixture.machine(3), "/root/skep.deb")?;
        swarm::wait_for_nodes(fixture.machine(1), 3, DEFAULT_TIMEOUT)?;
        // All at the same time, as unattended-upgrades does it.
        fixture
            .machines
            .on_all(|machine| install(machine, "/root/skep-next.deb"))?;
        swarm::wait_for_nodes(fixture.machine(1), 3, DEFAULT_TIMEOUT)?;
        Ok(())
    })?;
    wait_for_level(
        fixture.machine(2),
        &format!("level {LATEST}; every node knows level {TEST_ONLY}"),
    )
}

fn a_finished_upgrade_cannot_be_undone(fixture: &Fixture) -> Result<()> {
    let machine = fixture.machine(2);
    machine.sh("skep upgrade finish")?;
    wait_for_level(
        machine,
        &format!("level {TEST_ONLY}, the newest that its nodes know"),
    )?;
    under_load(fixture, || {
        let refused = install(machine, "/root/skep.deb");
        let Err(error) = refused else {
            bail!("the older version was installed")
        };
        ensure!(
            format!("{error:#}").contains(&format!("level {TEST_ONLY}")),
            "{error:#}"
        );
        machine.sh("docker node ls && systemctl is-active skep")?;
        Ok(())
    })
}

fn machines_come_back_after_reboot_and_power_cut(fixture: &Fixture) -> Result<()> {
    fixture.machine(2).reboot()?;
    swarm::wait_for_nodes(fixture.machine(2), 3, DEFAULT_TIMEOUT)?;
    let rows = swarm::nodes(fixture.machine(2))?;
    let leader = rows.iter().position(|[_, _, role]| role == "Leader");
    let leader = &rows[leader.context("no leader")?][0];
    let leader = fixture
        .machines
        .all
        .iter()
        .find(|machine| machine.name() == leader);
    let leader = leader.context("the leader is none of the machines")?;
    leader.cut_power()?;
    let other = fixture
        .machines
        .all
        .iter()
        .find(|machine| machine.number() != leader.number());
    let other = other.context("there is another machine")?;
    swarm::wait_for_nodes(other, 2, DEFAULT_TIMEOUT)?;
    swarm::wait_for_replicas(other, "web", "3/3", DEFAULT_TIMEOUT)?;
    let down = format!("node {} is down", leader.name());
    check_fault_among_others(other, &down, Repair::By(&|| leader.start()))?;
    swarm::wait_for_nodes(leader, 3, DEFAULT_TIMEOUT)?;
    // Its tasks moved to the others, so an update spreads them again.
    leader.docker_ok(&["service", "update", "--quiet", "--force", "web"])?;
    wait_until_all_nodes_respond(fixture)
}

/// Measures the memory that the agent and the relay have allocated, and the kernel's maps that they hold. The
/// program's relocated constants are read-only and do not count: they take 5.5 MiB for each process of a debug
/// build.
fn skep_is_small_on_a_small_machine(fixture: &Fixture) -> Result<()> {
    let machine = fixture.machine(3);
    let taken = machine.sh(
        "for pid in $(pgrep -x skep); do
           awk '/^[0-9a-f]+-/ { mode = $2 } /^Anonymous/ && mode ~ /w/ { print $2 * 1024 }' /proc/$pid/smaps
           cat /proc/$pid/fdinfo/* 2>/dev/null | awk '/^memlock/ { bytes = $2 } /^map_id/ { if (!seen[$2]++) print bytes }'
         done",
    )?;
    let taken: u64 = taken
        .lines()
        .filter_map(|line| line.trim().parse::<u64>().ok())
        .sum();
    println!("    Skep takes {} MiB of 1 GiB", taken >> 20);
    ensure!(taken > 0 && taken < MAX_MEMORY, "Skep takes {} MiB", taken >> 20);
    Ok(())
}
