//! Saves the files that a build writes, and checks that a later build reads them: the state of a manager and of
//! a worker, a swarm backup, a volume with its marker, and a volume backup. The archive's keys protect nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::cluster::{Builder, Cluster};
use crate::node::Node;
use crate::{command, http, swarm, until, workspace};

/// Has one archive for each baseline so far, because backups outlive releases.
const ARCHIVES: &str = "tests/baseline/state";
const TIMEOUT: Duration = Duration::from_secs(120);
/// Where both nodes mount the archive's files. The path is fixed, because the saved state refers to it.
const FILES: &str = "/run/baseline";
/// 100 years, so that the archive's certificates do not expire.
const CERT_EXPIRY: &str = "876000h";
const VOLUME: &str = "/var/lib/docker/volumes/data";
const SERVICE: &str = "service create --quiet --detach --no-resolve-image --name web --restart-delay 0s \
    --constraint node.role==worker --network app --publish 8080:80 --secret password --config mode \
    --mount src=data,dst=/data --env COLOR=blue --limit-memory 1g --update-order stop-first skep-test";
/// The API's objects, and those of their members that no restart changes.
const OBJECTS: [(&str, &[&str]); 6] = [
    ("/swarm", &["ID", "Spec", "JoinTokens", "TLSInfo"]),
    ("/nodes/node2", &["ID", "Spec"]),
    ("/services/web", &["ID", "Spec", "Endpoint"]),
    ("/networks/app", &["Id", "Driver", "IPAM"]),
    ("/secrets/password", &["ID", "Spec"]),
    ("/configs/mode", &["ID", "Spec"]),
];

/// Runs a swarm with `agent`, and saves its files as the archive of the baseline that is named now.
pub fn save(agent: PathBuf) -> Result<()> {
    let revision =
        fs::read_to_string(workspace().join("tests/baseline/revision")).context("read the revision")?;
    let archive = workspace().join(format!("{ARCHIVES}/{}.tar.gz", revision.trim()));
    fs::create_dir_all(workspace().join(ARCHIVES)).with_context(|| format!("create {ARCHIVES}"))?;
    let swarm = Swarm::start(Cluster::builder("baseline").agent(agent))?;
    let (manager, worker) = swarm.nodes();
    // The short interval forces a Raft snapshot. It is raised below, so that log entries follow the snapshot.
    swarm::form_with_options(
        &swarm.cluster,
        1,
        &["--cert-expiry", CERT_EXPIRY, "--snapshot-interval", "10"],
    )?;
    fs::write(swarm.dir.join("password"), "swordfish")?;
    let password = swarm.dir.join("password").display().to_string();
    manager.docker_ok(&["secret", "create", "password", &password])?;
    manager.docker_ok(&["config", "create", "mode", &password])?;
    docker(manager, "network create --driver overlay app")?;
    docker(manager, SERVICE)?;
    swarm::wait_for_replicas(manager, "web", "1/1", TIMEOUT)?;
    until("a snapshot", TIMEOUT, || {
        shell(manager, "test -s /var/lib/skep/raft/raft.snapshot").map(Some)
    })?;
    docker(manager, "swarm update --snapshot-interval 10000")?;

    shell(worker, &format!("echo older >{VOLUME}/_data/file"))?;
    let password = format!("--password-file {FILES}/password");
    skep(
        manager,
        &format!("volume backup on {FILES}/repository --schedule off {password}"),
    )?;
    skep(manager, "volume backup create data")?;
    shell(worker, &format!("echo newer >{VOLUME}/_data/file"))?;
    skep(manager, &format!("backup {FILES}/swarm.backup"))?;
    fs::write(swarm.dir.join("key"), skep(manager, "backup --show-key")?)?;
    fs::write(
        swarm.dir.join("objects.json"),
        format!("{:#}\n", swarm.objects()?),
    )?;

    for node in [manager, worker] {
        node.stop_agent(Signal::SIGTERM)?;
        shell(node, &format!("cp -a /var/lib/skep {FILES}/{}", node.name()))?;
    }
    shell(worker, &format!("cp -a {VOLUME} {FILES}/volume"))?;
    swarm.tar("--create", &archive, &["--sort=name", "."])
}

/// Starts a swarm from each archive, and restores both backups.
///
/// # Errors
/// This build cannot read a file, or has lost a part of it.
pub fn check() -> Result<()> {
    let entries = fs::read_dir(workspace().join(ARCHIVES)).with_context(|| format!("list {ARCHIVES}"))?;
    for entry in entries {
        let archive = entry?.path();
        check_archive(&archive).with_context(|| archive.display().to_string())?;
    }
    Ok(())
}

