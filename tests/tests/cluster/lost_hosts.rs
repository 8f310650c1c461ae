//! Loses all hosts of a swarm, and restores it on a new host with one command. Node 1 is the manager, node 2 runs
//! the databases, and node 3 is the new host.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, images, swarm, until};

use super::volumes::backups::{BACKUP_TIMEOUT, refusal, skep, status};

pub const TESTS: &[Test<()>] = &[
    slow("one_command_restores_a_swarm_with_its_databases", |()| run()),
    slow("a_restore_keeps_a_standby_that_is_newer_than_the_backups", |()| {
        with_standby()
    }),
];

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&Vec::from_iter(line.split_whitespace()))
}

/// Runs a command in the service's container.
fn exec(cluster: &Cluster, service: &str, script: &str) -> Result<String> {
    let (output, _) = until(script, BACKUP_TIMEOUT, || {
        let task = swarm::containers(cluster, service)?.pop().context("no task")?;
        cluster
            .node(task.node)
            .engine(&["exec", &task.id, "sh", "-ec", script])?
            .ok()
            .map(Some)
    })?;
    Ok(output.trim().to_string())
}

/// The number of commits that PostgreSQL has, after all databases have passed their own checks.
fn commits(cluster: &Cluster) -> Result<u64> {
    let output = exec(cluster, "db", "databases check")?;
    Ok(output.split_whitespace().nth(1).context("no count")?.parse()?)
}

/// Makes a swarm of the first two nodes, and returns a directory that all nodes share.
fn form(cluster: &Cluster) -> Result<PathBuf> {
    let (manager, worker) = (cluster.node(1), cluster.node(2));
    docker(
        manager,
        &format!("swarm init --advertise-addr {}", manager.address()),
    )?;
    let token = docker(manager, "swarm join-token --quiet worker")?;
    docker(
        worker,
        &format!("swarm join --token {token} {}", manager.address()),
    )?;
    let dir = PathBuf::from("/var/lib")
        .join(cluster.directory().strip_prefix("/run")?)
        .join("shared");
    fs::create_dir_all(&dir)?;
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
    fs::write(dir.join("password"), "password")?;
    Ok(dir)
}

fn run() -> Result<()> {
    let cluster = Cluster::builder("lost").nodes(3).build()?;
    images::import_databases(&cluster.nodes[1..])?;
    let dir = form(&cluster)?;
    let saved = save(&cluster, &dir).context("save")?;
    restore(&cluster, &dir, saved).with_context(|| format!("{:?}", status(cluster.node(3))))
}

/// Returns the number of commits before the last backup.
fn save(cluster: &Cluster, dir: &Path) -> Result<u64> {
    let (manager, shared) = (cluster.node(1), dir.display());
    docker(manager, &format!("secret create token {shared}/password"))?;
    let create = "service create --quiet --detach --no-resolve-image --init";
    let notes =
        "--secret token --constraint node.role==manager --mount src=notes,dst=/notes busybox sleep 10000";
    docker(manager, &format!("{create} --name notes {notes}"))?;
    exec(cluster, "notes", "echo saved >/notes/file")?;
    let mounts =
        ["postgres", "sqlite", "redis", "counter"].map(|name| format!("--mount src={name},dst=/data/{name}"));
    let mounts = format!("{} --mount type=bind,src={shared},dst=/witness", mounts.join(" "));
    docker(
        manager,
        &format!("{create} --name db {mounts} databases databases run"),
    )?;
    commits(cluster)?;

    skep(
        manager,
        &format!("volume backup on {shared}/repository --password-file {shared}/password --schedule off"),
    )?;
    fs::write(dir.join("key"), skep(manager, "backup --show-key")?)?;
    fs::write(dir.join("wrong"), format!("SKEPKEY-1-{}", "A".repeat(43)))?;
    refusal(
        manager,
        &format!("backup --confirm-key --key-file {shared}/wrong"),
        "not the swarm's backup key",
    )?;
    ensure!(!dir.join("repository/swarm").exists());
    let confirm = || skep(manager, &format!("backup --confirm-key --key-file {shared}/key")).map(drop);
    check_fault_among_others(manager, "backup key is not confirmed", Repair::By(&confirm))?;
    let check = format!("restore {shared}/repository --key-file {shared}/key --check");
    until("the swarm's backup", BACKUP_TIMEOUT, || {
        skep(cluster.node(3), &check).map(Some)
    })?;

    // The swarm's backup does not know these backups, because they are no change.
    let saved = commits(cluster)?;
    skep(manager, "volume backup create postgres")?;
    skep(manager, "volume backup create notes")?;
    Ok(saved)
}

