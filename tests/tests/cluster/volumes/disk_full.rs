//! Fills the real disks of two nodes, one after the other: first that of a copy's standby node, then that of
//! the node with the data. Nothing may be lost, the task must go on, and the data must be able to leave the
//! full disk.
//!
//! Other tests fill the disk of a move's target (`cluster/volumes.rs`), and
//! disks without a cluster (`agent/storage/tests/folders/`).

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::Value;
use skep_tests::health::wait_for_fault;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm, wait};

use super::backups::{BACKUP_TIMEOUT, POLL_INTERVAL, refusal, skep, wait_for_text};
use super::replication::last_change;

const FILE: &str = "/var/lib/docker/volumes/data/_data/file";
/// The nodes' own disks are too small to receive anything.
const MOUNT_DISKS: &str = "cd /var/lib/docker; mkdir skep-standby; cp -a volumes /run/volumes
    for folder in skep-standby volumes; do mount -t tmpfs -o size=1g tmpfs $folder; done; cp -a /run/volumes/. volumes";

pub const TESTS: &[Test<()>] = &[slow("full_disks_of_standby_and_source_lose_nothing", |()| {
    full_disks()
})];

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

/// The time of the copy's newest change.
fn changed_at(manager: &Node) -> Result<Option<Timestamp>> {
    let all: Value = serde_json::from_str(&skep(manager, "volume replication status --format json")?)?;
    last_change(&all["replications"][0])
}

fn wait_for_change(manager: &Node, known: Option<Timestamp>) -> Result<Option<Timestamp>> {
    let found = wait::every(POLL_INTERVAL, "a change in the copy", BACKUP_TIMEOUT, || {
        let now = changed_at(manager)?;
        ensure!(now > known, "{}", skep(manager, "volume replication status")?);
        Ok(Some(now))
    });
    Ok(found?.0)
}

fn full_disks() -> Result<()> {
    let cluster = Cluster::builder("full").nodes(2).own_hardware().build()?;
    let standby = cluster.node(1);
    let source = cluster.node(2);
    sh(standby, MOUNT_DISKS)?;
    swarm::form_with_managers(&cluster, 1)?;
    let options = "--mount src=data,dst=/data --constraint node.hostname==node2 --label skep.volume.ignore-constraints=true";
    let tasks = swarm::create(&cluster, "db", &Vec::from_iter(options.split(' ')), "1/1")?;
    let change = format!("dd if=/dev/urandom of={FILE} bs=1M count=4 conv=notrunc,fsync status=none");
    sh(source, &change)?;
    skep(standby, "volume replication on --every 2s")?;
    let first = wait_for_change(standby, None)?;

    sh(standby, "fallocate -l 900M /var/lib/docker/skep-standby/fill")?;
    sh(source, &change)?;
    wait_for_text("disk is full", || skep(standby, "volume replication status"))?;
    println!("{}", skep(standby, "volume replication status")?);
    sh(standby, "rm /var/lib/docker/skep-standby/fill")?;
    let second = wait_for_change(standby, first.max(changed_at(standby)?))
        .context("the standby node has disk space again")?;

    ensure!(source.fill_disk()?, "the source's disk is not full");
    wait_for_text("is full", || {
        standby.docker_ok(&["node", "inspect", source.name()])
    })?;
    wait_for_fault(standby, "node node2 reports")?;
    sh(source, &change)?;
    wait_for_change(standby, second).context("the source's disk is full")?;
    let now = standby.exec(&["date", "-u", "+%FT%TZ"])?.ok()?;
    refusal(
        standby,
        &format!("volume restore data --yes --at {}", now.trim()),
        "no space left",
    )?;
    ensure!(
        swarm::containers(&cluster, "db")? == tasks,
        "the task has not gone on"
    );

    let sum = sh(source, &format!("md5sum <{FILE}"))?;
    skep(standby, "volume move data --to node1 --yes --detach")?;
    wait_for_text("db.1", || standby.engine(&["ps"])?.ok())
        .with_context(|| format!("{:?}", skep(standby, "volume job ls")))?;
    println!("{}", skep(standby, "volume job ls")?);
    ensure!(
        sh(standby, &format!("md5sum <{FILE}"))? == sum,
        "the data has changed"
    );
    source.free_disk()?;
    wait_for_text(&sum, || {
        sh(
            source,
            "cat /var/lib/docker/volumes/data.moved-*/_data/file | md5sum",
        )
    })
}
