//! `cargo xtask bench data`: moves a directory between two nodes, and measures the service's downtime and the
//! bytes of the last pass. For comparison, two passes of rsync copy the same directory in the same run. Then
//! `data/replication.rs` measures asynchronous replication of the directory.
//!
//! After the first pass, 1 % of the directory's 8 KiB pages change at random. The last pass has to find and
//! send all of these changes while the service is stopped.

mod dataset;
mod replication;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::{Cluster, Node, swarm, wait};

use self::dataset::{DATA_DIR, MB, TIMEOUT, change_pages, prepare, sh};
use super::agent::Agent;
use super::report::{Report, table};
use crate::step;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// The service's shell script. It logs its start and stop times. After SIGTERM, it waits for the file `go`.
const SERVICE_SCRIPT: &str = "now() { adjtimex | awk '/tv_sec/ { s = $2 } /tv_usec/ { printf \"%s.%06d\\n\", s, $2 }'; }
trap 'until [ -e /db/go ]; do sleep 0.05; done; now >> /db/times; exit' TERM; now >> /db/times; sleep 1000000 & wait";

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The size of the data in MB. The disk needs space for three times as much.
    #[arg(long, default_value_t = 10_000, default_value_if("smoke", "true", "4"))]
    megabytes: u64,
    /// The file systems to measure on.
    #[arg(long = "file-system", default_values = ["ext4", "xfs"], default_value_if("smoke", "true", "xfs"))]
    file_systems: Vec<String>,
    /// The replication interval in seconds.
    #[arg(long, default_value_t = 60, default_value_if("smoke", "true", "1"))]
    every: u64,
    /// Skips the comparison with rsync.
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    agent: Agent,
}

/// The results of one copy method. Times are in seconds.
struct MoveResults {
    first_pass: f64,
    downtime: f64,
    last_pass_bytes: u64,
}

/// Measures, prints a table, and writes target/bench/data.json.
pub fn run(options: &Options) -> Result<()> {
    ensure!(options.megabytes > 0, "--megabytes must be at least 1");
    let binary = options.agent.prepare(|| Ok(()))?;
    let mut rows = Vec::new();
    let mut copy_rows = Vec::new();
    let mut records = Vec::new();
    for system in &options.file_systems {
        let cluster = Cluster::builder("bench").nodes(2).agent(binary.clone()).build()?;
        swarm::form_with_managers(&cluster, 1)?;
        let source = cluster.node(1);
        let target = cluster.node(2);
        let megabytes = options.megabytes;
        step::timed(&format!("write {megabytes} MB on {system}"), || {
            prepare(&cluster, system, megabytes)
        })?;
        let rsync = || step::timed("copy with rsync", || measure_rsync(source, target, megabytes));
        let rsync = (!options.alone).then(rsync).transpose()?;
        let (skep, restart) = step::timed("move with Skep", || measure_skep(source, target, megabytes))?;
        for (method, results) in [("Skep", skep)]
            .into_iter()
            .chain(rsync.map(|rsync| ("rsync", rsync)))
        {
            let MoveResults {
                first_pass,
                downtime: silence,
                last_pass_bytes,
            } = results;
            let sent = last_pass_bytes as f64 / MB as f64;
            let share = 100.0 * sent / megabytes as f64;
            rows.push(format!(
                "{system}|{method}|{first_pass:.1} s|{silence:.2} s|{sent:.1} MB ({share:.2} %)"
            ));
            records.push(json!({
                "file_system": system, "way": method, "megabytes": megabytes, "first_pass_s": first_pass,
                "silence_s": silence, "last_pass_bytes": last_pass_bytes, "restart_s": restart,
            }));
        }
        rows.push(format!("{system}|a restart in place|-|{restart:.2} s|-"));
        let copy = step::timed("keep a copy with Skep", || {
            sh(
                source,
                &format!("rm -r {DATA_DIR}.moved-*; sync -f /srv; fstrim /srv"),
            )?;
            let container = swarm::containers(&cluster, "db")?
                .pop()
                .context("the service does not run")?;
            replication::measure(
                source,
                target,
                &container,
                megabytes,
                Duration::from_secs(options.every),
            )
        })?;
        let sent = copy.sent_bytes as f64 / MB as f64;
        copy_rows.push(format!(
            "{system}|{:.1} s|{:.2} % ({:.2} %)|{sent:.1} MB ({:.2} %)|{:.0} ms|{:.1} s",
            copy.first_copy,
            100.0 * copy.idle,
            100.0 * copy.without_copy,
            100.0 * sent / megabytes as f64,
            1000.0 * copy.max_freeze,
            copy.highest_age
        ));
        records.push(json!({"file_system": system, "way": "copy", "megabytes": megabytes, "every_s": options.every, "figures": copy}));
    }
    let note = "Skep's silence lasts from the end of the old container to the start of the new one. For rsync, it is only the second pass.\n\
                Goals for 10,000 MB: 3 s more silence than a restart in place, and 230 MB (2.3 %) in the last pass.";
    let paragraphs = vec![
        table("file system|way|while it runs|silence|last pass sends", rows),
        note.to_string(),
        table("file system|first copy|idle CPU (without a copy)|1 % of changes sends|longest freeze|highest age", copy_rows),
        "Goals for a copy every 60 s: below 1 % of a core more, 230 MB (2.3 %), 50 ms with reflinks (XFS), and 75 s.".to_string(),
    ];
    Report::new("data", &json!(records), paragraphs).show(&options.agent)
}

