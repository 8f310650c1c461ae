//! `skep docker-socket on` and `off`. Containers keep running during both commands, and both can be
//! repeated after a failed step. The switch is refused if Docker is in Swarm mode, `docker.socket` is
//! missing, `live-restore` is off, or dockerd opens its own socket.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use skep_common::{default_if_not_found, text_file};
use skep_host::core::dockerd::CommandLine;
use skep_host::core::unit_environment::is_comment;
use skep_host::docker_socket::{
    DEFAULT_SOCKET, DROP_IN, ENGINE_SOCKET, engine_socket, is_taken, swarm_mode_message,
};
use skep_host::io::systemd::{environment_files, is_active, next_command, property, systemctl};
use skep_host::say;
use skep_model::api::advice::Advice;
use tokio::time::sleep;

use super::listen_addresses::{
    self, Hosts, ListenConfig, TAKE_SOCKET, TCP_BYPASS_REMEDY, tcp_bypass_warning,
};
use super::{daemon_json, live_restore, restart_lock};
use crate::engine::Engine;
use crate::swarm_mode_cleanup;

/// The path that the systemd drop-in is renamed to while [`release`] runs. systemd ignores the file under
/// this name.
const RELEASED_DROP_IN: &str = "/etc/systemd/system/docker.socket.d/skep.released";
/// Comment in the drop-in that makes `release` switch live-restore off again.
const LIVE_RESTORE_MARKER: &str = "# live-restore was off before.";
const RELAY_UNIT: &str = "skep-docker.socket";
const DOCKER_UNITS: [&str; 2] = ["docker.service", "docker.socket"];
/// The max number of polls while waiting for Docker to reload its settings. That normally takes milliseconds.
const MAX_RELOAD_POLLS: u32 = 50;

/// Lets plain `docker` commands reach Skep.
///
/// # Errors
/// Fails if the socket cannot be moved on this host. The changes are then rolled back.
pub async fn take() -> anyhow::Result<()> {
    if is_taken() && is_active(RELAY_UNIT).await? && is_active("docker.socket").await? {
        say!("plain docker commands reach Skep already");
        return Ok(());
    }
    check_host()?;
    // An earlier attempt may have ended before Docker's socket moved.
    let has_moved = is_taken() && Path::new(ENGINE_SOCKET).exists();
    let engine = Engine::new(if has_moved { ENGINE_SOCKET } else { DEFAULT_SOCKET }.into());
    refuse_swarm_mode(&engine).await?;
    let listening = check_listen_config().await?;
    let command_line = dockerd_command().await?;
    remove_swarm_leftovers(&command_line).await?;
    let was_off = switch_live_restore_on(&engine, &command_line).await? || has_live_restore_marker(DROP_IN);
    say!(
        "moving the Docker Engine's socket to {ENGINE_SOCKET}; Docker restarts, and all containers keep running"
    );
    // After an interrupted attempt (`is_taken`), treat Docker as running even if it is stopped. That attempt
    // may have stopped it.
    let was_running = is_taken() || is_running_or_starting("docker.service").await?;
    if let Err(error) = move_engine_socket(was_off, was_running, listening.opens_own_socket).await {
        return match roll_back(was_off, was_running).await {
            Ok(()) => Err(error.context("everything is as before")),
            Err(undo) => Err(undo.context(format!("{error:#}. Run skep docker-socket off to undo the rest"))),
        };
    }
    say!("docker commands reach Skep now, without DOCKER_HOST. `skep docker-socket off` ends that");
    print_containers_with_stale_socket().await;
    if !listening.tcp.is_empty() {
        say!("{}. {}", tcp_bypass_warning(&listening.tcp), TCP_BYPASS_REMEDY);
    }
    Ok(())
}

/// Gives the Docker Engine its socket back.
///
/// # Errors
/// Fails if a step fails. The call can then be repeated.
pub async fn release() -> anyhow::Result<()> {
    if !is_taken() && !Path::new(RELEASED_DROP_IN).exists() {
        say!("plain docker commands reach the Docker Engine already");
        return Ok(());
    }
    say!(
        "moving the Docker Engine's socket back to {DEFAULT_SOCKET}; Docker restarts, and all containers keep running"
    );
    let was_running = !is_taken() || is_running_or_starting("docker.service").await?;
    restore_engine_socket(was_running).await?;
    say!("docker commands reach the Docker Engine now");
    print_containers_with_stale_socket().await;
    Ok(())
}

