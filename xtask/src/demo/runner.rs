//! Prints the demo's commands and their output as a user would see them. At the end, prints a summary with
//! timings.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use skep_tests::command::{self, Output, quote};
use skep_tests::{Cluster, Node};

/// The timeout for a command of the demo. `service create` waits until the service has converged.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a demo waits for a result. Enough for the slowest machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

struct StepResult {
    title: String,
    took: Duration,
    summary: Option<String>,
}

pub struct DemoRunner<'a> {
    pub cluster: &'a Cluster,
    /// A smoke run shares the machine with other tests, so a node may pause at any time. Lost requests then
    /// do not count as failures.
    pub is_smoke: bool,
    binary: PathBuf,
    steps: RefCell<Vec<StepResult>>,
}

impl<'a> DemoRunner<'a> {
    pub fn new(cluster: &'a Cluster, binary: PathBuf, is_smoke: bool) -> Self {
        Self {
            cluster,
            is_smoke,
            binary,
            steps: RefCell::new(Vec::new()),
        }
    }

    /// The time for which traffic is observed: `full`, or a sixth of it in a smoke run.
    pub fn scale_duration(&self, full: Duration) -> Duration {
        if self.is_smoke { full / 6 } else { full }
    }

    /// Prints and runs `docker service create`. A smoke run shortens Swarm's default delays of 5 s.
    pub fn create_service(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let mut args = vec!["service", "create"];
        if self.is_smoke {
            args.extend(["--update-monitor=100ms", "--restart-delay=0s"]);
        }
        args.extend(arguments);
        self.docker(node, &args)
    }

    pub fn print_legend(&self) {
        println!("\nBelow, `node1$ docker ...` is the docker CLI of this machine:");
        for node in &self.cluster.nodes {
            println!(
                "    {}$ docker ...  =  docker -H {} ...",
                node.name(),
                node.docker_host()
            );
        }
        println!(
            "and `client$` is the outside client at {}.",
            self.cluster.client.address()
        );
    }

    /// Runs one step of the demo. `work` returns a one-line summary.
    pub fn step(&self, title: &str, work: impl FnOnce() -> Result<String>) -> Result<()> {
        println!("\n=== {title}");
        let start = Instant::now();
        let result = work();
        let step = StepResult {
            title: title.to_string(),
            took: start.elapsed(),
            summary: result.as_ref().ok().cloned(),
        };
        self.steps.borrow_mut().push(step);
        result.map(|_| ()).with_context(|| title.to_string())
    }

    /// Runs the docker CLI against a node, and prints the command and its output. Fails if the command fails.
    pub fn docker(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let quoted: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        println!("\n{}$ docker {}", node.name(), quoted.join(" "));
        // Through a pipe, Docker prints a line for each change of each task, and for each tick of a countdown.
        let printed = Mutex::new(BTreeSet::new());
        let output = command::run_showing(&mut node.docker_command(arguments), COMMAND_TIMEOUT, &|line| {
            if should_print(line, &mut printed.lock()) {
                println!("{line}");
            }
        })?;
        output.ok()
    }

    /// Runs `skep` against a node, and prints the command and its output. Fails if the command fails.
    pub fn skep(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let quoted: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        println!("\n{}$ skep {}", node.name(), quoted.join(" "));
        let output = self.run_skep(node, arguments)?;
        let text = output.ok()?;
        // Keep leading white space, or the first line of a table would be misaligned.
        output
            .stdout
            .lines()
            .for_each(|line| println!("{}", line.trim_end()));
        Ok(text)
    }

    /// Runs `skep` against a node without printing anything.
    pub fn skep_quiet(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        self.run_skep(node, arguments)?.ok()
    }

    fn run_skep(&self, node: &Node, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(&self.binary);
        command.args(arguments).env("DOCKER_HOST", node.docker_host());
        command::run(&mut command, COMMAND_TIMEOUT)
    }

    /// Prints how to run `skep` by hand.
    pub fn print_skep_legend(&self, node: &Node) {
        println!(
            "    {}$ skep ...  =  DOCKER_HOST={} {} ...",
            node.name(),
            node.docker_host(),
            self.binary.display()
        );
    }

    /// Prints a command line of the outside client, without running it.
    pub fn print_client_command(&self, line: &str) {
        println!("\nclient$ {line}");
    }

    /// Runs a program in a container. Prints the command, but not its output.
    pub fn exec(&self, node: &Node, container: &str, arguments: &[&str]) -> Result<Output> {
        let quoted: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        println!("{}$ docker exec {} {}", node.name(), container, quoted.join(" "));
        node.docker(&[&["exec", container], arguments].concat())
    }

    pub fn print_summary(&self) {
        println!(
            "\n=== Summary (three nodes in {:.1} s)",
            self.cluster.build_time().as_secs_f64()
        );
        for step in self.steps.borrow().iter() {
            let summary = step.summary.as_deref().unwrap_or("FAILED");
            println!(
                "{:>6.1} s  {}\n          {summary}",
                step.took.as_secs_f64(),
                step.title
            );
        }
        println!();
    }
}

/// Of Docker's progress, accepts each total once, and the start of the countdown. Accepts all other lines.
fn should_print(line: &str, printed: &mut BTreeSet<String>) -> bool {
    let is_slot = |id: &str| id.contains('/') && id.split('/').all(|number| number.parse::<u32>().is_ok());
    match line.split_once(':') {
        Some(("overall progress", total)) => printed.insert(total.into()),
        Some(("verify", text)) => printed.insert(text.replace(char::is_numeric, "")),
        Some((id, _)) => !is_slot(id),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_totals_of_dockers_progress_are_printed() {
        let mut printed = BTreeSet::new();
        for (line, expected) in [
            ("overall progress: 0 out of 2 tasks", true),
            ("1/2: starting", false),
            ("overall progress: 0 out of 2 tasks", false),
            ("overall progress: 2 out of 2 tasks", true),
            (
                "verify: Waiting 5 seconds to verify that tasks are stable...",
                true,
            ),
            (
                "verify: Waiting 4 seconds to verify that tasks are stable...",
                false,
            ),
            ("verify: Service converged", true),
            ("web   replicated   2/2   skep-test:latest", true),
        ] {
            assert_eq!(should_print(line, &mut printed), expected, "{line}");
        }
    }
}
