//! Runs the same scripts (`scripts/`) against dockerd's own Swarm mode and against Skep, and compares every
//! response. `differences.txt` lists what may differ; `SKEP_ORACLE_BLESS=1` updates it.
//! `local_volumes.rs` compares the scheduling on several nodes, `renames.rs` what a renamed database finds,
//! `resolver.rs` the forwarding of DNS queries, and `host_configurations.rs` the effect of an administrator's
//! rules. `partial_faults.rs` breaks nodes in part. `gwbridge.rs` checks that Skep restores the bridge that
//! Swarm needs. `volume_setups.rs` runs ordinary stacks with volumes. `docker_settings.rs` compares the settings
//! that close host ports, and `generated_updates.rs` how updates end. `client_addresses.rs` compares how IPv6 clients
//! appear at host ports, and `interfaces.rs` what depends on a container's interface.
//!
//! All requests use version 1.41 of the API, the newest that this dockerd speaks.

mod client_addresses;
mod compare;
mod container_probes;
mod docker_settings;
mod fuzz;
mod generated_updates;
mod gwbridge;
mod host_configurations;
mod http;
mod interfaces;
mod known_differences;
mod local_volumes;
mod normalize;
mod partial_faults;
mod random;
mod renames;
mod resolver;
mod round_trips;
mod script;
mod side;
mod stacks;
mod volume_setups;

use std::collections::BTreeSet;
use std::fs;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use skep_tests::suite::{self, Test, gate, slow};
use skep_tests::{images, testbox};

use compare::Difference;
use known_differences::KnownDifferences;
use script::Step;
use side::{Side, Variables};

/// Scripts, stacks and the schema.
const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/oracle");
/// The scripts must have at least this many steps, so that none gets lost.
const MIN_STEPS: usize = 150;
/// The time in which both sides must finish a change.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces [`SETTLE_TIMEOUT`] in a script that has already failed, because one bug can fail many steps.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Both clusters.
pub struct Fixture {
    swarm: Side,
    skep: Side,
    known: KnownDifferences,
    /// The steps to remove from the `unbuilt` list, or to add to it (true), when the list is rewritten.
    changes: Mutex<Vec<(String, bool)>>,
    /// Steps that were run.
    done: Mutex<BTreeSet<String>>,
}

impl Fixture {
    fn build() -> Result<Self> {
        let known = KnownDifferences::parse(&read("differences.txt")?)?;
        build_images()?;
        let (swarm, skep) = concurrently(|| Side::build("oraclea", false), || Side::build("oracleb", true))?;
        Ok(Self {
            swarm,
            skep,
            known,
            changes: Mutex::default(),
            done: Mutex::default(),
        })
    }

    /// Does the same on both sides at the same time.
    fn both<T: Send>(&self, work: impl Fn(&Side) -> Result<T> + Sync) -> Result<(T, T)> {
        concurrently(|| work(&self.swarm), || work(&self.skep))
    }

    /// Runs the script on both sides, step by step; an error names every step that differs.
    fn compare(&self, steps: &[Step]) -> Result<()> {
        let mut wrong = Vec::new();
        let mut variables = (side::constants(), side::constants());
        for step in steps {
            let timeout = if wrong.is_empty() {
                SETTLE_TIMEOUT
            } else {
                TIMEOUT_AFTER_FAILURE
            };
            let unexplained = self
                .step(step, &mut variables, timeout)
                .with_context(|| step.id.clone())?;
            match (self.known.is_unbuilt(&step.id), unexplained.is_empty()) {
                (true, true) if bless() => self.note(&step.id, false),
                (false, false) if bless() => self.note(&step.id, true),
                (true, true) => wrong.push(format!(
                    "{}: listed as not built, but it is as in Swarm: take it off the list",
                    step.id
                )),
                (false, false) => {
                    let lines: Vec<String> = unexplained.iter().map(|d| format!("\n    {d}")).collect();
                    wrong.push(format!("{}:{}", step.id, lines.concat()));
                }
                _ => {}
            }
        }
        let mut done = self.done.lock();
        done.extend(steps.iter().map(|step| step.id.clone()));
        if !wrong.is_empty() {
            bail!("{} of {} steps:\n{}", wrong.len(), steps.len(), wrong.join("\n"));
        }
        Ok(())
    }

