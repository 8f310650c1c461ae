//! Moves PostgreSQL (under pgbench), SQLite, Redis and a counting writer between nodes, while nodes and
//! agents are killed and disks fill up. After each move, every database passes its own check and has each
//! commit that it ever confirmed.
//!
//! An ordinary run has a few faults. `SKEP_MOVE_FAULTS=all` runs each victim at each step. Other values select the cases
//! whose names contain one of the comma-separated words, such as `source-agent,at-sending`.

pub mod backups;
pub mod bind_mounts;
pub mod dead_plugin;
pub mod disk_full;
mod fixture;
pub mod nested;
pub mod new_disk;
pub mod newest_data;
pub mod older_data;
pub mod one_name;
pub mod prune;
pub mod readers;
mod replication;
pub mod two_writers;
pub mod unmounted;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::Node;
use skep_tests::health::wait_for_fault;
use skep_tests::suite::{Test, gate, slow};

pub use self::fixture::Fixture;
use self::fixture::{Move, Step};

pub fn tests() -> [Test<Fixture>; 5] {
    [
        gate("backups_restore_databases", backups::in_directory),
        slow("replication_rolls_back_and_fails_over", replication::replication),
        gate("moves_databases_with_every_commit", plain),
        slow(
            "moves_fail_on_a_full_disk_and_the_service_keeps_running",
            full_disk,
        ),
        match std::env::var_os("SKEP_WEED") {
            Some(_) => slow("backups_in_s3_survive_kills", backups::in_s3).destructive(),
            None => slow("moves_survive_kills", kills).destructive(),
        },
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Source,
    Target,
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kill {
    /// The agent starts again at once. Containers go on.
    Agent,
    /// The node stays off until the move is decided.
    Node,
}

type Case = (Role, Kill, Step);

const IN_CI: [Case; 2] = [
    (Role::Source, Kill::Agent, Step::Sending),
    (Role::Target, Kill::Node, Step::Sending),
];

fn plain(fixture: &Fixture) -> Result<()> {
    let (source, target) = fixture.source_and_target()?;
    source.skep(&["volume", "move", "postgres", "--to", target.name(), "--yes"])?;
    fixture.check_service(target)?;
    let done = fixture.wait_for("the end of the move", |of| of.is_finished)?;
    ensure!(done.retained.len() == fixture::DATABASES.len(), "{done:?}");
    fixture.check_leftovers(target)
}

fn full_disk(fixture: &Fixture) -> Result<()> {
    const DISK: &str = "/var/lib/docker/volumes";
    let (source, target) = fixture.source_and_target()?;
    let sh = |script: &str| target.exec(&["sh", "-ec", script])?.ok();
    sh(&format!(
        "mkdir /run/disk; mount -t tmpfs -o size=200m tmpfs /run/disk; cp -a {DISK}/. /run/disk
         mount --bind /run/disk {DISK}; umount /run/disk; rmdir /run/disk"
    ))?;
    let result = (|| {
        let request = ["volume", "move", "postgres", "--to", target.name(), "--yes"];
        let refusal = source.skep_output(&request)?.refused()?;
        ensure!(refusal.contains("has too little disk space"), "{refusal}");

        sh(&format!("mount -o remount,size=1g {DISK}"))?;
        fixture.start_move(target, Step::Copying)?;
        sh(&format!("mount -o remount,size=200m {DISK}"))?;
        fixture.release(target)?;
        let done = fixture.wait_for("the end of the move", |of| of.is_finished)?;
        ensure!(
            done.phase == "failed" && done.error().contains("disk is full"),
            "{done:?}"
        );
        fixture.check_service(source)?;
        fixture.check_leftovers(source)
    })();
    sh(&format!("umount --lazy {DISK}"))?;
    result
}

fn kills(fixture: &Fixture) -> Result<()> {
    let cases = chosen_cases();
    ensure!(!cases.is_empty(), "SKEP_MOVE_FAULTS selects no case");
    let mut failed = Vec::new();
    for (number, case) in cases.iter().enumerate() {
        // The last case leaves its node off, because the cluster is not needed any more.
        let comes_back = cases != IN_CI || number + 1 < cases.len();
        match kill_during_move(fixture, *case, comes_back) {
            Ok(done) => println!("    {}: {} {}", name(*case), done.phase, done.error()),
            Err(error) => {
                println!("    {}: FAILED: {error:#}", name(*case));
                failed.push(format!("{}: {error:#}", name(*case)));
                fixture.reset().with_context(|| failed.join("\n"))?;
            }
        }
    }
    ensure!(failed.is_empty(), "{}", failed.join("\n"));
    Ok(())
}

fn name((role, kill, step): Case) -> String {
    format!("{role:?}-{kill:?}-at-{step:?}").to_lowercase()
}

fn chosen_cases() -> Vec<Case> {
    let Ok(words) = std::env::var("SKEP_MOVE_FAULTS") else {
        return IN_CI.to_vec();
    };
    let mut cases = Vec::new();
    for step in Step::ALL {
        for role in [Role::Source, Role::Target, Role::Leader] {
            cases.extend([(role, Kill::Agent, step), (role, Kill::Node, step)]);
        }
    }
    cases.retain(|case| {
        words
            .split(',')
            .any(|word| word == "all" || name(*case).contains(word))
    });
    cases
}

fn kill_during_move(fixture: &Fixture, (role, kill, step): Case, comes_back: bool) -> Result<Move> {
    if role == Role::Leader {
        fixture.separate_leader_from_data()?;
    }
    let (source, target) = fixture.source_and_target()?;
    let victim: &Node = match role {
        Role::Source => source,
        Role::Target => target,
        Role::Leader => fixture.leader()?,
    };
    fixture.start_move(target, step)?;
    match kill {
        Kill::Agent => victim.stop_agent(Signal::SIGKILL)?,
        Kill::Node => victim.kill()?,
    }
    fixture.release(target)?;
    if kill == Kill::Agent {
        victim.start_agent()?;
    }

    let decided = fixture.wait_for("a decision", Move::is_decided)?;
    let is_down = decided.error().contains(&format!("{} is down", victim.name()));
    if kill == Kill::Node && role != Role::Leader && step != Step::Moved {
        ensure!(decided.phase == "failed" && is_down, "{decided:?}");
        let survivor = if role == Role::Source { target } else { source };
        wait_for_fault(survivor, &format!("node {} is down", victim.name()))?;
    } else {
        // On a loaded machine, an agent may take so long to start that its node counts as down.
        ensure!(
            decided.phase == "moved" || is_down && role != Role::Leader,
            "{decided:?}"
        );
    }
    let home = if decided.phase == "moved" { target } else { source };
    if kill == Kill::Node {
        if home.is_alive() {
            fixture
                .check_service(home)
                .context("while the killed node is off")?;
        }
        if !comes_back {
            return Ok(decided);
        }
        victim.start()?;
    }
    fixture.wait_for("the end of the move", |of| of.is_finished)?;
    fixture.check_service(home)?;
    fixture.check_leftovers(home)?;
    Ok(decided)
}