fn restore(cluster: &Cluster, dir: &Path, saved: u64) -> Result<()> {
    let (host, shared) = (cluster.node(3), dir.display());
    let restore = format!(
        "restore {shared}/repository --advertise-addr {} --key-file {shared}",
        host.address()
    );
    refusal(
        host,
        &format!("{restore}/key --lost all"),
        &cluster.node(1).address().to_string(),
    )?;
    cluster.node(1).kill()?;
    cluster.node(2).kill()?;
    refusal(
        host,
        &format!("{restore}/wrong --lost all"),
        "no backup of a swarm with this key",
    )?;
    refusal(host, &format!("{restore}/key --lost node9"), "has no node node9")?;
    refusal(host, &format!("{restore}/key"), "nothing was changed")?;
    let check = format!("{restore}/key --check");
    ensure!(!skep(host, &check)?.contains("another key"));
    let other_key = dir.join("repository/swarm/0");
    fs::create_dir(&other_key)?;
    fs::write(other_key.join("skep-20980101-000000.backup"), "newer")?;
    ensure!(skep(host, &check)?.contains("another key"));
    fs::remove_dir_all(other_key)?;
    // A worker could have written this file.
    let backups = fs::read_dir(dir.join("repository/swarm"))?
        .next()
        .context("no directory")??
        .path();
    fs::write(backups.join("skep-20990101-000000.backup"), "forged")?;

    host.exec(&[
        "cp",
        "-a",
        &format!("{shared}/repository"),
        &format!("{shared}/copy"),
    ])?
    .ok()?;
    let output = skep(host, &format!("{restore}/key --lost all"))?;
    let rows = output.lines().filter(|line| line.trim_end().ends_with(" old"));
    ensure!(rows.count() == 5, "{output}");
    let restored = commits(cluster)?;
    ensure!(restored >= saved && saved > 0, "{restored} of {saved} commits");
    ensure!(exec(cluster, "notes", "cat /notes/file /run/secrets/token")? == "saved\npassword");
    ensure!(swarm::nodes(host)?.len() == 1);

    // For the copy of the repository, that restore was a rehearsal.
    exec(cluster, "notes", "echo rehearsed >/notes/file")?;
    docker(host, "swarm leave --force")?;
    let again = format!("{restore}/key --lost all").replace("/repository", "/copy");
    refusal(host, &again, "counter, notes, postgres, redis, sqlite")?;
    until("the removal", BACKUP_TIMEOUT, || {
        host.engine(&["volume", "rm", "--force", "notes"])?.ok().map(Some)
    })?;
    refusal(host, &again, ": counter, postgres, redis, sqlite")?;
    skep(host, &format!("{again} --keep-volumes"))?;
    ensure!(exec(cluster, "notes", "cat /notes/file")? == "saved");
    ensure!(commits(cluster)? >= restored);
    Ok(())
}

/// The lost manager has two volumes, and the worker has a standby copy of one.
fn with_standby() -> Result<()> {
    let cluster = Cluster::builder("standby").nodes(3).build()?;
    let dir = form(&cluster)?;
    let (manager, host, shared) = (cluster.node(1), cluster.node(3), dir.display());
    skep(
        manager,
        &format!("volume backup on {shared}/repository --password-file {shared}/password --schedule off"),
    )?;
    for (name, replication) in [("copied", "2s"), ("saved", "false")] {
        let options = format!(
            "--name {name} --label skep.volume.replication={replication} --mount src={name},dst=/data"
        );
        let create =
            "service create --quiet --detach --no-resolve-image --init --constraint node.role==manager";
        docker(manager, &format!("{create} {options} busybox sleep 10000"))?;
        exec(&cluster, name, "echo older >/data/file")?;
        docker(
            manager,
            &format!("service update --detach --constraint-rm node.role==manager {name}"),
        )?;
        skep(manager, &format!("volume backup create {name}"))?;
    }
    let wait_for_sync = || {
        let mut seen = BTreeSet::new();
        until("two new recovery points", BACKUP_TIMEOUT, || {
            let status: Value =
                serde_json::from_str(&skep(manager, "volume replication status --format json")?)?;
            let newest = status.pointer("/replications/0/standby/times/newest_at");
            seen.extend(newest.map(Value::to_string));
            Ok((seen.len() > 2).then_some(()))
        })
    };
    wait_for_sync()?;
    fs::write(dir.join("key"), skep(manager, "backup --show-key")?)?;
    skep(manager, &format!("backup --confirm-key --key-file {shared}/key"))?;
    let restore = format!("restore {shared}/repository --key-file {shared}/key");
    until("the swarm's backup", BACKUP_TIMEOUT, || {
        skep(host, &format!("{restore} --check")).map(Some)
    })?;
    skep(manager, "volume backup create copied")?;
    exec(&cluster, "copied", "echo newer >/data/file")?;
    wait_for_sync()?;
    manager.kill()?;

    let output = skep(
        host,
        &format!("{restore} --lost node1 --advertise-addr {}", host.address()),
    )?;
    ensure!(output.contains("skep volume choose copied copy"), "{output}");
    skep(cluster.node(2), &format!("swarm reconnect {}", host.address()))?;
    ensure!(exec(&cluster, "saved", "cat /data/file")? == "older");
    ensure!(swarm::containers(&cluster, "copied")?.is_empty());
    skep(host, "volume choose copied copy --yes")?;
    ensure!(exec(&cluster, "copied", "cat /data/file")? == "newer");
    Ok(())
}