/// Checks the preconditions of [`take`]. Changes nothing.
///
/// # Errors
/// Fails if [`take`] would refuse for any reason other than Swarm mode.
pub async fn check() -> anyhow::Result<()> {
    check_host()?;
    live_restore::check(&settings_file().await?)?;
    check_listen_config().await.map(drop)
}

/// Removes live-restore from Docker's settings, because Docker does not start in Swarm mode with that option.
///
/// The option may remain set after [`release`]. That happens if [`take`] was interrupted before it recorded
/// that the option had been off.
///
/// # Errors
/// Fails if the settings cannot be changed, or if Docker does not reload them.
pub async fn remove_live_restore() -> anyhow::Result<()> {
    let path = settings_file().await?;
    if !live_restore::is_configured(&path)? {
        return Ok(());
    }
    say!(
        "switching live-restore off in {}: Docker's Swarm mode does not work with it",
        path.display()
    );
    switch_live_restore_off().await
}

async fn check_listen_config() -> anyhow::Result<ListenConfig> {
    // The unit may have been fixed since Docker started.
    systemctl(&["daemon-reload"]).await?;
    let listening = listen_config().await?;
    if let Some((text, remedy)) = &listening.blocker {
        bail!("{text}. To fix it, {remedy}");
    }
    Ok(listening)
}

fn check_host() -> anyhow::Result<()> {
    skep_ebpf_loader::check_programs()?;
    if let Err(findings) = skep_ebpf_loader::check_kernel() {
        bail!("Skep cannot run on this host:\n  {}", findings.join("\n  "));
    }
    ensure!(
        sd_notify::booted()?,
        "this host was not started by systemd, which holds the sockets"
    );
    ensure!(
        has_unit(RELAY_UNIT),
        "there is no systemd unit {RELAY_UNIT}, which the package of Skep has"
    );
    Ok(())
}

fn has_unit(unit: &str) -> bool {
    let dirs = [
        "/etc/systemd/system",
        "/run/systemd/system",
        "/usr/lib/systemd/system",
        "/lib/systemd/system",
    ];
    dirs.iter().any(|dir| Path::new(dir).join(unit).exists())
}

/// Fails if the Engine is in Swarm mode. If the Engine is stopped, looks for its swarm state file instead. A
/// stopped Engine matters too, because the takeover turns live-restore on, and an Engine in Swarm mode cannot
/// start with that option.
async fn refuse_swarm_mode(engine: &Engine) -> anyhow::Result<()> {
    let is_in_swarm_mode = match engine.info().await {
        Ok(info) => info.swarm_active,
        Err(_) => data_root().await.join("swarm/docker-state.json").exists(),
    };
    ensure!(!is_in_swarm_mode, swarm_mode_message(engine.socket()));
    Ok(())
}

