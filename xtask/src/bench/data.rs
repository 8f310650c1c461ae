//! `cargo xtask bench data`: moves a folder between two nodes, and measures the service's silence and the bytes of the last pass. Two
//! passes of rsync copy the same folder in the same run.
//!
//! The folder is like a database: files of up to 1 GB with random contents. After the first pass, 1 % of its 8 KiB pages change at
//! random. The last pass then has to read every file, and to send all of these changes while the service is stopped.

use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::{Cluster, Node, command, swarm, wait};

use super::agent::Agent;
use super::report::{Report, table};
use crate::setup::{self, Purpose, need_root};
use crate::step;

const PATIENCE: Duration = Duration::from_secs(1800);
const PAUSE: Duration = Duration::from_millis(100);
const FOLDER: &str = "/srv/db";
const FILE_MB: u64 = 1000;
const MB: u64 = 1_000_000;
const PAGE: u64 = 8192;
/// The service notes when it starts and ends. After SIGTERM, it waits for the file `go`.
const PROGRAM: &str = "now() { adjtimex | awk '/tv_sec/ { s = $2 } /tv_usec/ { printf \"%s.%06d\\n\", s, $2 }'; }
now >> /db/times; trap 'until [ -e /db/go ]; do sleep 0.05; done; now >> /db/times; exit' TERM; sleep 1000000 & wait";

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The size of the data in MB. The disk needs room for three times as much.
    #[arg(long, default_value_t = 10_000)]
    megabytes: u64,
    /// The file systems to measure on.
    #[arg(long = "file-system", default_values = ["ext4", "xfs"])]
    file_systems: Vec<String>,
    #[command(flatten)]
    agent: Agent,
}

/// The figures of one way to copy. Times are in seconds.
struct Figures {
    first_pass: f64,
    silence: f64,
    last_pass_bytes: u64,
}

/// Measures, prints a table, and writes target/bench/data.json.
pub fn run(options: &Options) -> Result<()> {
    need_root("measuring")?;
    ensure!(options.megabytes > 0, "--megabytes must be at least 1");
    setup::run(Purpose::BENCH, false)?;
    let binary = options.agent.binary()?;
    let (mut rows, mut records) = (Vec::new(), Vec::new());
    for system in &options.file_systems {
        let cluster = Cluster::builder("bench").nodes(2).agent(binary.clone()).build()?;
        swarm::form_with(&cluster, 1)?;
        let (source, target, megabytes) = (cluster.node(1), cluster.node(2), options.megabytes);
        step::timed(&format!("write {megabytes} MB on {system}"), || {
            prepare(&cluster, system, megabytes)
        })?;
        let rsync = step::timed("copy with rsync", || with_rsync(source, target, megabytes))?;
        let (skep, restart) = step::timed("move with Skep", || with_skep(source, target, megabytes))?;
        for (way, figures) in [("Skep", skep), ("rsync", rsync)] {
            let Figures {
                first_pass,
                silence,
                last_pass_bytes,
            } = figures;
            let sent = last_pass_bytes as f64 / MB as f64;
            let share = 100.0 * sent / megabytes as f64;
            rows.push(format!(
                "{system}|{way}|{first_pass:.1} s|{silence:.2} s|{sent:.1} MB ({share:.2} %)"
            ));
            records.push(json!({
                "file_system": system, "way": way, "megabytes": megabytes, "first_pass_s": first_pass,
                "silence_s": silence, "last_pass_bytes": last_pass_bytes, "restart_s": restart,
            }));
        }
        rows.push(format!("{system}|a restart in place|-|{restart:.2} s|-"));
    }
    let note = "Skep's silence lasts from the end of the old container to the start of the new one. For rsync, it is only the second pass.\n\
                Goals for 10,000 MB: 3 s more silence than a restart in place, and 230 MB (2.3 %) in the last pass.";
    let paragraphs = vec![
        table("file system|way|while it runs|silence|last pass sends", rows),
        note.to_string(),
    ];
    Report::new("data", &json!(records), paragraphs).show(&options.agent)
}

/// Runs a script on the node, with more time than [`Node::exec`] gives.
fn sh(node: &Node, script: &str) -> Result<command::Output> {
    let output = command::run(node.space()?.command("sh").args(["-ec", script]), PATIENCE)?;
    output.ok()?;
    Ok(output)
}

/// Mounts a new file system at /srv on both nodes, and fills the folder on the first.
fn prepare(cluster: &Cluster, system: &str, megabytes: u64) -> Result<()> {
    let (image, size) = ("/var/lib/docker/bench.image", megabytes * 5 / 4 + 1000);
    for node in &cluster.nodes {
        sh(
            node,
            &format!("truncate -s {size}M {image}; mkfs.{system} -q {image}; mount -o loop {image} /srv"),
        )?;
    }
    for (number, bytes) in files(megabytes) {
        sh(
            cluster.node(1),
            &format!("mkdir -p {FOLDER}; head -c {bytes} /dev/urandom > {FOLDER}/{number}"),
        )?;
    }
    Ok(())
}