    /// Returns the unexplained differences of a step. A step that only reads is repeated until it differs as
    /// listed, because both sides finish a change after they have responded. Equal responses are not enough:
    /// Swarm may not have allocated an address yet.
    fn step(
        &self,
        step: &Step,
        variables: &mut (Variables, Variables),
        timeout: Duration,
    ) -> Result<Vec<Difference>> {
        let unbuilt = self.known.is_unbuilt(&step.id);
        let start = Instant::now();
        loop {
            let (swarm, skep) = concurrently(
                || self.swarm.step(step, &mut variables.0, unbuilt),
                || self.skep.step(step, &mut variables.1, unbuilt),
            )?;
            let found = compare::differences(&swarm, &skep);
            let again = !unbuilt && step.action.only_reads() && start.elapsed() < timeout;
            if !again || self.known.is_as_listed(&step.id, &found) {
                return Ok(self.known.unexplained(&step.id, found));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn note(&self, step: &str, unbuilt: bool) {
        let mut changes = self.changes.lock();
        changes.push((step.to_string(), unbuilt));
    }

    /// Rewrites `differences.txt`: removes the steps that now match Swarm, and adds those that do not.
    fn write_list(&self) -> Result<()> {
        let changes = self.changes.lock();
        let old = read("differences.txt")?;
        let gone = |line: &str| {
            let step = line
                .strip_prefix("unbuilt ")
                .and_then(|rest| rest.split(' ').next());
            step.is_some_and(|step| {
                changes
                    .iter()
                    .any(|(changed, unbuilt)| changed == step && !unbuilt)
            })
        };
        let kept = old.lines().filter(|line| !gone(line)).map(ToString::to_string);
        let new = changes
            .iter()
            .filter(|(_, unbuilt)| *unbuilt)
            .map(|(step, _)| format!("unbuilt {step} its answer differs"));
        let lines: Vec<String> = kept.chain(new).collect();
        fs::write(format!("{DIRECTORY}/differences.txt"), lines.join("\n") + "\n")?;
        Ok(())
    }

    fn script(&self, name: &str) -> Result<()> {
        let steps = script::parse(name, &read(&format!("scripts/{name}.txt"))?)?;
        self.compare(&steps)?;
        self.both(Side::clean).map(|_| ())
    }
}

/// Builds the images once, before two clusters would build them in parallel.
fn build_images() -> Result<()> {
    images::archive(&testbox::build()?)
        .context("make the test images")
        .map(drop)
}

/// Runs the work of the two sides at the same time.
fn concurrently<T: Send>(
    swarm: impl FnOnce() -> Result<T> + Send,
    skep: impl FnOnce() -> Result<T>,
) -> Result<(T, T)> {
    std::thread::scope(|scope| {
        let swarm = scope.spawn(swarm);
        let skep = skep();
        let swarm = swarm
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        Ok((swarm.context("Swarm")?, skep.context("Skep")?))
    })
}

/// `SKEP_ORACLE_BLESS=1` rewrites the `unbuilt` list instead of failing. Review the result.
fn bless() -> bool {
    std::env::var_os("SKEP_ORACLE_BLESS").is_some()
}

/// A file of [`DIRECTORY`].
fn read(file: &str) -> Result<String> {
    let path = format!("{DIRECTORY}/{file}");
    fs::read_to_string(&path).with_context(|| path)
}

fn main() -> ExitCode {
    // `cargo xtask vm --target oracle` sets this variable, on a kernel with IPVS.
    if std::env::var_os("SKEP_DOCKERS_MESH").is_some() {
        return suite::run_without_fixture(host_configurations::DOCKERS_MESH_TESTS);
    }
    let tests: &[Test<Fixture>] = &[
        // This script runs first, because it lists all tasks, and in Swarm the tasks of jobs outlive their
        // service.
        gate("tasks", |fixture| fixture.script("tasks")),
        gate("services", |fixture| fixture.script("services")),
        gate("service_options", |fixture| fixture.script("options")),
        gate("changes", |fixture| fixture.script("changes")),
        gate("modes", |fixture| fixture.script("modes")),
        gate("updates", |fixture| fixture.script("updates")),
        gate("networks", |fixture| fixture.script("networks")),
        gate("nodes", |fixture| fixture.script("nodes")),
        gate("swarm", |fixture| fixture.script("swarm")),
        gate("secrets_and_configs", |fixture| fixture.script("data")),
        gate("payloads", |fixture| fixture.script("payloads")),
        gate("bad_input", |fixture| fixture.script("bad")),
        gate("tools", |fixture| fixture.script("tools")),
        gate("node_networks", |fixture| fixture.script("node_networks")),
        gate("stack_commands", |fixture| fixture.script("stack")),
        gate("stacks", stacks::all),
        gate("inside_containers", inside_containers),
        gate("the_lists_are_up_to_date", lists).after_all(),
        slow("generated_updates", generated_updates::compare),
        slow("external_dns", resolver::compare),
        slow("round_trips_of_swarm_objects", |fixture| {
            round_trips::compare(fixture, round_trips::SWARM_OBJECTS)
        }),
        slow("round_trips_of_containers", |fixture| {
            round_trips::compare(fixture, round_trips::CONTAINERS)
        }),
        slow("fuzz", fuzz::run),
        slow("schemathesis", fuzz::schemathesis),
    ];
    suite::all([
        suite::run(Fixture::build, tests),
        suite::run_without_fixture(local_volumes::TESTS),
        suite::run_without_fixture(renames::TESTS),
        suite::run_without_fixture(volume_setups::TESTS),
        suite::run_without_fixture(host_configurations::TESTS),
        suite::run_without_fixture(docker_settings::TESTS),
        suite::run_without_fixture(client_addresses::TESTS),
        suite::run_without_fixture(interfaces::TESTS),
        suite::run_without_fixture(gwbridge::TESTS),
        suite::run_without_fixture(partial_faults::TESTS),
    ])
}

/// The only script that runs on two nodes.
fn inside_containers(fixture: &Fixture) -> Result<()> {
    let steps = script::parse("inside", &read("scripts/inside.txt")?)?;
    let _servers = fixture.both(|side| container_probes::set_up(&side.cluster))?;
    let compared = fixture.compare(&steps);
    let removed = fixture.both(|side| container_probes::tear_down(&side.cluster));
    compared.and(removed)?;
    fixture.both(Side::clean).map(drop)
}

/// Checks that every line of the list was used, and that no step got lost.
fn lists(fixture: &Fixture) -> Result<()> {
    if bless() {
        fixture.write_list()?;
    }
    let done = fixture.done.lock();
    let unused = fixture.known.unused(&done);
    ensure!(
        unused.is_empty(),
        "differences.txt: these explain nothing (any more):\n{}",
        unused.join("\n")
    );
    let unknown = fixture.known.unknown(&done);
    ensure!(unknown.is_empty(), "not built, but in no script: {unknown:?}");
    ensure!(done.len() >= MIN_STEPS, "{} steps only", done.len());
    println!("{} steps", done.len());
    Ok(())
}