fn check_archive(archive: &Path) -> Result<()> {
    let swarm = Swarm::start(Cluster::builder("baseline"))?;
    let (manager, worker) = swarm.nodes();
    swarm.tar("--extract", archive, &[])?;
    worker.engine(&["volume", "create", "data"])?.ok()?;
    shell(worker, &format!("cp -a {FILES}/volume/. {VOLUME}"))?;

    start_from_archive(worker)?;
    until("the worker's cached assignments", TIMEOUT, || {
        let status = &http::get(worker, "/skep/status")?["swarm"];
        ensure!(status["assignments"]["items"].as_u64() > Some(0), "{status}");
        Ok(Some(()))
    })?;
    start_from_archive(manager)?;
    swarm.check("newer").context("the state directories")?;

    skep(manager, "volume restore data --yes")?;
    swarm.check("older").context("the volume's backup")?;

    docker(manager, "swarm leave --force")?;
    // The next task must get its secret from the restored state.
    for task in swarm::containers(&swarm.cluster, "web")? {
        worker.engine(&["rm", "--force", &task.id])?.ok()?;
    }
    skep(
        manager,
        &format!("restore {FILES}/swarm.backup --key-file {FILES}/key"),
    )?;
    swarm.check("older").context("the swarm's backup")
}

/// A manager and a worker that share the directory `dir`.
struct Swarm {
    cluster: Cluster,
    dir: PathBuf,
}

impl Swarm {
    fn start(builder: Builder) -> Result<Self> {
        let cluster = builder.nodes(2).build()?;
        let dir = cluster.settings.run.data()?.join("files");
        fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        for node in &cluster.nodes {
            shell(
                node,
                &format!("mkdir {FILES}; mount --bind {} {FILES}", dir.display()),
            )?;
        }
        Ok(Self { cluster, dir })
    }

    fn nodes(&self) -> (&Node, &Node) {
        (self.cluster.node(1), self.cluster.node(2))
    }

    fn tar(&self, action: &str, archive: &Path, arguments: &[&str]) -> Result<()> {
        let mut tar = Command::new("tar");
        tar.args([action, "--gzip", "--file"]).arg(archive);
        command::run(tar.args(arguments).current_dir(&self.dir), TIMEOUT)?
            .ok()
            .map(drop)
    }

    /// Reads [`OBJECTS`].
    fn objects(&self) -> Result<Value> {
        let mut all = Value::Null;
        for (path, members) in OBJECTS {
            let object = http::get(self.nodes().0, path)?;
            for member in members {
                all[path][member] = object
                    .get(member)
                    .with_context(|| format!("{path}: no {member}"))?
                    .clone();
            }
        }
        Ok(all)
    }

    /// Checks the swarm's objects, and that the service responds and has `data` in its volume.
    fn check(&self, data: &str) -> Result<()> {
        let (manager, worker) = self.nodes();
        swarm::wait_for_nodes(manager, 2, TIMEOUT)?;
        let saved: Value = serde_json::from_slice(&fs::read(self.dir.join("objects.json"))?)?;
        ensure_contains(&self.objects()?, &saved)?;
        until("a task with its secret, config and data", TIMEOUT, || {
            let tasks = swarm::containers(&self.cluster, "web")?;
            let task = tasks.first().context("no container")?;
            let files = docker(
                worker,
                &format!("exec {} cat /run/secrets/password /mode /data/file", task.id),
            )?;
            ensure!(files == format!("swordfishswordfish{data}"), "{files}");
            let url = format!("http://{}:8080/", manager.address());
            let replies = self.cluster.client.get(&url, 1)?;
            replies.first().context("no reply")?.server_info().map(Some)
        })?;
        Ok(())
    }
}

fn start_from_archive(node: &Node) -> Result<()> {
    node.stop_agent(Signal::SIGTERM)?;
    shell(
        node,
        &format!(
            "rm -rf /var/lib/skep/*; cp -a {FILES}/{}/. /var/lib/skep",
            node.name()
        ),
    )?;
    node.start_agent()
}

/// Checks that `actual` has all values of `saved`. A later build may add members to an object.
fn ensure_contains(actual: &Value, saved: &Value) -> Result<()> {
    match (actual, saved) {
        (Value::Object(_), Value::Object(members)) => members.iter().try_for_each(|(name, member)| {
            ensure_contains(&actual[name], member).with_context(|| name.clone())
        }),
        (Value::Array(items), Value::Array(saved)) if items.len() == saved.len() => {
            std::iter::zip(items, saved).try_for_each(|(item, saved)| ensure_contains(item, saved))
        }
        _ => {
            ensure!(actual == saved, "{saved} was saved, but {actual} was read");
            Ok(())
        }
    }
}

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&Vec::from_iter(line.split_whitespace()))
}

fn skep(node: &Node, line: &str) -> Result<String> {
    node.skep(&Vec::from_iter(line.split_whitespace()))
}

fn shell(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}
