//! Finds out from systemd how dockerd runs, or how it will run after its next start.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use skep_common::text_file;
use skep_host::core::dockerd::CommandLine;
use skep_host::core::unit_environment::is_comment;
use skep_host::io::systemd::{environment_files, next_command, property};
use skep_model::api::advice::Advice;
use tokio::process::Command;

use super::daemon_json;
use super::listen_addresses::{Hosts, ListenConfig, TAKE_SOCKET};

pub(super) fn has_unit(unit: &str) -> bool {
    let dirs = [
        "/etc/systemd/system",
        "/run/systemd/system",
        "/usr/lib/systemd/system",
        "/lib/systemd/system",
    ];
    dirs.iter().any(|dir| Path::new(dir).join(unit).exists())
}

/// Whether a unit runs, or is about to.
pub(super) async fn is_running_or_starting(unit: &str) -> anyhow::Result<bool> {
    let state = property(unit, "ActiveState").await?;
    Ok(!matches!(state.as_str(), "" | "inactive" | "failed"))
}

/// Returns dockerd's process id, or `None` if it does not run.
///
/// # Errors
/// Fails if systemctl cannot be run.
pub async fn dockerd_pid() -> anyhow::Result<Option<i32>> {
    let pid = property("docker.service", "MainPID").await?.parse().ok();
    Ok(pid.filter(|pid| *pid > 0))
}

/// Returns the version of the installed dockerd, such as `20.10.24+dfsg1`.
pub(super) async fn installed_version() -> anyhow::Result<String> {
    // A script in its place could ignore `--version`, and start the Engine.
    let command = dockerd_command().await?;
    let program = command.split([' ', '=']).find(|word| word.ends_with("/dockerd"));
    let program = program.unwrap_or("dockerd");
    let output = Command::new(program).arg("--version").output().await;
    let output = output.with_context(|| format!("run {program}"))?;
    ensure!(output.status.success(), "{program} --version: {}", output.status);
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text
        .strip_prefix("Docker version ")
        .and_then(|rest| rest.split_once(','));
    let (version, _build) = version.with_context(|| format!("{program} --version printed {text:?}"))?;
    Ok(version.to_string())
}

/// Whether a stopped dockerd would start in Swarm mode.
pub(super) async fn starts_in_swarm_mode() -> bool {
    data_root().await.join("swarm/docker-state.json").exists()
}

/// Docker's `data-root`, which holds its images, containers and swarm state.
pub async fn data_root() -> PathBuf {
    let command_line = dockerd_command().await.unwrap_or_default();
    let settings = text_file::read(settings_file_in(&command_line)).unwrap_or_default();
    parse_data_root(&command_line, &settings)
}

fn parse_data_root(command_line: &str, settings: &str) -> PathBuf {
    let words = command_line.split([' ', '=']);
    let option = words.skip_while(|word| *word != "--data-root").nth(1);
    let option = option.filter(|path| !path.contains('$'));
    let settings: Value = serde_json::from_str(settings).unwrap_or_default();
    PathBuf::from(
        option
            .or(settings["data-root"].as_str())
            .unwrap_or("/var/lib/docker"),
    )
}

/// Returns where dockerd will listen after its next start.
///
/// # Errors
/// Fails if systemctl is missing, or if Docker's settings cannot be read.
pub async fn listen_config() -> anyhow::Result<ListenConfig> {
    if !has_unit("docker.socket") {
        let text = "Docker does not come from a package that Skep can work with: there is no systemd unit docker.socket";
        let remedy = "install docker.io or docker-ce in place of it, then take the socket";
        return Ok(ListenConfig {
            blocker: Some((text.to_string(), Advice::new(remedy, TAKE_SOCKET))),
            ..ListenConfig::default()
        });
    }
    let settings = daemon_json::read(&settings_file().await?)?;
    let current = Hosts::read(&dockerd_command().await?, &settings);
    let next = Hosts::read(&next_command("docker.service").await?, &settings);
    // The unit may start dockerd through a script. Only the running process then shows the options.
    let hosts = match current.uses_socket_activation() && !next.from_command_line {
        true => current,
        false => next,
    };
    let mut blocker = hosts.blocker(None);
    if blocker.is_some() {
        blocker = hosts.blocker(file_with_options().await?.as_deref());
    }
    let tcp = hosts.tcp().into_iter().map(String::from).collect();
    Ok(ListenConfig {
        opens_own_socket: blocker.is_none() && !hosts.uses_socket_activation(),
        blocker,
        tcp,
    })
}

/// Finds the unit file, drop-in or environment file that makes dockerd open a socket itself.
async fn file_with_options() -> anyhow::Result<Option<String>> {
    let unit_file = property("docker.service", "FragmentPath").await?;
    let drop_ins = property("docker.service", "DropInPaths").await?;
    let environment = environment_files("docker.service").await?;
    let mut files = unit_file
        .split_whitespace()
        .chain(drop_ins.split_whitespace())
        .chain(environment.iter().map(String::as_str))
        .rev();
    let names_socket = |line: &str| !is_comment(line) && line.contains("unix://");
    let has_options = |file: &&str| text_file::read(file).is_ok_and(|text| text.lines().any(names_socket));
    Ok(files.find(has_options).map(String::from))
}

/// Returns dockerd's command line. While dockerd is stopped, returns that of its next start.
///
/// # Errors
/// Fails if systemctl cannot be run, or if an environment file of the unit cannot be read.
pub async fn dockerd_command() -> anyhow::Result<String> {
    let pid = property("docker.service", "MainPID").await?;
    match fs::read(format!("/proc/{pid}/cmdline")) {
        Ok(command) if pid != "0" => Ok(String::from_utf8_lossy(&command).replace('\0', " ")),
        _ => next_command("docker.service").await,
    }
}

/// Returns dockerd's `daemon.json`, or the file that its `--config-file` names.
///
/// # Errors
/// See [`dockerd_command`].
pub async fn settings_file() -> anyhow::Result<PathBuf> {
    Ok(settings_file_in(&dockerd_command().await?))
}

pub(super) fn settings_file_in(command_line: &str) -> PathBuf {
    split(command_line).config_file().into()
}

pub(super) fn split(command_line: &str) -> CommandLine {
    CommandLine(command_line.split_whitespace().map(String::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_root_comes_from_command_line_or_settings() {
        let unit = "{ path=/usr/bin/dockerd ; argv[]=/usr/bin/dockerd --data-root /a ; ignore_errors=no }";
        for (command_line, settings, expected) in [
            (unit, "", "/a"),
            ("dockerd --data-root=/a -H fd://", "{}", "/a"),
            ("dockerd -H fd://", r#"{"data-root": "/b"}"#, "/b"),
            ("dockerd --data-root $ROOT", "", "/var/lib/docker"),
            ("", "", "/var/lib/docker"),
        ] {
            assert_eq!(parse_data_root(command_line, settings), Path::new(expected));
        }
    }
}
