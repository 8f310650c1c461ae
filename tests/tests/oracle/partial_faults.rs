//! Breaks one node of Swarm and one of Skep in part, and checks that the swarm works while the fault lasts.
//! `partial_faults/table.rs` lists the faults. Each row gets a new cluster of three nodes on each side.
//!
//! Skep must pass every check. Swarm's outcomes differ from run to run, so they are only printed beside it.

mod table;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, Node, command, swarm, wait};

use self::table::{ROWS, Row};
use super::script::words;
use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[slow("partial_faults", compare)];

/// The rows that run at the same time.
const PARALLEL_ROWS: usize = 3;
/// The time for one outcome. It is generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(240);
/// Replaces [`TIMEOUT`] for Swarm, which never reaches some outcomes.
const SWARM_TIMEOUT: Duration = Duration::from_secs(50);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the timeout of a node's heartbeats.
const OBSERVATION_TIME: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A swarm whose leader is node1. Each node has two tasks of `web`.
struct Side {
    cluster: Cluster,
    is_skep: bool,
    /// The tasks of `web` before the fault.
    first_tasks: BTreeSet<String>,
    /// The result of each check, as one line of text.
    outcomes: Mutex<Vec<String>>,
}

fn compare(_: &()) -> Result<()> {
    build_images()?;
    let rows = Mutex::new(ROWS.iter());
    let next_row = || rows.lock().next();
    let failures = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_ROWS {
            scope.spawn(|| {
                while let Some(row) = next_row() {
                    if let Err(error) = concurrently(|| run(row, false), || run(row, true)) {
                        failures.lock().push(format!("{}: {error:#}", row.fault));
                    }
                }
            });
        }
    });
    let failures = failures.into_inner();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn run(row: &Row, is_skep: bool) -> Result<()> {
    let side = Side::build(row.managers, is_skep)?;
    let mut result = (row.run)(&side);
    // Swarm needs up to two minutes to recover.
    if is_skep {
        result = result.and_then(|()| side.expect("recovery", || side.all_nodes_work(1)));
    }
    let name = if is_skep { "Skep" } else { "Swarm" };
    println!("    {}, {name}: {}", row.fault, side.outcomes.lock().join("; "));
    result.with_context(|| side.cluster.summary())
}

impl Side {
    fn build(managers: usize, is_skep: bool) -> Result<Self> {
        /// Each side starts one cluster at a time, because more would starve the running ones.
        static STARTING: [Mutex<()>; 2] = [const { Mutex::new(()) }; 2];
        let _starting = STARTING[usize::from(is_skep)].lock();
        let builder = match is_skep {
            true => Cluster::builder("partialb"),
            false => Cluster::builder("partiala").without_agent(),
        };
        let cluster = builder.nodes(3).engine(Engine::System).build()?;
        let mut side = Self {
            cluster,
            is_skep,
            first_tasks: BTreeSet::new(),
            outcomes: Mutex::default(),
        };
        side.form_swarm(managers)?;
        // Swarm's routing mesh needs IPVS, which not every kernel has.
        let port = if is_skep { "--publish 8080:80" } else { "" };
        let options = "--detach --no-resolve-image --restart-delay 1s --replicas 6";
        side.docker(
            1,
            &format!("service create --name web {options} {port} skep-test"),
        )?;
        (side.first_tasks, _) = wait::every(POLL_INTERVAL, "six tasks", TIMEOUT, || {
            let tasks = side.running_tasks(1)?;
            Ok((tasks.len() == 6).then_some(tasks))
        })?;
        side.node(1).wait_until_all_applied()?;
        Ok(side)
    }

    /// Unlike [`swarm::form`], this accepts a join that continues in the background after 20 s.
    fn form_swarm(&self, managers: usize) -> Result<()> {
        let address = self.node(1).address().to_string();
        self.node(1)
            .docker_ok(&["swarm", "init", "--advertise-addr", &address])?;
        for node in &self.cluster.nodes[1..] {
            let role = if node.number() <= managers {
                "manager"
            } else {
                "worker"
            };
            let token = self
                .node(1)
                .docker_ok(&["swarm", "join-token", "--quiet", role])?;
            let join = node.docker(&["swarm", "join", "--token", &token, &format!("{address}:2377")])?;
            ensure!(
                join.success() || join.stderr.contains("in the background"),
                "{join}"
            );
            swarm::wait_for_nodes(self.node(1), node.number(), TIMEOUT)?;
        }
        Ok(())
    }

    fn node(&self, number: usize) -> &Node {
        self.cluster.node(number)
    }

