//! Runs operations as the shell commands that users type.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use skep_tests::{Node, target_dir};

use super::inputs::Inputs;
use super::recorder::Recorder;

pub struct Operation {
    name: &'static str,
    /// A short operation runs many times, because the kernel counts CPU time in ticks.
    runs: usize,
    /// The scripts of the peer and of Skep.
    scripts: [&'static str; 2],
}

pub const fn same(name: &'static str, runs: usize, script: &'static str) -> Operation {
    versus(name, runs, script, script)
}

pub const fn versus(name: &'static str, runs: usize, peer: &'static str, skep: &'static str) -> Operation {
    let scripts = [peer, skep];
    Operation { name, runs, scripts }
}

/// Runs scripts in the directory of the inputs. `docker` and `skep` talk to one node, whose socket is `$SOCKET`.
/// `$NODE` runs a command inside that node. `$N` is the number of the run.
#[derive(Clone)]
pub struct Shell {
    variables: BTreeMap<&'static str, String>,
}

impl Shell {
    pub fn new(node: &Node, inputs: &Inputs) -> Result<Self> {
        let mut path = std::env::var("PATH")?;
        if let Some(directory) = node.agent_program().ok().and_then(|agent| agent.parent()) {
            path = format!("{}:{path}", directory.display());
        }
        let enter = format!("nsenter --target {} --mount --net", node.space()?.init().pid);
        let variables = BTreeMap::from([
            ("PATH", path),
            (
                "DOCKER_CONFIG",
                target_dir().join("compose").display().to_string(),
            ),
            ("INPUTS", inputs.directory().display().to_string()),
            ("NODE", enter),
        ]);
        Ok(Self { variables }.with_host(&node.docker_host()))
    }

    pub fn with_host(self, host: &str) -> Self {
        self.with("DOCKER_HOST", host)
            .with("SOCKET", host.trim_start_matches("unix://"))
    }

    pub fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.variables.insert(name, value.to_string());
        self
    }

    pub fn run(&self, script: &str) -> Result<()> {
        self.run_numbered(script, 0)
    }

    fn run_numbered(&self, script: &str, number: usize) -> Result<()> {
        let output = Command::new("sh")
            .args(["-ec", script])
            .env_clear()
            .envs(&self.variables)
            .env("N", number.to_string())
            .current_dir(&self.variables["INPUTS"])
            .stdout(Stdio::null())
            .output()
            .context("run sh")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{script}: {errors}");
        Ok(())
    }
}

/// Times the operations in their order, so that one can use what an earlier one has created.
pub fn compare_all(
    operations: &[Operation],
    peer: &'static str,
    shells: &[Shell; 2],
    inputs: &Inputs,
    recorder: &mut Recorder,
) -> Result<()> {
    operations.iter().try_for_each(|operation| {
        recorder.compare(
            operation.name,
            peer,
            inputs.scaled(operation.runs),
            |side, number| shells[side].run_numbered(operation.scripts[side], number),
        )
    })
}
