//! Creates the fault behind each alert, and repairs it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use rcgen::{CertificateParams, KeyPair};
use serde_json::Value;
use skep_tests::client::Background;
use skep_tests::{Cluster, Node, swarm, until, workspace};

use super::{ADDRESS, Roles};
use crate::DEFAULT_TIMEOUT;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Only the first node can start containers all the time.
const ON_FIRST_NODE: &str = "node.hostname==node1";
/// UDP port of the service that finds no node.
const PORT: &str = "8099";
/// Drops all traffic between a node and its managers.
const TO_MANAGERS: &str = "-p tcp -m multiport --ports 2377 -j DROP";
/// This file makes the fake CPU statistics show a busy host.
const BUSY: &str = "/run/busy";

fn sh(node: &Node, script: &str) -> Result<()> {
    node.exec(&["sh", "-ec", script])?.ok().map(drop)
}

fn create(first: &Node, name: &str, options: &[&str]) -> Result<()> {
    let create = ["service", "create", "--quiet", "--detach", "--name", name];
    first.docker_ok(&[&create[..], options].concat()).map(drop)
}

/// The node gets a certificate that lasts an hour. All later ones last 90 days.
pub fn short_lived_certificate(Roles { first, cut, .. }: Roles) -> Result<()> {
    let expiry = |time: &str| first.docker_ok(&["swarm", "update", "--cert-expiry", time]);
    expiry("1h")?;
    swarm::demote(first, cut, DEFAULT_TIMEOUT)?;
    first.docker_ok(&["node", "promote", cut.name()])?;
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    until("a third manager", DEFAULT_TIMEOUT, || {
        let manages = cut.docker_ok(&["info", "--format", "{{.Swarm.ControlAvailable}}"])?;
        Ok((manages == "true").then_some(()))
    })?;
    expiry("2160h").map(drop)
}

/// Creates two services that are updated later.
pub fn healthy_services(first: &Node) -> Result<()> {
    for (name, then) in [("paused", "pause"), ("undone", "rollback")] {
        let options = [
            "--constraint",
            ON_FIRST_NODE,
            "--update-monitor",
            "1s",
            "--rollback-monitor",
            "1s",
        ];
        let options = [&options[..], &["--update-failure-action", then, "skep-test"]].concat();
        create(first, name, &options)?;
    }
    for name in ["paused", "undone"] {
        swarm::wait_for_replicas(first, name, "1/1", DEFAULT_TIMEOUT)?;
    }
    Ok(())
}

/// Gives the node's agent fake CPU statistics until the result is dropped. Real load would harm whatever else
/// this machine does.
pub fn fake_cpu_stats(first: &Node) -> Result<Background> {
    let script = workspace().join("tests/tests/clients/processors.py");
    let program = first.start_program(&["python3", &script.display().to_string(), "/run/stat", BUSY])?;
    until("the processors", DEFAULT_TIMEOUT, || {
        sh(first, "test -s /run/stat && mount --bind /run/stat /proc/stat").map(Some)
    })?;
    Ok(program)
}

/// Fakes busy CPUs and low memory, for the same reason.
pub fn fake_host_load(first: &Node) -> Result<()> {
    let script = "sed 's/^MemAvailable: .*/MemAvailable: 100000 kB/' /proc/meminfo >/run/meminfo
         mount --bind /run/meminfo /proc/meminfo";
    sh(first, &format!("touch {BUSY}\n{script}"))
}

/// The node works, but a firewall separates it from all managers. So it misses the renewal of all
/// certificates.
pub fn cut_off(Roles { first, cut, .. }: Roles) -> Result<()> {
    sh(
        cut,
        &format!("iptables -I INPUT {TO_MANAGERS}; iptables -I OUTPUT {TO_MANAGERS}"),
    )?;
    let rotate = ["swarm", "ca", "--rotate", "--detach", "--quiet"];
    first.docker_ok(&rotate).map(drop)
}

/// Leaves 9 % of the disk free, and then keeps filling it until the result is dropped.
pub fn fill_slowly(full: &Node) -> Result<Background> {
    let script = "cd /var/lib/skep
         set -- $(df --output=avail,size . | tail -1)
         head -c $((($1 - $2 * 9 / 100) * 1024)) /dev/zero >fill
         while sleep 0.5; do head -c 200000 /dev/zero >>fill; done";
    full.start_program(&["sh", "-c", script])
}