/// The number and the size in bytes of each file.
fn files(megabytes: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..megabytes.div_ceil(FILE_MB))
        .map(move |number| (number, (megabytes - number * FILE_MB).min(FILE_MB) * MB))
}

/// Overwrites each page with a chance of 1 %.
fn change_pages(node: &Node, megabytes: u64) -> Result<()> {
    let (chance, init) = (RandomState::new(), node.space()?.init().pid);
    for (number, bytes) in files(megabytes) {
        let file = File::options()
            .write(true)
            .open(format!("/proc/{init}/root{FOLDER}/{number}"))?;
        for page in 0..bytes / PAGE {
            let random = chance.hash_one((number, page));
            if random.is_multiple_of(100) {
                file.write_all_at(&random.to_le_bytes().repeat(PAGE as usize / 8), page * PAGE)?;
            }
        }
    }
    Ok(())
}

fn with_rsync(source: &Node, target: &Node, megabytes: u64) -> Result<Figures> {
    sh(
        target,
        "mkdir /srv/rsync; printf '[db]\\npath=/srv/rsync\\nread only=no\\nuid=0\\ngid=0\\n' > /srv/rsyncd.conf",
    )?;
    let _server = target.start_program(&["rsync", "--daemon", "--no-detach", "--config=/srv/rsyncd.conf"])?;
    let place = format!("rsync://{}/db/", target.address());
    wait::until("the server of rsync", Duration::from_secs(20), || {
        sh(source, &format!("rsync {place}")).map(Some)
    })?;
    let pass =
        format!("rsync -aHAX --delete --inplace --fsync --stats --no-human-readable {FOLDER}/ {place}");
    let first = sh(source, &pass)?;
    change_pages(source, megabytes)?;
    let second = sh(source, &pass)?;
    let sent = second
        .stdout
        .lines()
        .find_map(|line| line.strip_prefix("Total bytes sent: ")?.parse().ok());
    sh(target, "rm -r /srv/rsync")?;
    Ok(Figures {
        first_pass: first.took.as_secs_f64(),
        silence: second.took.as_secs_f64(),
        last_pass_bytes: sent.with_context(|| format!("no statistics: {second}"))?,
    })
}

/// Also returns the silence of a restart without a move, in seconds.
fn with_skep(source: &Node, target: &Node, megabytes: u64) -> Result<(Figures, f64)> {
    let create = format!(
        "service create --quiet --no-resolve-image --name db --stop-grace-period 30m --mount type=bind,src={FOLDER},dst=/db \
         --label skep.volume.folders={FOLDER} --label skep.volume.unpin=true --constraint node.hostname=={} busybox sh -c",
        source.name()
    );
    source.docker_ok(&create.split(' ').chain([PROGRAM]).collect::<Vec<_>>())?;
    source.skep(&[
        "volume",
        "move",
        FOLDER,
        "--to",
        target.name(),
        "--yes",
        "--detach",
    ])?;
    let (before, first_pass) = wait_for_phase(source, "stopping")?;
    change_pages(source, megabytes)?;
    sh(source, &format!("touch {FOLDER}/go"))?;
    wait_for_phase(source, "moved")?;
    let silence = silence_before_start(target, 2)?;
    source.docker_ok(&["service", "update", "--quiet", "--detach", "--force", "db"])?;
    let restart = silence_before_start(target, 3)?;
    let (after, _) = wait_for_phase(source, "moved")?;
    let figures = Figures {
        first_pass: first_pass.as_secs_f64(),
        silence,
        last_pass_bytes: after.saturating_sub(before),
    };
    Ok((figures, restart))
}

/// Returns the bytes that the move has sent until then, and the time of waiting.
fn wait_for_phase(node: &Node, phase: &str) -> Result<(u64, Duration)> {
    let (row, took) = wait::every(PAUSE, phase, PATIENCE, || {
        let mut rows: Vec<Value> = serde_json::from_str(&node.skep(&["volume", "moves", "-o", "json"])?)?;
        Ok(rows
            .pop()
            .filter(|row| row["phase"] == phase || row["phase"] == "failed"))
    })?;
    ensure!(row["phase"] == phase, "the move failed: {}", row["error"]);
    Ok((row["sent_bytes"].as_u64().context("no sent_bytes")?, took))
}

/// Waits for the service's start with this number (from 1), and returns the seconds since the end before it.
fn silence_before_start(node: &Node, start: usize) -> Result<f64> {
    let (silence, _) = wait::every(PAUSE, "a start of the service", Duration::from_secs(120), || {
        let text = sh(node, &format!("cat {FOLDER}/times"))?.stdout;
        let times: Vec<f64> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok(times.get(2 * start - 2).map(|began| began - times[2 * start - 3]))
    })?;
    Ok(silence)
}
