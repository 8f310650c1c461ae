//! Runs a script's steps on one of the two compared clusters, Docker's Swarm or Skep. Afterwards, removes
//! what the script created. Also sets the timeout of a step.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use skep_tests::{Cluster, Engine, Output, command, swarm};

use super::normalize::{self, Leaves, normalize};
use super::script::{Action, Step, words};
use super::{container_probes, http};

/// The version that dockerd here speaks, on both sides.
pub const VERSION: &str = "1.41";
/// Swarm can need more than a minute for ten tasks while other suites load the machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(150);
/// A state that needs an unimplemented feature is never reached.
const UNBUILT_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Steps that take longer are reported, to keep the whole test fast.
const SLOW_THRESHOLD: Duration = Duration::from_secs(5);
/// A config must be smaller than this many bytes.
const CONFIG_LIMIT: usize = 1000 * 1024;
/// A secret must be smaller than this many bytes.
const SECRET_LIMIT: usize = 500 * 1024;

pub struct Side {
    pub cluster: Cluster,
    /// This side is Docker's Swarm. If it never reaches a state, the script is wrong.
    oracle: bool,
}

/// What each script starts with, and `let` adds to.
pub type Variables = BTreeMap<String, String>;

impl Side {
    /// A swarm of one manager, and a second node that has not joined. With an agent it is Skep, without one
    /// dockerd's Swarm mode.
    pub fn build(label: &str, agent: bool) -> Result<Self> {
        // `differences.txt` describes the Swarm mode of Debian 12's Engine.
        let builder = Cluster::builder(label).nodes(2).engine(Engine::System);
        let builder = if agent { builder } else { builder.without_agent() };
        let cluster = builder.build()?;
        println!("{}", cluster.summary());
        let manager = cluster.node(1);
        manager.docker_ok(&[
            "swarm",
            "init",
            "--advertise-addr",
            &manager.address().to_string(),
        ])?;
        swarm::wait_for_nodes(manager, 1, WAIT_TIMEOUT)?;
        Ok(Self {
            cluster,
            oracle: !agent,
        })
    }

    /// Runs a step, and returns its response. An error is a failure of the test itself.
    pub fn step(&self, step: &Step, variables: &mut Variables, unbuilt: bool) -> Result<Leaves> {
        let start = Instant::now();
        let seen = self.act(&step.action, variables, unbuilt);
        if start.elapsed() > SLOW_THRESHOLD {
            let name = if self.oracle { "Swarm" } else { "Skep" };
            println!("    {}: {name} took {:.1?}", step.id, start.elapsed());
        }
        seen
    }

    fn act(&self, action: &Action, variables: &mut Variables, unbuilt: bool) -> Result<Leaves> {
        let mut seen = Leaves::new();
        match action {
            Action::Cli(arguments) => {
                let output = self.docker_past_race(&fill(arguments, variables))?;
                seen.insert(".exit".to_string(), output.code.to_string());
                normalize::leaves(".stdout", &ordered(&output.stdout), &mut seen);
                seen.insert(".stderr".to_string(), normalize(output.stderr.trim()));
            }
            Action::Probe {
                kind,
                container,
                argument,
            } => {
                let output = container_probes::probe(&self.cluster, *kind, container, argument)?;
                // A command that fails on both sides would compare nothing.
                if self.oracle && output.code != 0 {
                    seen.insert(".failed-in-swarm".to_string(), output.stderr);
                }
                seen.insert(".exit".to_string(), output.code.to_string());
                normalize::leaves(".stdout", &ordered(&output.stdout), &mut seen);
            }
            Action::Api { method, path, body } => {
                let body = body.as_ref().map(|body| fill(body, variables));
                let reply = self.request(method, &fill(path, variables), body.as_deref())?;
                seen.insert(".status".to_string(), reply.status.to_string());
                normalize::leaves(".body", &reply.body, &mut seen);
            }
            Action::Wait { text, arguments } => {
                let short = unbuilt && !self.oracle;
                let max_wait = if short { UNBUILT_WAIT_TIMEOUT } else { WAIT_TIMEOUT };
                let last = self.wait(text, &fill(arguments, variables), max_wait)?;
                ensure!(
                    !self.oracle || last == normalize(text),
                    "not {text:?}, last {last:?}"
                );
                seen.insert(".waited".to_string(), last);
            }
            Action::Let { name, arguments } => {
                let output = self.docker(&fill(arguments, variables))?;
                seen.insert(".exit".to_string(), output.code.to_string());
                variables.insert(name.clone(), output.stdout.trim().to_string());
            }
        }
        Ok(seen)
    }