pub fn bad_services(first: &Node) -> Result<()> {
    let publish = format!("{PORT}:80/udp");
    let nowhere = [
        "--constraint",
        "node.labels.no==where",
        "--publish",
        &publish,
        "skep-test",
    ];
    create(first, "stuck", &nowhere)?;
    // Docker refuses to make such a container, which takes no time.
    let missing = ["--mount", "type=bind,source=/nowhere,target=/data", "skep-test"];
    let again = ["--constraint", ON_FIRST_NODE, "--restart-delay", "0s"];
    // The gateway cannot reach a service without a network.
    let route = [
        "--label=skep.http.port=80",
        "--label=skep.http.routers.failing.rule=Host(`failing.example.com`)",
    ];
    create(first, "failing", &[&again[..], &route, &missing].concat())?;
    for name in ["paused", "undone"] {
        first.docker_ok(&[
            "service", "update", "--quiet", "--detach", "--args", "false", name,
        ])?;
    }
    let job = [
        "--constraint",
        ON_FIRST_NODE,
        "--mode",
        "replicated-job",
        "--restart-condition",
        "none",
    ];
    let yearly = ["--label", "skep.cron.schedule=@yearly", "busybox", "false"];
    create(first, "broken", &[&job[..], &yearly].concat())?;
    first.skep(&["cron", "run", "broken"]).map(drop)
}

/// Sends 50 packets per second that the node drops, until the result is dropped.
pub fn send_dropped_packets(cluster: &Cluster, to: &Node) -> Result<Background> {
    let send = format!(
        "import socket, time\ns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\nwhile True:\n  s.sendto(b'x', ('{}', {PORT}))\n  \
         time.sleep(0.02)",
        to.address()
    );
    cluster.client.start_program(&["python3", "-c", &send])
}

/// Adds a three-month certificate that expires in three days.
pub fn certificate(cluster: &Cluster, first: &Node) -> Result<()> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(["short.example.com".to_string()])?;
    params.not_before = (SystemTime::now() - 87 * DAY).into();
    params.not_after = (SystemTime::now() + 3 * DAY).into();
    let [cert_file, key_file] = ["short.crt", "short.key"].map(|name| cluster.logs().join(name));
    std::fs::write(&cert_file, params.self_signed(&key)?.pem())?;
    std::fs::write(&key_file, key.serialize_pem())?;
    let [cert, key] = [cert_file, key_file].map(|file| file.display().to_string());
    let set = ["gateway", "certificate", "set", "short"];
    first
        .skep(&[&set[..], &["--cert", &cert, "--key", &key]].concat())
        .map(drop)
}

/// The floating IP goes to another node that reaches the managers.
pub fn move_address(Roles { first, full, .. }: Roles) -> Result<()> {
    let listed: Value = serde_json::from_str(&first.skep(&["floating-ip", "ls", "--format", "json"])?)?;
    let is_here = listed
        .as_array()
        .into_iter()
        .flatten()
        .any(|entry| entry["active_node"] == first.name());
    let to = if is_here { full } else { first };
    first
        .skep(&["floating-ip", "move", ADDRESS, "--to", to.name()])
        .map(drop)
}

/// Repairs all faults, except those that end by themselves.
pub fn repair(Roles { first, full, cut }: Roles) -> Result<()> {
    sh(
        cut,
        &format!("iptables -D INPUT {TO_MANAGERS}; iptables -D OUTPUT {TO_MANAGERS}"),
    )?;
    sh(full, "rm /var/lib/skep/fill")?;
    sh(first, &format!("rm {BUSY}; umount /proc/meminfo"))?;
    first.skep(&["gateway", "certificate", "rm", "short"])?;
    first.docker_ok(&["service", "rm", "stuck", "failing", "paused", "undone", "broken"])?;
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    Ok(())
}

/// Creates a service whose schedule is due once, after `after`. Returns that time.
pub fn due_in(first: &Node, after: Duration) -> Result<SystemTime> {
    let due = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() + after.as_secs();
    let second = due % 60;
    let minute = due / 60 % 60;
    let hour = due / 3600 % 24;
    let schedule = format!("skep.cron.schedule={second} {minute} {hour} * * *");
    let labels = ["--label", &schedule, "--label", "skep.cron.deadline=1s"];
    let job = ["--mode", "replicated-job", "busybox", "true"];
    create(first, "late", &[&labels[..], &job].concat())?;
    Ok(UNIX_EPOCH + Duration::from_secs(due))
}

/// Leaves nothing for the next test.
pub fn clean(cluster: &Cluster, first: &Node) -> Result<()> {
    sh(first, "umount /proc/stat; rm /run/stat")?;
    first.docker_ok(&["service", "rm", "late"])?;
    first.skep(&["alert", "off"])?;
    first.skep(&["metrics", "off"])?;
    first.skep(&["gateway", "off"])?;
    first.skep(&["floating-ip", "rm", ADDRESS])?;
    swarm::wait_for_removal(cluster, "skep-gateway", DEFAULT_TIMEOUT)
}
