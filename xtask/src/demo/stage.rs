//! Prints the demo's commands and their output as a user would see them. At the end, prints a summary with timings.

use std::cell::RefCell;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use skep_tests::command::{self, Output, quote};
use skep_tests::{Cluster, Node};

/// The timeout for a command of the demo. `service create` waits until the service has converged.
const DEADLINE: Duration = Duration::from_secs(120);
/// How long a demo waits for a result. Enough for the slowest machine.
pub const PATIENCE: Duration = Duration::from_secs(180);

struct Point {
    title: String,
    took: Duration,
    shown: Option<String>,
}

pub struct Stage<'a> {
    pub cluster: &'a Cluster,
    /// A smoke run shares the machine with other tests, so a node may pause at any time. Lost requests then do not count as failures.
    pub is_smoke: bool,
    binary: PathBuf,
    points: RefCell<Vec<Point>>,
}

impl<'a> Stage<'a> {
    pub fn new(cluster: &'a Cluster, binary: PathBuf, is_smoke: bool) -> Self {
        Self {
            cluster,
            is_smoke,
            binary,
            points: RefCell::new(Vec::new()),
        }
    }

    /// The time for which traffic is observed: `full`, or a sixth of it in a smoke run.
    pub fn observed(&self, full: Duration) -> Duration {
        if self.is_smoke { full / 6 } else { full }
    }

    /// Prints and runs `docker service create`. A smoke run shortens Swarm's default delays of 5 s.
    pub fn create_service(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let mut words = vec!["service", "create"];
        if self.is_smoke {
            words.extend(["--update-monitor=100ms", "--restart-delay=0s"]);
        }
        words.extend(arguments);
        self.docker(node, &words)
    }

    pub fn explain(&self) {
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
    pub fn point(&self, title: &str, work: impl FnOnce() -> Result<String>) -> Result<()> {
        println!("\n=== {title}");
        let begin = Instant::now();
        let result = work();
        let point = Point {
            title: title.to_string(),
            took: begin.elapsed(),
            shown: result.as_ref().ok().cloned(),
        };
        self.points.borrow_mut().push(point);
        result.map(|_| ()).with_context(|| title.to_string())
    }

    /// Runs the docker CLI against a node, and prints the command and its output. Fails if the command fails.
    pub fn docker(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let words: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        println!("\n{}$ docker {}", node.name(), words.join(" "));
        let output = command::run_showing(&mut node.docker_command(arguments), DEADLINE, &|line| {
            println!("{line}")
        })?;
        output.ok()
    }

    /// Runs `skep` against a node, and prints the command and its output. Fails if the command fails.
    pub fn skep(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        let words: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        println!("\n{}$ skep {}", node.name(), words.join(" "));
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
    pub fn skep_unseen(&self, node: &Node, arguments: &[&str]) -> Result<String> {
        self.run_skep(node, arguments)?.ok()
    }

    fn run_skep(&self, node: &Node, arguments: &[&str]) -> Result<Output> {
        let mut command = Command::new(&self.binary);
        command.args(arguments).env("DOCKER_HOST", node.docker_host());
        command::run(&mut command, DEADLINE)
    }

    /// Prints how to run `skep` by hand.
    pub fn explain_skep(&self, node: &Node) {
        println!(
            "    {}$ skep ...  =  DOCKER_HOST={} {} ...",
            node.name(),
            node.docker_host(),
            self.binary.display()
        );
    }

    /// Prints a command line of the outside client, without running it.
    pub fn client_line(&self, line: &str) {
        println!("\nclient$ {line}");
    }

    /// Runs a program in a container. Prints the command, but not its output.
    pub fn exec(&self, node: &Node, container: &str, arguments: &[&str]) -> Result<Output> {
        let words: Vec<String> = arguments.iter().map(|word| quote(word)).collect();
        println!("{}$ docker exec {} {}", node.name(), container, words.join(" "));
        node.docker(&[&["exec", container], arguments].concat())
    }

    pub fn summary(&self) {
        println!(
            "\n=== Summary (three nodes in {:.1} s)",
            self.cluster.built_in().as_secs_f64()
        );
        for point in self.points.borrow().iter() {
            let shown = point.shown.as_deref().unwrap_or("FAILED");
            println!(
                "{:>6.1} s  {}\n          {shown}",
                point.took.as_secs_f64(),
                point.title
            );
        }
        println!();
    }
}
