//! Copies the volumes of PostgreSQL (under pgbench), SQLite, Redis and a counting writer to another node,
//! goes back to an earlier recovery point, and fails over. Afterwards, every database passes its own check
//! and has each commit that it confirmed before the copy's recovery point.
//!
//! CI cuts the source off while its agent is down, and the copy takes over by itself. `SKEP_COPY_FAULTS=N`
//! adds a pause of the entire source, and N rounds in which agents and the standby node are killed during
//! copies and during a fail-over by hand.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_tests::health::{Repair, check_fault_among_others, wait_for_fault};
use skep_tests::{Node, swarm, wait};

use super::backups::{BACKUP_TIMEOUT, POLL_INTERVAL, refusal, skep, status, wait_for_text};
use super::fixture::{DATABASES, Fixture};

/// Succeeds if the group of the process PID is frozen, with either version of cgroups.
const IS_FROZEN: &str = "group() { sed -n \"s/^$1://p\" /proc/PID/cgroup; }; cd /sys/fs/cgroup
    grep -qsx 'FROZEN\\|frozen 1' freezer$(group '.*:freezer')/freezer.state .$(group 0:)/cgroup.events";

fn now_ns() -> Result<i64> {
    Ok(SystemTime::now()
        .duration_since(UNIX_EPOCH)?
        .as_nanos()
        .try_into()?)
}

/// Returns the time of the copy's newest change, from a row of `skep volume replication status`.
pub fn last_change(row: &Value) -> Result<Option<Timestamp>> {
    let text = row["standby"]["times"]["changed_at"].as_str();
    Ok(text.map(str::parse::<Timestamp>).transpose()?)
}

/// Waits until the copy has all commits that are confirmed now. Returns these commits, the copy's row, and
/// its standby node.
fn wait_for_standby<'a>(fixture: &'a Fixture, manager: &Node) -> Result<(Vec<u64>, Value, &'a Node)> {
    let confirmed = fixture.confirmed()?;
    let since = Timestamp::now();
    let (row, _) = wait::every(POLL_INTERVAL, "a new recovery point", BACKUP_TIMEOUT, || {
        let all: Value = serde_json::from_str(&skep(manager, "volume replication status --format json")?)?;
        let row = &all["replications"][0];
        ensure!(last_change(row)? > Some(since), "{all}");
        Ok(Some(row.clone()))
    })?;
    let standby = fixture.nodes().iter().find(|node| row["to"] == node.name());
    Ok((confirmed, row, standby.context("an unknown standby node")?))
}

fn label(node: &Node, change: &str) -> Result<()> {
    node.docker_ok(&["service", "update", "--quiet", "--detach", change, "db"])
        .map(drop)
}

pub fn replication(fixture: &Fixture) -> Result<()> {
    let rounds = std::env::var("SKEP_COPY_FAULTS").map_or(Ok(0), |text| text.parse())?;
    let any = fixture.task_node()?;
    refusal(any, "volume failover postgres --yes", "is not down")?;
    refusal(
        any,
        "volume replication on --every 3s --nodes node.lables.a==b",
        "is not known",
    )?;
    let output = skep(
        any,
        "volume replication on --every 3s --nodes node.labels.zone==safe",
    )?;
    ensure!(output.contains("No node meets"), "{output}");
    let allow_all = || -> Result<()> {
        let output = skep(any, "volume replication restrict all")?;
        ensure!(
            output.contains("may be replicated to node1, node2, node3."),
            "{output}"
        );
        Ok(())
    };
    check_fault_among_others(any, "allows no other ready node", Repair::AdviceThen(&allow_all))?;
    let result = (|| {
        go_back(fixture)?;
        cut_off(fixture)?;
        if rounds > 0 {
            resume_after_failover(fixture).context("a pause of the source")?;
        }
        (0..rounds).try_for_each(|round| kills(fixture, round).with_context(|| format!("round {round}")))
    })();
    let result = result.with_context(|| format!("{:?}", skep(any, "volume replication status")));
    result.and(skep(any, "volume replication off --yes").map(drop))?;
    // A standby node that is killed while its copy is dropped keeps that copy for a day.
    for node in fixture.nodes().iter().filter(|_| rounds == 0) {
        let script = "find /var/lib/docker -maxdepth 3 -path '*/skep-standby/*/*'; grep -las 'volume.w[a]tchdog\\|volume-worker.tr[a]nsfer' /proc/[0-9]*/cmdline || true";
        wait::every(
            POLL_INTERVAL,
            "the end of copies and child processes",
            BACKUP_TIMEOUT,
            || {
                let left = node.exec(&["sh", "-c", script])?.ok()?;
                ensure!(left.is_empty(), "{}: {left}", node.name());
                Ok(Some(()))
            },
        )?;
    }
    Ok(())
}

