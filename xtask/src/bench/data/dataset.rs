//! The test data of `cargo xtask bench data`. It resembles a database: files of up to 1 GB with random
//! contents.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::Result;
use skep_tests::{Cluster, Node, command};

pub const TIMEOUT: Duration = Duration::from_secs(1800);
pub const DATA_DIR: &str = "/srv/db";
pub const FILE_MB: u64 = 1000;
pub const MB: u64 = 1_000_000;
pub const PAGE_SIZE: u64 = 8192;

/// Runs a script on the node, with a longer timeout than [`Node::exec`].
pub fn sh(node: &Node, script: &str) -> Result<command::Output> {
    let output = command::run(node.space()?.command("sh").args(["-ec", script]), TIMEOUT)?;
    output.ok()?;
    Ok(output)
}

/// Mounts a new file system at /srv on both nodes, and writes the test data on the first.
pub fn prepare(cluster: &Cluster, file_system: &str, megabytes: u64) -> Result<()> {
    let image = "/var/lib/docker/bench.image";
    let size = megabytes * 5 / 4 + 1000;
    for node in &cluster.nodes {
        sh(
            node,
            &format!(
                "truncate -s {size}M {image}; mkfs.{file_system} -q {image}; mount -o loop {image} /srv"
            ),
        )?;
    }
    for (number, bytes) in files(megabytes) {
        sh(
            cluster.node(1),
            &format!("mkdir -p {DATA_DIR}; head -c {bytes} /dev/urandom > {DATA_DIR}/{number}"),
        )?;
    }
    Ok(())
}

/// The number and the size in bytes of each file.
fn files(megabytes: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..megabytes.div_ceil(FILE_MB))
        .map(move |number| (number, (megabytes - number * FILE_MB).min(FILE_MB) * MB))
}

/// Overwrites each page with a probability of 1 %.
pub fn change_pages(node: &Node, megabytes: u64) -> Result<()> {
    let hasher = RandomState::new();
    let init = node.space()?.init().pid;
    for (number, bytes) in files(megabytes) {
        let file = File::options()
            .write(true)
            .open(format!("/proc/{init}/root{DATA_DIR}/{number}"))?;
        for page in 0..bytes / PAGE_SIZE {
            let random = hasher.hash_one((number, page));
            if random.is_multiple_of(100) {
                file.write_all_at(
                    &random.to_le_bytes().repeat(PAGE_SIZE as usize / 8),
                    page * PAGE_SIZE,
                )?;
            }
        }
    }
    Ok(())
}
