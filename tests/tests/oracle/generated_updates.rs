//! Runs generated updates in Docker's Swarm and in Skep, all at once, and compares how they end.
//!
//! `SKEP_FUZZ_SEED` selects other updates. `SKEP_ORACLE_BLESS=1` writes Swarm's results to [`RESULTS`], where a
//! unit test of the planner reads them.

use std::fmt;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::until;

use super::random::Random;
use super::side::Side;
use super::{Fixture, bless, fuzz};

const RESULTS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../control/orchestrator/src/tests/updates/swarm_results.txt"
);
const HEADER: &str = "# How updates end in Docker's Swarm. `tests/tests/oracle/generated_updates.rs` writes this file.
# Every new task crashes: at its start, after some seconds, or never. The last column has documented differences.
# replicas parallelism order delay monitor action ratio crash Swarm Skep
";
const CASES: usize = 32;
/// Swarm overlooks a crash if its manager is held up for a second. So an update that differs is repeated.
const ATTEMPTS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(240);
const NANOS: u64 = 1_000_000_000;

/// When each task of the new version fails.
#[derive(Clone, Copy, PartialEq)]
enum Crash {
    /// The container cannot start.
    Start,
    /// The task exits after this many seconds.
    After(u64),
    Never,
}

/// One update. Times are in seconds.
#[derive(Clone, Copy)]
struct Case {
    replicas: u64,
    parallelism: u64,
    order: &'static str,
    delay: u64,
    monitor: u64,
    action: &'static str,
    ratio: f64,
    crash: Crash,
}

impl Case {
    /// Each crash is at least 6 s away from the end of each delay and monitor time.
    fn generate(random: &mut Random) -> Case {
        use Crash::*;
        Case {
            replicas: *random.choose(&[1, 2, 2, 3]),
            parallelism: *random.choose(&[0, 1, 1, 2]),
            order: random.choose::<&str>(&["stop-first", "start-first"]),
            delay: *random.choose(&[0, 20]),
            monitor: *random.choose(&[6, 6, 20, 35]),
            action: random.choose::<&str>(&["pause", "pause", "rollback", "rollback", "continue"]),
            ratio: *random.choose(&[0.0, 0.0, 0.0, 0.4, 0.7, 1.0]),
            crash: *random.choose(&[Start, After(0), After(13), After(13), After(13), After(28), Never]),
        }
    }

    /// Returns Skep's result if the manual allows Swarm another. With a delay, Swarm is sure to count only the
    /// crash of the task that started last. That matters only if one failure is within the ratio.
    fn documented_difference(&self) -> Option<&'static str> {
        let is_monitored = match self.crash {
            Crash::Start => true,
            Crash::After(seconds) => seconds <= self.monitor.max(self.delay),
            Crash::Never => false,
        };
        let tolerates_some = (1.0 / self.replicas as f64..1.0).contains(&self.ratio);
        match self.action {
            _ if !is_monitored || !tolerates_some || self.delay == 0 => None,
            "pause" => Some("paused"),
            "rollback" => Some("rollback_completed"),
            _ => None,
        }
    }

    fn is_expected(&self, swarm: &str, skep: &str) -> bool {
        match self.documented_difference() {
            Some(expected) => skep == expected && [expected, "completed"].contains(&swarm),
            None => skep == swarm,
        }
    }

    /// The service's spec, in the old or the new version.
    fn spec(&self, name: &str, is_new: bool) -> Value {
        // Under `start-first`, Skep counts a task as running once it listens.
        let serve = |seconds| json!(["sh", "-c", format!("httpd; sleep {seconds}; exit 1")]);
        let command = match self.crash {
            _ if !is_new => serve(9_999),
            Crash::Start => json!(["/missing"]),
            Crash::After(seconds) => serve(seconds),
            Crash::Never => serve(9_998),
        };
        json!({
            "Name": name,
            "Mode": {"Replicated": {"Replicas": self.replicas}},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "busybox", "Command": command, "StopGracePeriod": 0},
                // Crash loops would only load the machine.
                "RestartPolicy": {"Condition": "any", "Delay": 3_600 * NANOS},
            },
            "UpdateConfig": {
                "Parallelism": self.parallelism,
                "Order": self.order,
                "Delay": self.delay * NANOS,
                "Monitor": self.monitor * NANOS,
                "FailureAction": self.action,
                "MaxFailureRatio": self.ratio,
            },
            "RollbackConfig": {"Parallelism": 0, "Monitor": NANOS},
        })
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let crash = match self.crash {
            Crash::Start => "start".to_string(),
            Crash::After(seconds) => seconds.to_string(),
            Crash::Never => "never".to_string(),
        };
        write!(f, "{} {} {:11} ", self.replicas, self.parallelism, self.order)?;
        write!(
            f,
            "{:2} {:2} {:8} {:.1} {crash:5}",
            self.delay, self.monitor, self.action, self.ratio
        )
    }
}

