//! The check for tests that cause a fault: `skep status` must report the fault, its advice must work, and the
//! status must become `healthy` again.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::command::Output;
use crate::machines::Machine;
use crate::node::Node;
use crate::swarm::Docker;
use crate::wait::until;

const TIMEOUT: Duration = Duration::from_secs(90);

/// A host that runs Skep: a node of a cluster, or a machine. A non-zero exit code is not an error.
pub trait Host: Docker {
    /// Runs `skep` on the host.
    fn skep_output(&self, arguments: &[&str]) -> Result<Output>;

    /// Runs a program on the host.
    fn exec(&self, arguments: &[&str]) -> Result<Output>;
}

impl Host for Node {
    fn skep_output(&self, arguments: &[&str]) -> Result<Output> {
        Node::skep_output(self, arguments)
    }

    fn exec(&self, arguments: &[&str]) -> Result<Output> {
        Node::exec(self, arguments)
    }
}

impl Host for Machine {
    fn skep_output(&self, arguments: &[&str]) -> Result<Output> {
        self.run(&[&["skep"], arguments].concat())
    }

    fn exec(&self, arguments: &[&str]) -> Result<Output> {
        self.run(arguments)
    }
}

/// How a fault ends.
#[derive(Clone, Copy)]
pub enum Repair<'a> {
    /// The printed command leaves the fault as it is, and the last resort ends it.
    LastResort,
    /// The printed command shows the cause, and the test fixes it.
    AdviceThen(&'a dyn Fn() -> Result<()>),
    /// No command can help, or the test needs what the command gives up.
    By(&'a dyn Fn() -> Result<()>),
}

/// Waits until the node's status is not `healthy` and has a finding that mentions `object`. Then repairs the
/// fault, and waits until the status is `healthy`.
pub fn check_fault(node: &impl Host, object: &str, repair: Repair) -> Result<()> {
    report_and_repair(node, object, repair)?;
    wait_until_healthy(node).with_context(|| format!("after {object:?}"))
}

/// Like [`check_fault`], for a swarm that may have other findings. Waits only until this one has ended.
pub fn check_fault_among_others(node: &impl Host, object: &str, repair: Repair) -> Result<()> {
    report_and_repair(node, object, repair)?;
    let ended = until(&format!("the end of {object:?}"), TIMEOUT, || {
        let status = status(node)?;
        ensure!(finding(&status, object).is_none(), "{}", status["findings"]);
        Ok(Some(()))
    });
    ended.map(drop)
}

fn report_and_repair(node: &impl Host, object: &str, repair: Repair) -> Result<()> {
    let command = wait_for_fault(node, object);
    let advised = command.and_then(|command| match repair {
        Repair::AdviceThen(_) => run(node, &command),
        Repair::LastResort => run_last_resort(node, object, &command),
        Repair::By(_) => Ok(()),
    });
    // The test's own repair also runs after a failure, because later tests may share the cluster.
    if let Repair::AdviceThen(fix) | Repair::By(fix) = repair {
        fix()?;
    }
    advised
}

fn run_last_resort(node: &impl Host, object: &str, first_command: &str) -> Result<()> {
    // A command for a manager fails on a node that has none.
    if status(node)?["overview"].is_object() {
        run(node, first_command)?;
    }
    let command = last_resort(node, object).with_context(|| format!("after {first_command:?}"))?;
    run(node, &command)
}

/// Returns the last resort of the finding that mentions `object`. The command may be empty.
pub fn last_resort(node: &impl Host, object: &str) -> Result<String> {
    let status = status(node)?;
    let finding = finding(&status, object).context("the fault has ended")?;
    let command = finding["advice"]["last_resort"]["command"].as_str();
    Ok(command.unwrap_or_default().to_string())
}

/// The last step of [`check_fault`].
pub fn wait_until_healthy(node: &impl Host) -> Result<()> {
    until("a healthy status", TIMEOUT, || {
        let status = status(node)?;
        let is_healthy = status["health"] == "healthy" || lacks_only_memory_controller(node, &status)?;
        ensure!(is_healthy, "{}", status["findings"]);
        Ok(Some(()))
    })?;
    Ok(())
}

/// The tests do not require the memory controller. On a machine without it, each node rightly warns.
fn lacks_only_memory_controller(node: &impl Host, status: &Value) -> Result<bool> {
    let findings = status["findings"]
        .as_array()
        .context("the status has no findings")?;
    Ok(!findings.is_empty()
        && findings.iter().all(|finding| finding["id"] == "docker-memory")
        && node.docker_ok(&["info", "--format", "{{.MemoryLimit}}"])? == "false")
}

fn status(node: &impl Host) -> Result<Value> {
    Ok(serde_json::from_str(
        &node.skep_output(&["status", "--format", "json"])?.ok()?,
    )?)
}

fn finding<'a>(status: &'a Value, object: &str) -> Option<&'a Value> {
    let mut findings = status["findings"].as_array()?.iter();
    findings.find(|finding| finding["text"].as_str().is_some_and(|text| text.contains(object)))
}

/// The first step of [`check_fault`], for a test that goes on while the fault lasts. Returns the command of
/// the finding, which may be empty.
pub fn wait_for_fault(node: &impl Host, object: &str) -> Result<String> {
    let (command, _) = until(&format!("a finding about {object:?}"), TIMEOUT, || {
        let status = status(node)?;
        ensure!(status["health"] != "healthy", "the status is healthy");
        let finding = finding(&status, object).with_context(|| status["findings"].to_string())?;
        let command = finding["advice"]["command"].as_str().unwrap_or_default();
        let printed = node.skep_output(&["status", "--all"])?.ok()?;
        let is_printed = command.is_empty()
            || printed
                .lines()
                .any(|line| line.ends_with(&format!("run: {command}")));
        ensure!(is_printed, "{printed}");
        Ok(Some(command.to_string()))
    })?;
    Ok(command)
}

/// Runs the command on the node. The harness starts `docker` and `skep` itself, because they are not on the
/// node's path.
fn run(node: &impl Host, command: &str) -> Result<()> {
    ensure!(!command.is_empty(), "the advice has no command");
    for part in command.split(" && ") {
        let words: Vec<&str> = part.split(' ').collect();
        let output = match words.as_slice() {
            ["docker", arguments @ ..] => node.docker(arguments),
            ["skep", arguments @ ..] | ["sudo", "skep", arguments @ ..] => node.skep_output(arguments),
            _ => node.exec(&["sh", "-ec", part]),
        };
        output?.ok().with_context(|| format!("the advice {command:?}"))?;
    }
    Ok(())
}
