//! Crashes a manager's store at every write, and lets every write fail, on a simulated disk. The store must
//! recover, and must keep everything that it has acknowledged. Seed 0 runs a script, and the other seeds run
//! random operations. See `docs/contributing/testing.md`.

mod driver;
mod oracle;

use skep_common::disk;
use skep_sim::{Crash, Failure, Fault, Image, SeededRng, SimDisk, search};

use driver::Op::*;
use driver::Op::{self};
use driver::{Driver, Stop};
use oracle::{Content, Leaders, StoreRun};

/// Has every operation. A snapshot from the leader overtakes an own snapshot, and replaces entries of a
/// higher term.
const SCRIPT: &[Op] = &[
    Vote,
    Remember,
    Append,
    Commit,
    BeginSnapshot,
    Vote,
    Append,
    InstallAhead,
    FinishSnapshot,
    Append,
    Truncate,
    Append,
    Commit,
    Remember,
    BeginSnapshot,
    FinishSnapshot,
    Purge,
    Append,
    InstallInside,
];

/// The number of crash points that were checked, or what went wrong.
type Outcome = Result<u64, String>;

/// `count` is the number of random operations.
fn operations(seed: u64, count: usize, rng: &mut SeededRng) -> Vec<Op> {
    match seed {
        0 => SCRIPT.to_vec(),
        _ => (0..count).map(|_| *rng.pick(SCRIPT)).collect(),
    }
}

fn first_run() -> StoreRun {
    StoreRun::new(Image::default(), vec![Content::default()])
}

/// Starts the store, runs the operations, and closes the store. Only a failed write excuses an error.
async fn run_operations(
    life: &mut StoreRun,
    leaders: &mut Leaders,
    ops: &[Op],
    rng: &mut SeededRng,
) -> Result<(), String> {
    let outcome = match Driver::start(life, leaders).await {
        Ok(_) if ops.is_empty() => Ok(()),
        Ok(mut driver) => driver.run(ops, rng).await,
        Err(stop) => Err(stop),
    };
    match outcome {
        Ok(()) => Ok(()),
        Err(Stop::Failed(text)) if !life.disk.failed().is_empty() && names_the_failure(&text) => Ok(()),
        Err(Stop::Failed(text) | Stop::Wrong(text)) => Err(text),
    }
}

/// A failing disk must not be reported as a damaged or incomplete store, because the user would then discard
/// the store.
fn names_the_failure(text: &str) -> bool {
    !text.contains("damaged") && !text.contains("missing")
}

/// Crashes after the given number of steps, and restarts. Returns the run that begins with this restart.
async fn recover(
    life: &StoreRun,
    steps: usize,
    crash: Crash,
    leaders: &mut Leaders,
    rng: &mut SeededRng,
) -> Result<StoreRun, String> {
    let mut next = life.crash(steps, crash, rng);
    let outcome = run_operations(&mut next, leaders, &[], rng).await;
    outcome.map_err(|text| format!("{crash:?} after step {steps} of {}: {text}", life.disk.steps()))?;
    Ok(next)
}

/// Crashes at every step of a run, and sometimes again during the recovery. Without `kinds`, each step gets
/// one random crash.
async fn crash_everywhere(
    life: &StoreRun,
    kinds: &[Crash],
    leaders: &mut Leaders,
    rng: &mut SeededRng,
) -> Outcome {
    let mut points = 0;
    for steps in 0..=life.disk.steps() {
        let random = [Crash::random(rng)];
        for &crash in if kinds.is_empty() { &random[..] } else { kinds } {
            let recovery = recover(life, steps, crash, leaders, rng).await?;
            points += 1;
            let (again, kind) = match crash {
                // The recovery has seen data that only the page cache held.
                Crash::Killed => (recovery.disk.steps(), Crash::Dropped),
                _ if rng.one_in(3) => (rng.below(recovery.disk.steps()), Crash::random(rng)),
                _ => continue,
            };
            let second = recover(&recovery, again, kind, leaders, rng).await;
            second.map_err(|text| format!("{crash:?} after step {steps}, and then {text}"))?;
            points += 1;
        }
    }
    Ok(points)
}