fn go_back(fixture: &Fixture) -> Result<()> {
    let primary = fixture.task_node()?;
    label(primary, "--label-add=skep.volume.failover=20s")?;
    let (kept, row, standby) = wait_for_standby(fixture, primary)?;
    crash_worker(standby)?;
    let listed = skep(standby, "volume ls")?;
    ensure!(
        listed.matches(&format!(" ago on {}", standby.name())).count() == DATABASES.len(),
        "{listed}"
    );
    let at = last_change(&row)?.context("no recovery point")?.as_second();
    let at = primary
        .exec(&["date", "-u", &format!("-d@{at}"), "+%FT%TZ"])?
        .ok()?;
    let (later, row, _) = wait_for_standby(fixture, primary)?;
    println!("    frozen for {} ms", row["standby"]["pause_ms"]);
    let output = skep(
        standby,
        &format!("volume restore postgres --yes --at {}", at.trim()),
    )?;
    ensure!(
        output.contains("The standby on") && output.matches(".replaced-").count() == DATABASES.len(),
        "{output}"
    );
    let first = fixture.check_rolled_back_to(&kept, primary)?;
    ensure!(
        first[3] <= later[3] + 1,
        "the restore took a later recovery point: {first:?}, {later:?}"
    );
    fixture.check_leftovers(primary)
}