/// Removes what Docker's Swarm mode has left on this host. This is part of the socket takeover, because every
/// migration from Swarm mode includes that step.
async fn remove_swarm_leftovers(command_line: &str) -> anyhow::Result<()> {
    // Remove nothing if `cluster-store` is set. Up to Engine 20.10, that option enables overlay networks
    // outside of Swarm mode. Their namespaces are not leftovers.
    let settings = text_file::read(settings_file_in(command_line)).unwrap_or_default();
    if command_line.contains("cluster-store") || settings.contains("cluster-store") {
        return Ok(());
    }
    let removed = swarm_mode_cleanup::remove_leftovers().await?;
    if !removed.is_empty() {
        say!(
            "removed what Docker's Swarm mode left behind: {}",
            removed.join(", ")
        );
    }
    Ok(())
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

fn settings_file_in(command_line: &str) -> PathBuf {
    let words = command_line.split_whitespace().map(String::from);
    CommandLine(words.collect()).config_file().into()
}

/// Enables live-restore, and returns whether it was off in Docker's settings. Without the option, Docker
/// would stop all containers when it restarts.
async fn switch_live_restore_on(engine: &Engine, command_line: &str) -> anyhow::Result<bool> {
    // Docker does not start if an option is set both on the command line and in daemon.json.
    let has_flag = command_line.contains("--live-restore");
    let path = settings_file_in(command_line);
    let was_off = !has_flag && live_restore::enable(&path)?;
    if was_off {
        say!(
            "switched live-restore on in {}: containers keep running while Docker restarts",
            path.display()
        );
    }
    let reloaded = match is_active("docker.service").await? {
        true => reload(engine, true).await,
        false => Ok(()),
    };
    if let Err(error) = reloaded {
        if was_off {
            live_restore::remove_option(&path)?;
        }
        return Err(error);
    }
    Ok(was_off)
}

/// Makes Docker reload its settings, and waits until live-restore equals `is_on`.
///
/// # Errors
/// Fails if the option does not change.
pub async fn reload(engine: &Engine, is_on: bool) -> anyhow::Result<()> {
    if engine.info().await?.live_restore == is_on {
        return Ok(());
    }
    // Send SIGHUP directly, which is what `systemctl reload docker` does. That command would fail while the
    // host shuts down, because systemd then accepts no reload job.
    let pid: i32 = property("docker.service", "MainPID")
        .await?
        .parse()
        .unwrap_or_default();
    ensure!(pid > 0, "Docker does not run");
    kill(Pid::from_raw(pid), Signal::SIGHUP).context("have Docker read its settings")?;
    for _ in 0..MAX_RELOAD_POLLS {
        if engine.info().await?.live_restore == is_on {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    bail!("Docker was reloaded, but did not change live-restore")
}

/// Moves the Engine's socket and starts the relay. `was_off` is true if live-restore was off before.
/// `opens_own` is true if dockerd does not use systemd's socket activation yet.
async fn move_engine_socket(was_off: bool, was_running: bool, opens_own: bool) -> anyhow::Result<()> {
    let marker = if was_off { LIVE_RESTORE_MARKER } else { "" };
    let before = fs::read_to_string(DROP_IN).unwrap_or_default();
    let settings = &settings_file().await?;
    let planned = if opens_own {
        listen_addresses::plan_socket_activation(settings)?
    } else {
        None
    };
    let hosts = match &planned {
        Some((_, marker)) => marker,
        // Keep the undo comment of an earlier attempt, if there is one.
        None => listen_addresses::undo_comment(&before).unwrap_or_default(),
    };
    let text = format!(
        "# Made by `skep docker-socket on`, removed by `skep docker-socket off`.\n{marker}\n{hosts}\n\
         [Socket]\nListenStream=\nListenStream={ENGINE_SOCKET}\n"
    );
    let dir = Path::new(DROP_IN)
        .parent()
        .context("the drop-in has a directory")?;
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    fs::write(DROP_IN, text).with_context(|| format!("write {DROP_IN}"))?;
    if let Some((text, _)) = planned {
        daemon_json::replace(settings, &text)?;
    }
    restart_docker(&["enable", "--now", RELAY_UNIT], was_running).await?;
    if was_running {
        let moved = Engine::new(ENGINE_SOCKET.into());
        moved
            .info()
            .await
            .context("the Docker Engine does not use its new socket")?;
    }
    Ok(())
}

/// Undoes a failed [`take`]. `was_off` is true if live-restore was off before.
async fn roll_back(was_off: bool, was_running: bool) -> anyhow::Result<()> {
    // `restore_engine_socket` switches live-restore off only if the systemd drop-in has
    // `LIVE_RESTORE_MARKER`. If `take` failed to write the drop-in, the marker is missing, so switch the
    // option off here.
    let is_unrecorded = was_off && !has_live_restore_marker(DROP_IN);
    restore_engine_socket(was_running).await?;
    if is_unrecorded {
        switch_live_restore_off().await?;
    }
    Ok(())
}

async fn restore_engine_socket(was_running: bool) -> anyhow::Result<()> {
    if is_taken() {
        fs::rename(DROP_IN, RELEASED_DROP_IN).with_context(|| format!("rename {DROP_IN}"))?;
    }
    listen_addresses::restore(
        &settings_file().await?,
        &fs::read_to_string(RELEASED_DROP_IN).unwrap_or_default(),
    )?;
    let relay = ["disable", "--now", RELAY_UNIT, "skep-docker.service"];
    restart_docker(&relay, was_running).await?;
    // systemd leaves the stale socket file behind.
    remove(Path::new(ENGINE_SOCKET).parent(), |dir| fs::remove_dir_all(dir))?;
    if has_live_restore_marker(RELEASED_DROP_IN) {
        switch_live_restore_off().await?;
    }
    remove(Some(Path::new(RELEASED_DROP_IN)), |file| fs::remove_file(file))?;
    // Fails harmlessly if the directory has other drop-ins.
    drop(Path::new(DROP_IN).parent().map(fs::remove_dir));
    Ok(())
}

/// Whether live-restore is on only because Skep has switched it on.
pub fn owns_live_restore() -> bool {
    has_live_restore_marker(DROP_IN)
}

fn has_live_restore_marker(path: &str) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.contains(LIVE_RESTORE_MARKER))
}

fn remove(path: Option<&Path>, remove_fn: impl Fn(&Path) -> std::io::Result<()>) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    default_if_not_found(remove_fn(path)).with_context(|| format!("remove {}", path.display()))
}