    fn docker(&self, node: usize, line: &str) -> Result<String> {
        let words = words(line)?;
        let words = Vec::from_iter(words.iter().map(String::as_str));
        command::run(&mut self.node(node).docker_command(&words), COMMAND_TIMEOUT)?.ok()
    }

    fn sh(&self, node: usize, script: &str) -> Result<String> {
        self.node(node).exec(&["sh", "-ec", script])?.ok()
    }

    /// Waits until `check` passes.
    fn expect(&self, what: &str, check: impl Fn() -> Result<()>) -> Result<()> {
        let timeout = if self.is_skep { TIMEOUT } else { SWARM_TIMEOUT };
        let result = wait::every(POLL_INTERVAL, what, timeout, || check().map(Some));
        let outcome = match &result {
            Ok(((), took)) => format!("after {took:.0?}"),
            Err(_) => format!("not within {timeout:?}"),
        };
        self.record(what, &outcome, result.map(drop))
    }

    /// Repeats `check` for [`OBSERVATION_TIME`]. Most runs must pass: packets are lost at random, and the
    /// machine may pause a node.
    fn observe(&self, what: &str, check: impl Fn() -> Result<()>) -> Result<()> {
        let start = Instant::now();
        let mut results = Vec::new();
        while start.elapsed() < OBSERVATION_TIME || (self.is_skep && results.len() < 5) {
            results.push(check());
            std::thread::sleep(POLL_INTERVAL);
        }
        let runs = results.len();
        let passed = results.iter().filter(|result| result.is_ok()).count();
        let outcome = format!("{passed} of {runs} times");
        let result = match passed * 3 >= runs * 2 {
            true => Ok(()),
            false => results.into_iter().collect(),
        };
        self.record(what, &outcome, result.context(format!("{what}: {outcome}")))
    }

    /// Keeps an outcome for the output. Only Skep's failures are errors.
    fn record(&self, what: &str, outcome: &str, result: Result<()>) -> Result<()> {
        self.outcomes.lock().push(format!("{what} {outcome}"));
        if self.is_skep { result } else { Ok(()) }
    }

    /// Returns `ID NODE` for each running task of `web`, as this manager knows them.
    fn running_tasks(&self, manager: usize) -> Result<BTreeSet<String>> {
        let format = "'{{.ID}} {{.Node}} {{.DesiredState}}/{{.CurrentState}}'";
        let rows = self.docker(manager, &format!("service ps --format {format} web"))?;
        let tasks = rows.lines().filter_map(|row| row.split_once(" Running/Running"));
        Ok(tasks.map(|(task, _)| task.to_string()).collect())
    }

    /// Checks that no task on these nodes was replaced.
    fn expect_same_tasks(&self, manager: usize, nodes: &[usize]) -> Result<()> {
        let is_on_nodes = |task: &&String| nodes.iter().any(|node| task.ends_with(self.node(*node).name()));
        self.expect("the same tasks", || {
            let tasks = self.running_tasks(manager)?;
            let mut first_tasks = self.first_tasks.iter().filter(is_on_nodes);
            ensure!(
                tasks.len() == 6 && first_tasks.all(|task| tasks.contains(task)),
                "{tasks:?}"
            );
            Ok(())
        })
    }

    /// Returns `NAME STATUS MANAGER_STATUS` for each node.
    fn nodes(&self, manager: usize) -> Result<String> {
        self.docker(
            manager,
            "node ls --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'",
        )
    }

    fn all_nodes_work(&self, manager: usize) -> Result<()> {
        let nodes = self.nodes(manager)?;
        ensure!(
            nodes.matches("Ready").count() == 3 && nodes.contains("Leader") && !nodes.contains("Unreachable"),
            "{nodes}"
        );
        Ok(())
    }

    /// Creates a config that needs several frames.
    fn write(&self, manager: usize) -> Result<()> {
        static CONFIGS: AtomicUsize = AtomicUsize::new(0);
        let number = CONFIGS.fetch_add(1, Ordering::Relaxed);
        let file = self.cluster.directory().join("config");
        std::fs::write(&file, [b'x'; 4096])?;
        self.docker(
            manager,
            &format!("config create config{number} {}", file.display()),
        )
        .map(drop)
    }

    /// Checks Skep's routing mesh on every node.
    fn no_request_fails(&self) -> Result<()> {
        for node in self.cluster.nodes.iter().filter(|_| self.is_skep) {
            let url = format!("http://{}:8080/", node.address());
            for reply in self.cluster.client.get(&url, 60)? {
                reply.server_info()?;
            }
        }
        Ok(())
    }
}
