//! Tests a host with firewalld. The installation must say which ports firewalld closes, and which command
//! opens them. Containers on overlay networks must reach the outside and their DNS, even after firewalld
//! reloads or restarts.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::swarm::Docker;
use skep_tests::{Machine, until};

use super::{DEFAULT_TIMEOUT, Fixture, install};

/// The machine with firewalld, from the first test on.
const FIREWALLD_MACHINE: usize = 2;

/// The drop-in with which an administrator makes dockerd open its socket itself.
const OPTIONS: &str = "/etc/systemd/system/docker.service.d/own.conf";
const OWN_SOCKET: &str = "mkdir -p /etc/systemd/system/docker.service.d
printf '[Service]\nExecStart=\nExecStart=/usr/sbin/dockerd -H unix:///var/run/docker.sock\n' >/etc/systemd/system/docker.service.d/own.conf
systemctl daemon-reload
systemctl restart docker";

pub fn the_doctor_opens_the_ports_that_firewalld_closes(fixture: &Fixture) -> Result<()> {
    let machine = fixture.machine(FIREWALLD_MACHINE);
    // Docker uses firewalld only if it runs when Docker starts, and the installation restarts Docker.
    machine.sh("systemctl enable --now firewalld")?;
    machine.sh(OWN_SOCKET)?;
    let output = install(machine, "/root/skep.deb")?;
    expect_socket_remedy(machine, &output)?;
    ensure!(output.contains("error firewall-ports"), "{output}");
    let closed = findings(machine)?;
    let [closed] = closed.as_slice() else {
        anyhow::bail!("{closed:?}");
    };
    let remedy = closed["advice"]["explanation"].as_str().unwrap_or_default();
    let command = remedy.strip_prefix("for the address of each other node: ");
    let command = command.with_context(|| format!("{closed}"))?;
    for other in fixture
        .machines
        .all
        .iter()
        .filter(|other| other.number() != FIREWALLD_MACHINE)
    {
        machine.sh(&command.replace("ADDRESS", &other.address().to_string()))?;
    }
    Ok(())
}

/// Checks that the installation says that docker commands do not reach Skep, and names the file to change.
/// Also checks that the change works.
fn expect_socket_remedy(machine: &Machine, output: &str) -> Result<()> {
    let command =
        format!("sed -i 's|unix:///var/run/docker.sock|fd://|' '{OPTIONS}' && skep docker-socket on");
    ensure!(
        output.contains("error docker-socket") && output.contains(&format!("run: {command}")),
        "{output}"
    );
    let last = output.lines().rfind(|line| line.contains("docker"));
    ensure!(
        last.is_some_and(|line| line.ends_with("run: skep docker-socket on")),
        "{output}"
    );
    machine.sh(&format!("{command} && rm {OPTIONS}"))?;
    Ok(())
}

/// What the doctor has to say about the firewall.
fn findings(machine: &Machine) -> Result<Vec<Value>> {
    // The command fails if it finds an error.
    let output = machine.run(&["skep", "doctor", "--format", "json"])?.stdout;
    let mut report: Value = serde_json::from_str(&output).with_context(|| output.clone())?;
    let findings = report["findings"].as_array_mut().map(std::mem::take);
    let mut findings = findings.with_context(|| output.clone())?;
    findings.retain(|finding| {
        finding["id"]
            .as_str()
            .is_some_and(|id| id.starts_with("firewall"))
    });
    Ok(findings)
}

pub fn firewalld_lets_containers_out(fixture: &Fixture) -> Result<()> {
    let machine = fixture.machine(FIREWALLD_MACHINE);
    let network = [
        "network",
        "create",
        "--driver",
        "overlay",
        "--attachable",
        "walled",
    ];
    machine.docker_ok(&network)?;
    machine.docker_ok(&[
        "run",
        "--detach",
        "--name",
        "walled",
        "--network",
        "walled",
        "busybox",
        "sleep",
        "100000",
    ])?;
    let outside = fixture.machine(1);
    let server = [
        "run",
        "--detach",
        "--name",
        "outside",
        "--network",
        "host",
        "skep-test",
    ];
    outside.docker_ok(&server)?;
    let address = outside.address().to_string();
    let passes = |after: &str| {
        until(&format!("the way out {after}"), DEFAULT_TIMEOUT, || {
            let connect = [
                "exec",
                "walled",
                "nc",
                "-w",
                "1",
                &address,
                "80",
                "-e",
                "/bin/true",
            ];
            machine.docker_ok(&connect)?;
            machine.docker_ok(&["exec", "walled", "nslookup", "walled", "169.254.1.53"])?;
            Ok(Some(()))
        })
    };
    passes("at first")?;
    machine.sh("firewall-cmd --reload")?;
    passes("after a reload")?;
    machine.sh("systemctl restart firewalld")?;
    passes("after a restart")?;
    // Packets also pass while firewalld has no rules yet. Docker and Skep add theirs after that.
    until("a firewall without findings", DEFAULT_TIMEOUT, || {
        let found = findings(machine)?;
        ensure!(found.is_empty(), "{found:?}");
        Ok(Some(()))
    })?;
    machine.docker_ok(&["rm", "--force", "walled"])?;
    machine.docker_ok(&["network", "rm", "walled"])?;
    outside.docker_ok(&["rm", "--force", "outside"])?;
    Ok(())
}

/// After Skep is gone.
pub fn expect_rules_removed(fixture: &Fixture) -> Result<()> {
    let rules = fixture.machine(FIREWALLD_MACHINE).sh("nft list ruleset")?;
    ensure!(!rules.contains("skep"), "{rules}");
    Ok(())
}