fn measure_rsync(source: &Node, target: &Node, megabytes: u64) -> Result<MoveResults> {
    sh(
        target,
        "mkdir /srv/rsync; printf '[db]\\npath=/srv/rsync\\nread only=no\\nuid=0\\ngid=0\\n' > /srv/rsyncd.conf",
    )?;
    let _server = target.start_program(&["rsync", "--daemon", "--no-detach", "--config=/srv/rsyncd.conf"])?;
    let url = format!("rsync://{}/db/", target.address());
    wait::until("the server of rsync", Duration::from_secs(20), || {
        sh(source, &format!("rsync {url}")).map(Some)
    })?;
    let pass =
        format!("rsync -aHAX --delete --inplace --fsync --stats --no-human-readable {DATA_DIR}/ {url}");
    let first = sh(source, &pass)?;
    change_pages(source, megabytes)?;
    let second = sh(source, &pass)?;
    let sent = second
        .stdout
        .lines()
        .find_map(|line| line.strip_prefix("Total bytes sent: ")?.parse().ok());
    sh(target, "rm -r /srv/rsync")?;
    Ok(MoveResults {
        first_pass: first.took.as_secs_f64(),
        downtime: second.took.as_secs_f64(),
        last_pass_bytes: sent.with_context(|| format!("no statistics: {second}"))?,
    })
}

/// Also returns the downtime of a restart without a move, in seconds.
fn measure_skep(source: &Node, target: &Node, megabytes: u64) -> Result<(MoveResults, f64)> {
    let create = format!(
        "service create --quiet --detach --no-resolve-image --name db --stop-grace-period 30m --mount type=bind,src={DATA_DIR},dst=/db \
         --label skep.volume.bind-mounts={DATA_DIR} --label skep.volume.ignore-constraints=true --constraint node.hostname=={} busybox sh -c",
        source.name()
    );
    source.docker_ok(&create.split(' ').chain([SERVICE_SCRIPT]).collect::<Vec<_>>())?;
    swarm::wait_for_replicas(source, "db", "1/1", START_TIMEOUT)?;
    wait::until("the service's signal handler", START_TIMEOUT, || {
        sh(source, &format!("test -s {DATA_DIR}/times")).map(Some)
    })?;
    source.skep(&[
        "volume",
        "move",
        DATA_DIR,
        "--to",
        target.name(),
        "--yes",
        "--detach",
    ])?;
    let (before, first_pass) = wait_for_phase(source, "stopping")?;
    change_pages(source, megabytes)?;
    sh(source, &format!("touch {DATA_DIR}/go"))?;
    wait_for_phase(source, "moved")?;
    let silence = downtime_before_start(target, 2)?;
    source.docker_ok(&["service", "update", "--quiet", "--detach", "--force", "db"])?;
    let restart = downtime_before_start(target, 3)?;
    let (after, _) = wait_for_phase(source, "moved")?;
    let results = MoveResults {
        first_pass: first_pass.as_secs_f64(),
        downtime: silence,
        last_pass_bytes: after.saturating_sub(before),
    };
    Ok((results, restart))
}

/// Waits until the move reaches `phase`. Returns the bytes sent so far and the time spent waiting.
fn wait_for_phase(node: &Node, phase: &str) -> Result<(u64, Duration)> {
    let (row, took) = wait::every(POLL_INTERVAL, phase, TIMEOUT, || {
        let mut all: Value = serde_json::from_str(&node.skep(&["volume", "job", "ls", "--format", "json"])?)?;
        Ok(all["moves"]
            .as_array_mut()
            .and_then(Vec::pop)
            .filter(|row| row["phase"] == phase || row["phase"] == "failed"))
    })?;
    ensure!(row["phase"] == phase, "the move failed: {}", row["error"]);
    Ok((row["sent_bytes"].as_u64().context("no sent_bytes")?, took))
}

/// Waits for the service's `start`-th start (counted from 1), and returns the seconds since the preceding
/// stop.
fn downtime_before_start(node: &Node, start: usize) -> Result<f64> {
    let (downtime, _) = wait::every(POLL_INTERVAL, "a start of the service", START_TIMEOUT, || {
        let text = sh(node, &format!("cat {DATA_DIR}/times"))?.stdout;
        let times: Vec<f64> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        Ok(times.get(2 * start - 2).map(|began| began - times[2 * start - 3]))
    })?;
    Ok(downtime)
}