/// Checks the limits of the node's transfer worker, and aborts it as a failed allocation would.
fn crash_worker(node: &Node) -> Result<()> {
    // The node has its own PID namespace.
    let script = "cd $(dirname $(grep -las 'volume-worker.tr[a]nsfer' /proc/[0-9]*/cmdline | tail -n 1))
        grep 'Max data size *[0-9]' limits
        grep -x 500 oom_score_adj
        kill -ABRT ${PWD##*/}";
    node.exec(&["sh", "-ec", script])?.ok().map(drop)
}

/// All nodes share the list of confirmed commits, so a second writer would show there.
fn cut_off(fixture: &Fixture) -> Result<()> {
    let primary = fixture.task_node()?;
    wait_for_text("after 20 s", || skep(primary, "volume replication status"))?;
    let (kept, _, standby) = wait_for_standby(fixture, primary)?;
    primary.stop_agent(Signal::SIGKILL)?;
    primary.cut_keeping_carrier()?;
    let result = fixture.wait_for_older_data(&kept);
    primary.heal_keeping_carrier()?;
    primary.start_agent()?;
    result?;
    check_old_primary_rejoined(fixture, primary, standby)?;
    label(standby, "--label-rm=skep.volume.failover")
}

/// The source is frozen until its standby has taken over, like a paused virtual machine. It resumes without a
/// network, so only its own lease can stop the old task.
fn resume_after_failover(fixture: &Fixture) -> Result<()> {
    let primary = fixture.task_node()?;
    label(primary, "--label-add=skep.volume.failover=20s")?;
    wait_for_text("after 20 s", || skep(primary, "volume replication status"))?;
    let (kept, _, standby) = wait_for_standby(fixture, primary)?;
    let task = fixture.task()?;
    let mut confirmed = Vec::new();
    let pid = primary
        .engine(&["inspect", "--format={{.State.Pid}}", &task.id])?
        .ok()?;
    // The last commits must be missing from the copy, or the new task's first commit would not show.
    primary.stop_agent(Signal::SIGKILL)?;
    let last = fixture.confirmed()?[3];
    wait::until("more commits", BACKUP_TIMEOUT, || {
        Ok((fixture.confirmed()?[3] > last + 1).then_some(()))
    })?;
    primary.cut_keeping_carrier()?;
    let frozen = primary
        .pause_during(|| {
            confirmed = fixture.confirmed()?;
            fixture.wait_for_older_data(&kept).map(drop)
        })
        .and_then(|()| {
            let woke = Instant::now();
            let is_frozen = IS_FROZEN.replace("PID", &pid);
            wait::every(Duration::from_millis(5), "the freeze", BACKUP_TIMEOUT, || {
                Ok(primary.exec(&["sh", "-c", &is_frozen])?.success().then_some(()))
            })?;
            println!(
                "    the old task was frozen {:.0?} after its node woke",
                woke.elapsed()
            );
            Ok(())
        });
    // The old task may have confirmed a commit before it was frozen.
    fixture.forget_commits()?;
    primary.heal_keeping_carrier()?;
    primary.start_agent()?;
    frozen?;
    fixture.wait_for("the end of the fail-over", |of| of.is_finished)?;
    let count = primary
        .exec(&[
            "sh",
            "-c",
            "cat /var/lib/docker/volumes/counter.newer-*/_data/lines | wc -l",
        ])?
        .ok()?;
    ensure!(
        count.parse::<u64>()? >= confirmed[3],
        "{count} of {confirmed:?} commits were retained"
    );
    check_old_primary_rejoined(fixture, primary, standby)?;
    label(standby, "--label-rm=skep.volume.failover")
}

fn check_old_primary_rejoined(fixture: &Fixture, old: &Node, new: &Node) -> Result<()> {
    let done = fixture.wait_for("the end of the fail-over", |of| of.is_finished)?;
    ensure!(
        done.phase == "moved" && done.retained.len() == DATABASES.len(),
        "{done:?}"
    );
    wait_for_fault(new, &format!("{} has kept postgres.newer-", old.name()))?;
    fixture.check_service(new)?;
    for retained in done.retained {
        skep(
            new,
            &format!("volume rm {}", retained["name"].as_str().context("no name")?),
        )?;
    }
    ensure!(!status(new)?.contains("has kept"), "{}", status(new)?);
    fixture.check_leftovers(new)
}

fn kills(fixture: &Fixture, round: usize) -> Result<()> {
    let primary = fixture.task_node()?;
    if round == 0 {
        // Most freezes make one of these checks fail.
        let checks = [
            "--health-cmd=true",
            "--health-interval=100ms",
            "--health-retries=1",
        ];
        primary.docker_ok(&[&["service", "update", "--quiet"], &checks[..], &["db"]].concat())?;
    }
    let (task, (_, _, standby)) = (fixture.task()?.id, wait_for_standby(fixture, primary)?);
    for _ in 0..3 {
        wait_for_standby(fixture, primary)?;
    }
    ensure!(fixture.task()?.id == task, "the copies have ended the task");
    // The rounds are 3 s apart, so each kill meets another step of a round.
    let at_random = || {
        now_ns().map(|now| std::thread::sleep(Duration::from_micros(now.unsigned_abs() / 1000 % 3000 * 1000)))
    };
    for victim in [primary, standby, fixture.leader()?] {
        at_random()?;
        victim.stop_agent(Signal::SIGKILL)?;
        victim.start_agent()?;
        wait_for_standby(fixture, primary)?;
    }
    at_random()?;
    standby.kill()?;
    standby.start()?;
    swarm::wait_for_nodes(primary, 3, BACKUP_TIMEOUT)?;
    let (kept, ..) = wait_for_standby(fixture, primary)?;
    at_random()?;
    // The last commits must be missing from the copy, or the new task's first commit would not show.
    primary.stop_agent(Signal::SIGKILL)?;
    let last = fixture.confirmed()?[3];
    wait::until("more commits", BACKUP_TIMEOUT, || {
        Ok((fixture.confirmed()?[3] > last + 1).then_some(()))
    })?;
    primary.kill()?;
    wait_for_text(&format!("skep volume failover --from {}", primary.name()), || {
        status(standby)
    })?;
    if round.is_multiple_of(2) {
        let unpack = "cd /var/lib/docker; $0 volume replication unpack skep-standby/*/* rescued; wc -l <rescued/counter/lines; rm -r rescued";
        let program = skep_tests::cluster::agent_binary()?.display().to_string();
        let output = standby.exec(&["sh", "-ec", unpack, &program])?.ok()?;
        ensure!(
            output.lines().last().and_then(|count| count.parse().ok()) >= Some(kept[3]),
            "{output}"
        );
        println!(
            "{}{}",
            status(standby)?,
            skep(standby, "volume replication status")?
        );
        println!(
            "{}",
            skep(
                standby,
                &format!("volume failover --from {} --yes", primary.name())
            )?
        );
    } else {
        skep(standby, "volume failover postgres --yes --detach")?;
        std::thread::sleep(Duration::from_millis(now_ns()?.unsigned_abs() / 1000 % 700));
        standby.stop_agent(Signal::SIGKILL)?;
        standby.start_agent()?;
    }
    fixture.check_rolled_back_to(&kept, standby)?;
    primary.start()?;
    check_old_primary_rejoined(fixture, primary, standby)
}
