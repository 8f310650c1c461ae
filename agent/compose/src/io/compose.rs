//! Runs `docker compose`, which reads the project and builds its images.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_client::endpoint::Endpoint;

use crate::core::project::unescape;
use crate::options::Options;

const MISSING_PLUGIN: &str = "this command needs the docker CLI with Compose 2.24 or later, \
    but 'docker compose version' fails. \
    Install the package docker-compose-plugin from Docker, or docker-compose from Debian 13 or later";

pub struct Compose {
    /// The arguments that select the project.
    arguments: Vec<OsString>,
}

impl Compose {
    pub fn new(options: &Options) -> Self {
        let files = options.file.iter().map(|file| ("--file", file.into()));
        let env_files = options.env_file.iter().map(|file| ("--env-file", file.into()));
        let profiles = options.profile.iter().map(|name| ("--profile", name.into()));
        let name = options.stack.iter().map(|name| ("--project-name", name.into()));
        let pairs = files.chain(env_files).chain(profiles).chain(name);
        Self {
            arguments: pairs
                .flat_map(|(option, value)| [OsString::from(option), value])
                .collect(),
        }
    }

    /// Returns the resolved project. Compose prints its own warnings and errors.
    pub fn config(&self) -> anyhow::Result<Value> {
        let mut version = Command::new("docker");
        let version = version.args(["compose", "version"]).output();
        ensure!(
            version.is_ok_and(|output| output.status.success()),
            MISSING_PLUGIN
        );
        let output = self.output(&["config", "--format", "json"], Stdio::inherit())?;
        unescape(&output).context("read the output of 'docker compose config'")
    }

    /// Returns the project with its paths as they were written.
    pub fn config_with_relative_paths(&self) -> anyhow::Result<Value> {
        let output = self.output(
            &["config", "--format", "json", "--no-path-resolution"],
            Stdio::piped(),
        )?;
        unescape(&output).context("read the output of 'docker compose config'")
    }

    /// Returns the names of the project's services, including those of inactive profiles.
    pub fn all_services(&self) -> anyhow::Result<Vec<String>> {
        let output = self.output(&["--profile", "*", "config", "--services"], Stdio::piped())?;
        Ok(output.lines().map(str::to_string).collect())
    }

    /// Returns the variables that Compose knows, as lines of the form `NAME=VALUE`. `exported` is a name and
    /// a value that take precedence over the env files.
    pub fn environment(&self, exported: Option<(&str, &str)>) -> anyhow::Result<String> {
        let arguments = ["config", "--environment"];
        read_output(self.command(&arguments).envs(exported), &arguments)
    }

    /// Builds the project's images on the manager's Engine.
    pub fn build(&self) -> anyhow::Result<()> {
        let host = match Endpoint::current()? {
            Endpoint::Unix(path) => format!("unix://{}", path.display()),
            Endpoint::Ssh(target) => target.to_string(),
        };
        let mut command = self.command(&["build"]);
        command.env("DOCKER_HOST", host).env_remove("DOCKER_CONTEXT");
        // Disable attestations. They contain a timestamp, so every build would produce a different image.
        command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
        let status = command
            .stdout(std::io::stderr())
            .status()
            .context("run docker compose")?;
        ensure!(status.success(), "the build failed, and nothing was deployed");
        Ok(())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("docker");
        command.arg("compose").args(&self.arguments).args(arguments);
        command
    }

    fn output(&self, arguments: &[&str], stderr: Stdio) -> anyhow::Result<String> {
        read_output(self.command(arguments).stderr(stderr), arguments)
    }
}

/// Runs the command and returns its output. `arguments` names the command in the error.
fn read_output(command: &mut Command, arguments: &[&str]) -> anyhow::Result<String> {
    let output = command.output().context("run docker compose")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{errors}'docker compose {}' failed",
        arguments.join(" ")
    );
    String::from_utf8(output.stdout).context("read the output of docker compose")
}
