//! Follows docs/getting-started.md on three machines that have only Docker. Every command of the page runs
//! as it is written. The test server stands in for nginx, and Let's Encrypt is unreachable.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, gate};
use skep_tests::swarm::{self, Docker};
use skep_tests::{Machine, Machines, until};

use super::{DEFAULT_TIMEOUT, boot_bare, package};

pub const TESTS: &[Test<Machines>] = &[gate("getting_started_works", getting_started_works)];

const PAGE: &str = include_str!("../../../docs/getting-started.md");
/// The page says to repeat a command with this comment until its output has the text that follows.
const REPEAT: &str = "# repeat until it shows ";
/// These commands only check something. They may fail briefly, because the test types faster than a person.
const CHECKS: [&str; 2] = ["curl ", "skep test "];

/// Boots the machines, and gives them the package and the image that the page names.
pub fn build_fixture() -> Result<Machines> {
    let package = package("SKEP_PACKAGE")?;
    let machines = boot_bare(&[0; 3])?;
    machines.on_all(|machine| {
        machine.put(&package, "/root/skep_VERSION_amd64.deb")?;
        machine.docker_ok(&["tag", "skep-test", "nginx:alpine"])
    })?;
    Ok(machines)
}

fn getting_started_works(machines: &Machines) -> Result<()> {
    let blocks = code_blocks();
    let [
        install,
        stack,
        deploy,
        https,
        acme,
        token,
        spread,
        floating_ip,
        requests,
        check,
    ] = blocks[..]
    else {
        bail!("the page has other code blocks than this test expects: {blocks:#?}");
    };
    let first = machines.machine(1);
    run_block(first, install)?;
    first.sh(&format!("cat >/root/site.yml <<'END'\n{stack}END"))?;
    for block in [deploy, https] {
        let output = run_block(first, block)?;
        ensure!(output.contains(r#""hostname""#), "no task responded: {output}");
    }
    run_block(first, acme)?;

    add_hosts(machines, install, token)?;
    run_block(first, spread)?;
    let nodes = task_nodes(first)?;
    ensure!(nodes.len() == 3, "the tasks run only on {nodes:?}");

    run_block(first, floating_ip)?;
    switch_a_host_off(machines, requests, check)
}

fn add_hosts(machines: &Machines, install: &str, token: &str) -> Result<()> {
    let install = install
        .lines()
        .next()
        .context("no command installs the package")?;
    machines.on_all(|machine| match machine.number() {
        1 => Ok(String::new()),
        _ => run(machine, install),
    })?;
    let output = run_block(machines.machine(1), token)?;
    let join = output.lines().find(|line| line.contains("docker swarm join"));
    let join = join.with_context(|| format!("no join command: {output}"))?;
    for machine in &machines.all[1..] {
        run(machine, join)?;
    }
    swarm::wait_for_nodes(machines.machine(1), 3, DEFAULT_TIMEOUT).map(drop)
}

fn switch_a_host_off(machines: &Machines, requests: &str, check: &str) -> Result<()> {
    wait_for_responses(machines, requests)?;
    let (active, _) = until("an active node", DEFAULT_TIMEOUT, || {
        let table = run(machines.machine(1), "skep floating-ip ls")?;
        let active_node = table.lines().nth(1).and_then(|row| row.split_whitespace().nth(1));
        Ok(machines
            .all
            .iter()
            .find(|machine| Some(machine.name()) == active_node))
    })?;
    let remaining = machines.machine(active.number() % 3 + 1);
    active.cut_power()?;
    wait_for_responses(machines, requests)?;
    until("the replacement of the lost tasks", DEFAULT_TIMEOUT, || {
        Ok((!task_nodes(remaining)?.contains(active.name())).then_some(()))
    })?;
    swarm::wait_for_replicas(remaining, "site_web", "3/3", DEFAULT_TIMEOUT)?;
    run_block(remaining, check)?;
    let down = format!("node {} is down", active.name());
    check_fault_among_others(remaining, &down, Repair::By(&|| active.start()))?;
    swarm::wait_for_nodes(active, 3, DEFAULT_TIMEOUT).map(drop)
}

/// Waits until the tutorial's site responds at its floating IP.
pub fn wait_for_site(machines: &Machines) -> Result<()> {
    let requests = code_blocks()
        .into_iter()
        .find(|block| block.starts_with("while "));
    wait_for_responses(machines, requests.context("the page has no loop of requests")?)
}

/// Runs the page's loop on the client, until it prints the status 200 five times in a row.
fn wait_for_responses(machines: &Machines, script: &str) -> Result<()> {
    // An empty environment keeps curl from using a proxy.
    let arguments = ["env", "--ignore-environment", "sh", "-c", script];
    let mut requests = machines.client.start_program(&arguments)?;
    until("responses from the floating IP", DEFAULT_TIMEOUT, || {
        for _ in 0..5 {
            let status = requests.line()?;
            ensure!(status == "200\n", "the status is {status:?}");
        }
        Ok(Some(()))
    })
    .map(drop)
}

/// Returns the names of the nodes on which the site's tasks are meant to run.
fn task_nodes(machine: &Machine) -> Result<BTreeSet<String>> {
    let names =
        machine.sh("docker service ps --filter desired-state=running --format '{{.Node}}' site_web")?;
    Ok(names.lines().map(String::from).collect())
}

/// Returns the contents of the page's fenced code blocks, except the `text` blocks, which show output.
fn code_blocks() -> Vec<&'static str> {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .filter_map(|(language, code)| (language != "text").then_some(code))
        .collect()
}

/// Runs each line of a block, and returns the output of the last one.
fn run_block(machine: &Machine, block: &str) -> Result<String> {
    let mut output = String::new();
    for line in block.lines() {
        let expected = line.split_once(REPEAT).map(|(_, text)| text);
        if expected.is_none() && !CHECKS.iter().any(|check| line.starts_with(check)) {
            output = run(machine, line)?;
            continue;
        }
        (output, _) = until(line, DEFAULT_TIMEOUT, || {
            let output = run(machine, line)?;
            ensure!(expected.is_none_or(|text| output.contains(text)), "{output}");
            Ok(Some(output))
        })?;
    }
    Ok(output)
}

/// Runs a command in the machine's own cgroup, as a login shell does. Only processes in that cgroup can
/// connect to the machine's published ports.
pub fn run(machine: &Machine, line: &str) -> Result<String> {
    let unit = ["systemd-run", "--quiet", "--pipe", "--wait", "--uid=root"];
    let shell = ["--working-directory=/root", "sh", "-ec", line];
    machine.run(&[&unit[..], &shell].concat())?.ok()
}
