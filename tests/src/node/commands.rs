//! Runs the docker CLI, `skep` and test programs on a node or in its containers. See `node.rs` for how long a
//! command may take.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::{COMMAND_TIMEOUT, Node};
use crate::client::Background;
use crate::command::{self, Output};
use crate::engine::Engine;

impl Node {
    /// Runs the stock docker CLI against this node's agent. A non-zero exit code is not an error.
    pub fn docker(&self, arguments: &[&str]) -> Result<Output> {
        command::run(&mut self.docker_command(arguments), COMMAND_TIMEOUT)
    }

    /// Like [`Self::docker`], but returns only the standard output, and fails if the command failed.
    pub fn docker_ok(&self, arguments: &[&str]) -> Result<String> {
        self.docker(arguments)?.ok()
    }

    /// The command that [`Self::docker`] runs.
    pub fn docker_command(&self, arguments: &[&str]) -> Command {
        docker_cli(self.settings.engine, &self.docker_host(), arguments)
    }

    /// Like [`Self::docker_command`], but bypasses the agent, which may stop meanwhile.
    pub fn engine_command(&self, arguments: &[&str]) -> Command {
        docker_cli(self.settings.engine, &self.engine_host(), arguments)
    }

    /// Runs the docker CLI directly against the node's Engine.
    pub fn engine(&self, arguments: &[&str]) -> Result<Output> {
        command::run(
            &mut docker_cli(self.settings.engine, &self.engine_host(), arguments),
            COMMAND_TIMEOUT,
        )
    }

    /// Runs `skep` on the node, and returns its standard output. Fails if the command failed.
    pub fn skep(&self, arguments: &[&str]) -> Result<String> {
        self.skep_output(arguments)?.ok()
    }

    /// Like [`Self::skep`], but a non-zero exit code is not an error.
    pub fn skep_output(&self, arguments: &[&str]) -> Result<Output> {
        command::run(&mut self.skep_command(arguments)?, COMMAND_TIMEOUT)
    }

    /// Starts `skep` on the node in the background. Dropping the result kills it.
    pub fn start_skep(&self, arguments: &[&str]) -> Result<Background> {
        Background::spawn(self.skep_command(arguments)?)
    }

    /// The command that [`Self::skep`] runs.
    pub fn skep_command(&self, arguments: &[&str]) -> Result<Command> {
        let mut command = self.space()?.command(self.agent_program()?);
        command
            .args(arguments)
            .env_remove("DOCKER_HOST")
            .env("DOCKER_CONTEXT", "default");
        Ok(command)
    }

    /// The path of the program `skep`.
    pub fn agent_program(&self) -> Result<&Path> {
        self.settings.agent.as_deref().context("no agent here")
    }

    /// Runs a program on the node itself.
    pub fn exec(&self, arguments: &[&str]) -> Result<Output> {
        let (program, rest) = arguments.split_first().context("no program given")?;
        command::run(self.space()?.command(program).args(rest), COMMAND_TIMEOUT)
    }

    /// Runs skep-testbox on the node itself.
    pub fn testbox(&self, arguments: &[&str]) -> Result<Output> {
        let program = self.settings.testbox.display().to_string();
        self.exec(&[&[program.as_str()], arguments].concat())
    }

    /// Starts a program on the node in the background. Dropping the result kills it.
    pub fn start_program(&self, arguments: &[&str]) -> Result<Background> {
        let (program, rest) = arguments.split_first().context("no program given")?;
        let mut command = self.space()?.command(program);
        command.args(rest);
        Background::spawn(command)
    }

    /// Like [`Self::start_program`], for skep-testbox.
    pub fn start_testbox(&self, arguments: &[&str]) -> Result<Background> {
        let program = self.settings.testbox.display().to_string();
        self.start_program(&[&[program.as_str()], arguments].concat())
    }

    /// Starts skep-testbox in a container of the node in the background. It ends by itself.
    pub fn start_inside(&self, container: &str, arguments: &[&str]) -> Result<Background> {
        Background::spawn(self.docker_command(&[&["exec", container, "skep-testbox"], arguments].concat()))
    }
}

/// The Engine's docker CLI with none of the user's own settings.
fn docker_cli(engine: Engine, host: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(engine.cli());
    command.args(["-H", host]).args(arguments);
    for variable in [
        "DOCKER_HOST",
        "DOCKER_CONTEXT",
        "DOCKER_API_VERSION",
        "DOCKER_TLS_VERIFY",
        "DOCKER_CERT_PATH",
    ] {
        command.env_remove(variable);
    }
    command
        .env("DOCKER_CONFIG", crate::target_dir().join("docker-config"))
        .env("DOCKER_CLI_HINTS", "false");
    command
}
