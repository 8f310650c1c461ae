//! Moves and restores a volume that a global service mounts read-only on every node.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use skep_tests::health::wait_for_fault;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, swarm, wait};

use super::backups::{BACKUP_TIMEOUT, POLL_INTERVAL, skep, wait_for_text};

pub const TESTS: &[Test<()>] = &[slow("a_global_reader_blocks_no_move_and_no_restore", |()| run())];

const CREATE: &str = "service create --quiet --detach --no-resolve-image --init --restart-delay 100ms";

fn docker(cluster: &Cluster, line: &str) -> Result<String> {
    cluster
        .node(1)
        .docker_ok(&Vec::from_iter(line.split_whitespace()))
}

fn run() -> Result<()> {
    let cluster = Cluster::builder("readers").nodes(2).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    move_and_restore(&cluster).with_context(|| {
        let tasks = docker(&cluster, "service ps --no-trunc db reader");
        format!("{tasks:?}\n{:?}", skep(cluster.node(1), "volume job ls"))
    })
}

fn move_and_restore(cluster: &Cluster) -> Result<()> {
    let (manager, worker) = (cluster.node(1), cluster.node(2));
    let shared = PathBuf::from("/var/lib")
        .join(cluster.directory().strip_prefix("/run")?)
        .join("shared");
    fs::create_dir_all(&shared)?;
    fs::write(shared.join("password"), "password")?;
    let shared = shared.display();
    skep(
        manager,
        &format!("volume backup on {shared}/repository --password-file {shared}/password --schedule off"),
    )?;
    let create = |options: &str| docker(cluster, &format!("{CREATE} {options} busybox sleep 10000"));
    docker(
        cluster,
        &format!("node update --availability pause {}", worker.name()),
    )?;
    create("--name db --mount src=db,dst=/db")?;
    wait_for_text("1/1", || swarm::replicas(manager, "db"))?;
    docker(
        cluster,
        &format!("node update --availability active {}", worker.name()),
    )?;
    create("--name reader --mode global --mount src=db,dst=/db,readonly")?;
    wait_for_text("2/2", || swarm::replicas(manager, "reader"))?;
    let write = "echo saved > /var/lib/docker/volumes/db/_data/file; sync";
    manager.exec(&["sh", "-ec", write])?.ok()?;

    skep(manager, &format!("volume move db --to {} --yes", worker.name()))?;
    wait_for_data(cluster, 2)?;
    wait_for_text("2/2", || swarm::replicas(manager, "reader"))?;

    skep(manager, "volume backup create db")?;
    worker.kill()?;
    wait_for_text("skep volume choose db backup", || {
        docker(cluster, "service ps --no-trunc db")
    })?;
    wait_for_fault(manager, "node node2 is down")?;
    skep(manager, "volume choose db backup --yes")?;
    wait_for_data(cluster, 1)
}

/// Waits until both services read the data on this node.
fn wait_for_data(cluster: &Cluster, node: usize) -> Result<()> {
    for service in ["db", "reader"] {
        wait::every(POLL_INTERVAL, service, BACKUP_TIMEOUT, || {
            let tasks = swarm::containers(cluster, service)?;
            let task = tasks.iter().find(|task| task.node == node).context("no task")?;
            let text = cluster
                .node(node)
                .engine(&["exec", &task.id, "cat", "/db/file"])?
                .ok()?;
            ensure!(text.trim() == "saved", "{text}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}