/// A random seed has three runs. Each run begins with what a crash or a failed write left of the previous
/// run.
async fn crashes(seed: u64) -> Outcome {
    let mut rng = SeededRng::new(seed);
    let mut leaders = Leaders::default();
    let mut life = first_run();
    let mut points = 0;
    let kinds: &[Crash] = match seed {
        0 => &[Crash::Killed, Crash::Dropped, Crash::Torn],
        _ => &[],
    };
    for number in 1..=if seed == 0 { 1 } else { 3 } {
        let ops = operations(seed, 12, &mut rng);
        if seed != 0 && rng.one_in(3) {
            life.disk.fail(Fault {
                failure: *rng.pick(&[Failure::Full, Failure::Broken]),
                after: rng.below(100),
                path: "",
            });
        }
        let with_context = |text| format!("life {number} with {ops:?}: {text}");
        run_operations(&mut life, &mut leaders, &ops, &mut rng)
            .await
            .map_err(with_context)?;
        points += crash_everywhere(&life, kinds, &mut leaders, &mut rng)
            .await
            .map_err(with_context)?;
        let steps = life.disk.steps();
        life = match life.disk.failed().is_empty() {
            true => life.crash(steps - rng.below(steps / 2), Crash::random(&mut rng), &mut rng),
            false => life.crash(steps, Crash::Killed, &mut rng),
        };
    }
    Ok(points)
}

/// Runs the same operations once for each step, and lets that step fail. The manager starts again without a
/// reboot, as the agent does when the disk works again. Then the manager writes, and the power fails.
async fn errors(seed: u64) -> Outcome {
    let ops = operations(seed, 12, &mut SeededRng::new(seed));
    let mut points = 0;
    for after in 0.. {
        for failure in [Failure::Full, Failure::Broken] {
            let mut life = first_run();
            let mut leaders = Leaders::default();
            let mut rng = SeededRng::new(!seed);
            life.disk.fail(Fault {
                failure,
                after,
                path: "",
            });
            let with_context = |text| format!("{failure:?} after step {after} of {ops:?}: {text}");
            run_operations(&mut life, &mut leaders, &ops, &mut rng)
                .await
                .map_err(with_context)?;
            let steps = life.disk.steps();
            if steps <= after {
                return Ok(points);
            }
            let mut next = life.crash(steps, Crash::Killed, &mut rng);
            run_operations(&mut next, &mut leaders, &[Vote], &mut rng)
                .await
                .map_err(with_context)?;
            let cut = recover(&next, next.disk.steps(), Crash::Dropped, &mut leaders, &mut rng).await;
            cut.map_err(with_context)?;
            points += 1;
        }
    }
    Ok(points)
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(work)
}

fn points(outcome: Outcome) -> u64 {
    outcome.unwrap_or_else(|text| panic!("{text}"))
}

#[test]
fn search_disks_store() {
    search("disks", "store", 0..4, |seed| points(block_on(crashes(seed))));
}

#[test]
fn search_disks_errors() {
    search("disks", "errors", 0..1, |seed| points(block_on(errors(seed))));
}

/// Flips a bit in one page after the other, on the disk of a manager that lost its power after an append.
async fn damage() -> Outcome {
    let mut life = first_run();
    let mut leaders = Leaders::default();
    let mut rng = SeededRng::new(1);
    let sim = life.disk.clone();
    let mut driver = Driver::start(&mut life, &mut leaders).await.ok().unwrap();
    assert!(driver.run(&[Vote, Append, Append], &mut rng).await.is_ok());
    let steps = sim.steps();
    drop(driver);
    let path = |sim: &SimDisk| sim.root().join("raft").join(super::LOG_FILE);
    let intact = disk::read(&path(&life.crash(steps, Crash::Dropped, &mut rng).disk)).unwrap();
    let mut refusals = 0;
    // The first page holds redb's header.
    for (number, page) in intact.chunks(4096).enumerate().skip(1) {
        if page[0] == 0 {
            continue;
        }
        let mut next = life.crash(steps, Crash::Dropped, &mut rng);
        let mut bytes = intact.clone();
        bytes[number * 4096 + 20] ^= 1;
        disk::replace(&path(&next.disk), &bytes).unwrap();
        match Driver::start(&mut next, &mut leaders).await {
            Ok(_) => {}
            Err(Stop::Failed(text)) if text.contains("is damaged") => refusals += 1,
            Err(Stop::Failed(text) | Stop::Wrong(text)) => return Err(format!("page {number}: {text}")),
        }
    }
    Ok(refusals)
}

#[test]
fn detects_corrupt_last_commit() {
    assert!(points(block_on(damage())) > 0);
}