async fn switch_live_restore_off() -> anyhow::Result<()> {
    let path = settings_file().await?;
    if !is_active("docker.service").await? {
        say!(
            "live-restore stays on in {}: without it, Docker would stop running containers at its start",
            path.display()
        );
        return Ok(());
    }
    live_restore::disable(&path)?;
    reload(&Engine::new(engine_socket(None)), false).await?;
    live_restore::remove_option(&path)
}

/// Restarts Docker, and restarts the agent while Docker is stopped. The agent must restart to read the
/// Engine's new socket path. The agent starts before Docker, because Docker needs its network driver.
/// Continues after an error, because Docker must not stay down.
async fn restart_docker(relay: &[&str], was_running: bool) -> anyhow::Result<()> {
    // By default, systemd would also stop the units that require Docker, and would not start them again.
    let stop = [&["stop", "--job-mode=ignore-requirements"], &DOCKER_UNITS[..]].concat();
    let mut steps = vec![vec!["daemon-reload"], stop];
    if is_running_or_starting("skep.service").await? {
        steps.push(vec!["restart", "skep.service"]);
    }
    steps.push(relay.to_vec());
    // Reset systemd's rate limit, which treats a few restarts within a minute as a failure.
    steps.push([&["reset-failed"], &DOCKER_UNITS[..]].concat());
    steps.push(vec!["start", "docker.socket"]);
    if was_running {
        steps.push(vec!["start", "docker.service"]);
    }
    let restart = async {
        let mut result = Ok(());
        for step in steps {
            result = result.and(systemctl(&step).await);
        }
        result
    };
    restart_lock::during(restart).await
}

/// Whether a unit runs, or is about to.
async fn is_running_or_starting(unit: &str) -> anyhow::Result<bool> {
    let state = property(unit, "ActiveState").await?;
    Ok(!matches!(state.as_str(), "" | "inactive" | "failed"))
}

/// Lists the containers that mounted the old socket, on which nothing listens any more. The socket has
/// already moved, so an error is only printed.
async fn print_containers_with_stale_socket() {
    // Do not query a stopped Docker, because the request would start it through socket activation.
    if !matches!(is_active("docker.service").await, Ok(true)) {
        return;
    }
    match Engine::new(engine_socket(None))
        .containers_that_mount(&skep_host::docker_socket::DEFAULT_SOCKET_PATHS)
        .await
    {
        Ok(names) if names.is_empty() => {}
        Ok(names) => say!(
            "restart these containers, which have mounted Docker's socket: {}",
            names.join(", ")
        ),
        Err(error) => say!("restart all containers that have mounted Docker's socket ({error})"),
    }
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