pub fn compare(fixture: &Fixture) -> Result<()> {
    let seed = fuzz::seed();
    println!("repeat it by SKEP_FUZZ_SEED={seed}");
    let mut random = Random::new(seed.into());
    // Every seed has a crash after the monitor time but within the delay, once for each ratio.
    let late_crashes = [0.0, 0.7].map(|ratio| Case {
        replicas: 2,
        parallelism: 1,
        order: "stop-first",
        delay: 20,
        monitor: 6,
        action: "rollback",
        ratio,
        crash: Crash::After(13),
    });
    let generated = std::iter::repeat_with(|| Case::generate(&mut random));
    let mut open = Vec::from_iter(late_crashes.into_iter().chain(generated).take(CASES));
    let mut lines = Vec::new();
    for attempt in 1..=ATTEMPTS {
        let cases = std::mem::take(&mut open);
        let names = (0..cases.len()).map(|number| format!("update{attempt}-{number:02}"));
        let services = Vec::from_iter(names.zip(&cases));
        let outcomes = fixture
            .both(|side| run(side, &services))
            .and_then(|(swarm, skep)| {
                // After the rollback of a `start-first` update, Swarm does not always pass this check.
                for ((name, case), state) in services.iter().zip(&skep) {
                    if state == "rollback_completed" {
                        wait_for_old_version(&fixture.skep, name, case)?;
                    }
                }
                Ok((swarm, skep))
            });
        fixture.both(Side::clean)?;
        let (swarm, skep) = outcomes?;
        for (case, (swarm, skep)) in cases.iter().zip(swarm.iter().zip(&skep)) {
            println!("    {case}: Swarm {swarm}, Skep {skep}");
            if case.is_expected(swarm, skep) {
                lines.push(format!(
                    "{case} {swarm:18} {}\n",
                    if skep == swarm { "same" } else { skep }
                ));
            } else {
                open.push(*case);
            }
        }
        if open.is_empty() {
            break;
        }
    }
    let differing = Vec::from_iter(open.iter().map(ToString::to_string));
    ensure!(
        differing.is_empty(),
        "these end differently:\n{}",
        differing.join("\n")
    );
    for state in ["completed", "paused", "rollback_completed"] {
        let reached = lines.iter().any(|line| line.contains(&format!(" {state} ")));
        ensure!(reached, "no update has ended as {state} in Swarm");
    }
    if bless() {
        lines.sort();
        fs::write(RESULTS, HEADER.to_string() + &lines.concat()).context(RESULTS)?;
    }
    Ok(())
}

/// Creates a service for each case, updates it, and returns the final states of the updates.
fn run(side: &Side, services: &[(String, &Case)]) -> Result<Vec<String>> {
    for (name, case) in services {
        call(side, "POST", "/services/create", Some(case.spec(name, false)))?;
    }
    for (name, case) in services {
        wait_for_old_version(side, name, case)?;
    }
    for (name, case) in services {
        let version = &call(side, "GET", &format!("/services/{name}"), None)?["Version"]["Index"];
        let path = format!("/services/{name}/update?version={version}");
        call(side, "POST", &path, Some(case.spec(name, true)))?;
        // Containers that all start at once would be reported late.
        std::thread::sleep(Duration::from_millis(700));
    }
    let wait_for_end = |(name, case): &(String, &Case)| {
        let (state, _) = until(&format!("the end of {case}"), TIMEOUT, || {
            let service = call(side, "GET", &format!("/services/{name}"), None)?;
            let state = service["UpdateStatus"]["State"].as_str();
            let has_ended = |state: &&str| state.ends_with("completed") || state.ends_with("paused");
            Ok(state.filter(has_ended).map(ToString::to_string))
        })?;
        Ok(state)
    };
    services.iter().map(wait_for_end).collect()
}

/// Waits until each replica runs the old version, and no other task is meant to run.
fn wait_for_old_version(side: &Side, name: &str, case: &Case) -> Result<()> {
    let path = format!("/tasks?filters={}", json!({"service": {name: true}}));
    let command = |spec: &Value| spec["ContainerSpec"]["Command"].clone();
    let old = command(&case.spec(name, false)["TaskTemplate"]);
    let runs_old = |task: &&Value| task["Status"]["State"] == "running" && command(&task["Spec"]) == old;
    until(&format!("the old version of {case}"), TIMEOUT, || {
        let tasks = call(side, "GET", &path, None)?;
        let tasks = tasks.as_array().context("no list of tasks")?.iter();
        let wanted = Vec::from_iter(tasks.filter(|task| task["DesiredState"] != "shutdown"));
        let is_complete = wanted.len() as u64 == case.replicas;
        Ok((is_complete && wanted.iter().all(runs_old)).then_some(()))
    })
    .map(drop)
}

fn call(side: &Side, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
    let reply = side.request(method, path, body.map(|body| body.to_string()).as_deref())?;
    ensure!((200..300).contains(&reply.status), "{method} {path}: {reply:?}");
    serde_json::from_str(&reply.body).with_context(|| format!("{method} {path}"))
}