    /// `docker LINE` on the manager, or on the second node if LINE begins with `@2`.
    pub fn docker(&self, line: &str) -> Result<Output> {
        let (node, line) = line.strip_prefix("@2 ").map_or((1, line), |rest| (2, rest));
        let arguments = words(line)?;
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let mut docker = self.cluster.node(node).docker_command(&arguments);
        docker
            .env("DOCKER_API_VERSION", VERSION)
            .current_dir(super::DIRECTORY);
        command::run(&mut docker, WAIT_TIMEOUT)
    }

    /// As [`Self::docker`], but tries again when Swarm refuses to remove the network of a service that was
    /// removed a moment before. That happens on a busy machine (swarmkit manager/controlapi/network.go
    /// `removeNetwork`).
    fn docker_past_race(&self, line: &str) -> Result<Output> {
        let first = self.docker(line)?;
        let start = Instant::now();
        let mut last = first.clone();
        while self.oracle && last.stderr.contains(" is in use by task ") && start.elapsed() < WAIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(100));
            last = self.docker(line)?;
        }
        // Only the first run names everything that was removed.
        let stdout = first.stdout;
        Ok(Output { stdout, ..last })
    }

    /// One request; a path without a version gets [`VERSION`].
    pub fn request(&self, method: &str, path: &str, body: Option<&str>) -> Result<http::Reply> {
        let path = if path.starts_with("/v") {
            path.to_string()
        } else {
            format!("/v{VERSION}{path}")
        };
        // The request is sent as every client sends it, because hyper and Go differ in what else they accept.
        let escaped = [("{", "%7B"), ("}", "%7D"), ("\"", "%22"), (" ", "%20")];
        let path = escaped
            .iter()
            .fold(path, |path, (from, to)| path.replace(from, to));
        http::request(&self.cluster.node(1).docker_host(), method, &path, body)
    }

    /// Waits for `text`, and returns it, or else the last output.
    fn wait(&self, text: &str, arguments: &str, timeout: Duration) -> Result<String> {
        let start = Instant::now();
        loop {
            let output = self.docker(arguments)?;
            let lines = ordered(&output.stdout);
            let now = lines.split_whitespace().collect::<Vec<_>>().join(" ");
            if now == text || start.elapsed() > timeout {
                return Ok(normalize(&now));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Removes everything that a script may have left.
    pub fn clean(&self) -> Result<()> {
        for kind in ["service", "config", "secret"] {
            let found = self.docker(&format!("{kind} ls --quiet"))?.ok()?;
            for id in found.lines() {
                self.docker(&format!("{kind} rm {id}"))?.ok()?;
            }
        }
        // Swarm keeps ended tasks longer.
        let tasks = "ps --quiet --filter label=com.docker.swarm.task.id";
        let left = self.wait("", tasks, WAIT_TIMEOUT)?;
        ensure!(left.is_empty(), "containers of tasks stay: {left}");
        let networks = "network ls --filter type=custom --format {{.Name}}";
        for name in self.docker(networks)?.ok()?.lines() {
            if !["ingress", "docker_gwbridge"].contains(&name) {
                let output = self.docker_past_race(&format!("network rm {name}"))?;
                // A stack that was just removed takes its networks with it.
                if !output.stderr.contains("not found") {
                    output.ok()?;
                }
            }
        }
        Ok(())
    }
}

/// Sorts the lines, because lists have no order, and the CLI creates a stack's services in any order. JSON is
/// unchanged. Ids sort by their placeholders.
fn ordered(text: &str) -> String {
    if text.starts_with(['[', '{']) {
        return text.to_string();
    }
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_by_cached_key(|line| normalize(line));
    lines.join("\n")
}

/// Texts that are too long for a script.
pub fn constants() -> Variables {
    let base64 = |bytes: usize| {
        let rest = ["", "YQ==", "YWE="][bytes % 3];
        format!("{}{rest}", "YWFh".repeat(bytes / 3))
    };
    [
        ("A63", "a".repeat(63)),
        ("A64", "a".repeat(64)),
        ("CONFIG_MAX", base64(CONFIG_LIMIT - 1)),
        ("CONFIG_OVER", base64(CONFIG_LIMIT)),
        ("SECRET_MAX", base64(SECRET_LIMIT - 1)),
        ("SECRET_OVER", base64(SECRET_LIMIT)),
    ]
    .map(|(name, text)| (name.to_string(), text))
    .into()
}

fn fill(text: &str, variables: &Variables) -> String {
    variables.iter().fold(text.to_string(), |text, (name, value)| {
        text.replace(&format!("${{{name}}}"), value)
    })
}
