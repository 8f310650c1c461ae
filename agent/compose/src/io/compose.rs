//! Runs `docker compose`, which reads the project and builds its images.

use std::ffi::OsString;
use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

use anyhow::{Context, anyhow, ensure};
use serde_json::{Map, Value};
use skep_client::endpoint::Endpoint;
use skep_docker::core::engine_version::{Release, parse};

use crate::core::project::unescape;
use crate::options::Options;

const MISSING_PLUGIN: &str = "this command needs the docker CLI with Compose 2.26 or later, \
    but 'docker compose version' fails. \
    Install the package docker-compose-plugin from Docker, or docker-compose from Debian 13 or later";
/// The release in Debian 13. What `docker compose config` prints differs between releases, and no older one is tested.
const OLDEST: Release = (2, 26, 0);

const NO_ENVIRONMENT: &str = "the variable is not exported, and only Compose 2.27.2 and later \
    can pass it on from an env file. Export it, or upgrade Compose";

const CONFIG: [&str; 3] = ["config", "--format", "json"];
const CREATE_HOST_PATH: &str = "create_host_path";
/// A project with a bind mount in the short syntax, for which `create_host_path` is true.
const PROBE: &[u8] = b"services: {probe: {image: probe, volumes: ['/a:/a']}}";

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
        // Each start of Compose takes about 100 ms, so both run at the same time.
        let version = Command::new("docker")
            .args(["compose", "version", "--short"])
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let output = self.command(&CONFIG).output();
        let version = version.and_then(Child::wait_with_output).ok();
        let version = version.filter(|output| output.status.success());
        check_version(&String::from_utf8_lossy(&version.context(MISSING_PLUGIN)?.stdout))?;
        let mut output = output.context("run docker compose")?;
        std::io::stderr().write_all(&std::mem::take(&mut output.stderr))?;
        let output = check_output(output, &CONFIG)?;
        let mut config = unescape(&output).context("read the output of 'docker compose config'")?;
        let binds = bind_options(&mut config).filter(|bind| !bind.contains_key(CREATE_HOST_PATH));
        let omitted: Vec<_> = binds.collect();
        if !omitted.is_empty() && omits_false()? {
            for bind in omitted {
                bind.insert(CREATE_HOST_PATH.to_string(), Value::Bool(false));
            }
        }
        Ok(config)
    }

    /// Returns the project with its paths as they were written.
    pub fn config_with_relative_paths(&self) -> anyhow::Result<Value> {
        let output = self.output(&["config", "--format", "json", "--no-path-resolution"])?;
        unescape(&output).context("read the output of 'docker compose config'")
    }

    /// Returns the names of the project's services, including those of inactive profiles.
    pub fn all_services(&self) -> anyhow::Result<Vec<String>> {
        let output = self.output(&["--profile", "*", "config", "--services"])?;
        Ok(output.lines().map(str::to_string).collect())
    }

    /// Returns the variables that Compose knows, as lines of the form `NAME=VALUE`. `exported` is a name and
    /// a value that take precedence over the env files.
    pub fn environment(&self, exported: Option<(&str, &str)>) -> anyhow::Result<String> {
        let arguments = ["config", "--environment"];
        read_output(self.command(&arguments).envs(exported), &arguments).map_err(|error| {
            match error.to_string().contains("unknown flag") {
                true => anyhow!(NO_ENVIRONMENT),
                false => error,
            }
        })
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

    fn output(&self, arguments: &[&str]) -> anyhow::Result<String> {
        read_output(&mut self.command(arguments), arguments)
    }
}

/// Accepts a build that reports no version, such as those of conda-forge.
fn check_version(output: &str) -> anyhow::Result<()> {
    let version = output.trim().trim_start_matches('v');
    ensure!(
        parse(version).is_none_or(|release| release >= OLDEST),
        "Compose {version} is too old: install 2.26 or later, or use 'docker stack deploy'"
    );
    Ok(())
}

/// Returns the `bind` objects of all mounts in the output of `docker compose config`.
fn bind_options(config: &mut Value) -> impl Iterator<Item = &mut Map<String, Value>> {
    let services = config.get_mut("services").and_then(Value::as_object_mut);
    let services = services.into_iter().flat_map(Map::values_mut);
    let mounts = services.filter_map(|service| service.get_mut("volumes")?.as_array_mut());
    mounts
        .flatten()
        .filter_map(|mount| mount.get_mut("bind")?.as_object_mut())
}

/// Returns whether Compose omits `create_host_path: false` from its output. Versions before 5.0 do, and later
/// ones omit `true`. Some builds report no version, so this asks Compose for a known project.
fn omits_false() -> anyhow::Result<bool> {
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(PROBE)?;
    drop(writer);
    let mut command = Command::new("docker");
    command.args(["compose", "-p", "probe", "--env-file", "/dev/null", "-f", "-"]);
    Ok(read_output(command.args(CONFIG).stdin(reader), &CONFIG)?.contains(CREATE_HOST_PATH))
}

/// Runs the command and returns its output. `arguments` names the command in the error.
fn read_output(command: &mut Command, arguments: &[&str]) -> anyhow::Result<String> {
    check_output(command.output().context("run docker compose")?, arguments)
}

fn check_output(output: Output, arguments: &[&str]) -> anyhow::Result<String> {
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{errors}'docker compose {}' failed",
        arguments.join(" ")
    );
    String::from_utf8(output.stdout).context("read the output of docker compose")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_before_the_oldest_is_refused() {
        for version in [
            "2.26.1-4\n",
            "v2.29.7-desktop.1",
            "2.37.1+ds1-0ubuntu2~24.04.1",
            "5.0.0",
            "dev\n",
            "",
        ] {
            assert!(check_version(version).is_ok(), "{version}");
        }
        for version in ["2.24.6+ds1-0ubuntu2\n", "v2.3.3"] {
            assert!(check_version(version).is_err(), "{version}");
        }
    }
}
