//! `skep agent`: starts and stops the agent's components in order, and reports readiness and status to
//! systemd. Refuses to start if the kernel is unsuitable, or if a new host lacks Docker. Also decides who may use
//! the API socket.
//!
//! If the Engine is in Swarm mode, the agent runs in *migration-only mode*, in which it only supports
//! `skep migrate` (`agent/migrate-common/src/port_forwarding.rs`).

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Group, chown};
use sd_notify::NotifyState;
use skep_api::{Membership, NodeDaemon};
use skep_common::{default_if_not_found, timer_grid};
use skep_docker::engine::Engine;
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::TaskFiles;
use skep_host::docker_socket::{self, swarm_mode_message};
use skep_host::error_format::chain;
use skep_host::io::{process_memory, system, systemd};
use skep_host::options::Options;
use skep_manager::{Clock, Identity, UnlockKey};
use skep_migrate_common::port_forwarding;
use skep_model::NodeId;
use skep_network::io::kept_sockets;
use skep_network::{remove_driver_socket, serve_driver};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::daemon::{Daemon, check_survivors, report_findings, resume, watch_address};
use crate::io::kept_unlock_key;
use crate::socket_relay::relay_socket;
use crate::state::AgentContext;

/// How long the agent waits for the node's network before it reports readiness to systemd. It waits only if
/// Docker is already running, as during `systemctl restart skep`.
const NETWORK_READY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long shutdown waits for other nodes to take over this node's floating IPs. The handover is normally
/// faster. If no node takes over, the leases expire.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before the Engine's Swarm mode is checked again.
const ENGINE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often the agent in migration-only mode checks whether the Engine has left Swarm mode.
const SWARM_MODE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long open API connections get to finish at shutdown.
const API_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Accept backlog of the API server for reverse tunnel connections from managers.
const REVERSE_TUNNEL_BACKLOG: usize = 16;

/// Runs until SIGTERM or SIGINT. Containers and packet forwarding keep running afterwards.
///
/// # Errors
/// The host is unsuitable (the error says how to fix it), or the state directory or a socket cannot be used.
pub async fn run(options: Options) -> anyhow::Result<()> {
    timer_grid::start();
    if let Err(error) = kept_sockets::inherit() {
        tracing::warn!(error = %chain(&error), "cannot take the previous agent's sockets from systemd");
    }
    // Check the state directory's format first, because the following steps write to that directory.
    skep_manager::state_dir::check_format(&options.state_dir)?;
    let docker_socket = docker_socket::engine_socket(options.docker_socket.as_deref());
    let stored_id = Identity::stored_node_id(&options.state_dir);
    check_host(&docker_socket, !matches!(stored_id, Ok(None)))?;
    let unlock_key = stored_id
        .ok()
        .flatten()
        .and_then(|node_id| take_unlock_key(&node_id));
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
    create_private_dir(&options.state_dir)?;
    let memory = system::memory()?;
    // Bind the API sockets before starting the network driver. If another agent is running, this process must
    // fail here, before it replaces that agent's driver socket.
    let listener = listen(&options.socket)?;
    let from_relay = bind(&relay_socket(&options.socket))?;
    skep_volume::freezer::thaw_recorded(options.socket.parent().unwrap_or(Path::new("")));
    // Start the driver as early as possible, because a starting Docker Engine waits for it.
    let driver = serve_driver(&options.state_dir, &options.run_dir, &options.plugin_dir).await?;
    let from_migrate = bind(&port_forwarding::socket_path(&options.socket))?;
    let forwarding = port_forwarding::server::serve(from_migrate, options.state_dir.clone(), driver.clone());
    let _forwarding = AbortOnDropHandle::new(tokio::spawn(forwarding));
    let (reverse_tunnels, from_managers) = mpsc::channel(REVERSE_TUNNEL_BACKLOG);
    let daemon = Daemon::new(AgentContext {
        state_dir: options.state_dir.clone(),
        files: TaskFiles::new(&options.state_dir, &options.run_dir),
        pin_dir: options.pin_dir.clone(),
        hook: options.attach.hook(),
        memory,
        socket: options.socket.clone(),
        engine: Engine::new(docker_socket.clone()).for_agent(&options.state_dir),
        reverse_tunnels,
        gateway: GatewayFiles::new(&options.state_dir, &options.run_dir),
        driver: driver.clone(),
        has_data_plane: true,
        fast_path: options.fast_path,
        mesh_firewall: options.mesh_firewall,
        flow_history: options.flow_history,
        max_connections: options.max_connections,
        floating_ip_hook: options.floating_ip_hook.clone(),
        newest_level: options.newest_level,
        settings: options.settings.into(),
        ui: tokio::sync::watch::Sender::default(),
        clock: Clock::default(),
    });
    let api_shutdown = CancellationToken::new();
    let as_daemon: Arc<dyn NodeDaemon> = daemon.clone();
    let api = skep_api::serve(
        listener,
        from_relay,
        as_daemon,
        docker_socket.clone(),
        from_managers,
        api_shutdown.clone(),
    );
    let mut api = tokio::spawn(api);
    let mut work = tokio::spawn(run_daemon(daemon.clone(), unlock_key));
    let ended = tokio::select! {
        _ = terminate.recv() => Ok(None),
        _ = interrupt.recv() => Ok(None),
        ended = &mut api => Err(anyhow!("the API server ended: {ended:?}")),
        joined = &mut work => {
            let Err(panic) = joined;
            Err(anyhow::Error::from(panic))
        }
        data_root = detect_swarm_mode(&docker_socket) => Ok(Some(data_root)),
    };
    if !matches!(ended, Ok(Some(_))) {
        notify(&[NotifyState::Stopping]);
        tracing::info!("stopping; containers keep running");
    }
    daemon.hand_over(HANDOVER_TIMEOUT).await;
    api_shutdown.cancel();
    if !api.is_finished()
        && tokio::time::timeout(API_SHUTDOWN_TIMEOUT, &mut api)
            .await
            .is_err()
    {
        tracing::info!("API connections are cut");
        api.abort();
    }
    if let Err(error) = keep_unlock_key(&daemon).await {
        tracing::warn!(
            error = format!("{error:#}"),
            "this manager will be locked after its restart"
        );
    }
    daemon.shut_down().await;
    if let Err(error) = remove_driver_socket(&options.plugin_dir) {
        tracing::warn!(error = %chain(&error), "the Engine may wait for a driver that is gone");
    }
    if let Err(error) = std::fs::remove_file(&options.socket) {
        tracing::warn!(error = %chain(&error), "remove the API socket");
    }
    let Some(data_root) = ended? else {
        driver.hand_over_ports().await;
        return kept_sockets::store().context("give the containers' sockets to systemd");
    };
    // The task may be running on another thread, and would overwrite the status line.
    work.abort();
    let Err(stopped) = work.await;
    ensure!(stopped.is_cancelled(), stopped);
    tracing::info!("{}", swarm_mode_message(&docker_socket));
    notify(&[NotifyState::Ready]);
    report_migration_only_status(None);
    let engine = Engine::new(docker_socket);
    tokio::select! {
        () = port_forwarding::redeploy_check::watch(&options.state_dir, &engine, report_migration_only_status) => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
        () = wait_for_swarm_mode_exit(&data_root) => Err(reexec()),
    }
}

/// Leaves the unlock key to the next agent, but only if systemd is about to start one.
async fn keep_unlock_key(daemon: &Daemon) -> anyhow::Result<()> {
    let Some((node_id, key)) = daemon.unlock_key().await else {
        return Ok(());
    };
    if sd_notify::booted()? && systemd::has_job("skep.service", "restart").await? {
        kept_unlock_key::keep(&node_id, &key)
            .map_err(|error| anyhow!("use the kernel's keyring: {error}"))?;
    }
    Ok(())
}

fn take_unlock_key(node_id: &NodeId) -> Option<UnlockKey> {
    // Containers often have no keyring. If that matters, the previous agent has warned.
    kept_unlock_key::take(node_id).unwrap_or_else(|error| {
        tracing::debug!(?error, "cannot read the kernel's keyring");
        None
    })
}

fn report_migration_only_status(problem: Option<&str>) {
    if let Some(problem) = problem {
        tracing::error!("{problem}");
    }
    notify(&[NotifyState::Status(
        problem.unwrap_or("waiting: Docker is in Swarm mode"),
    )]);
}

/// Waits until the Engine has left Swarm mode. Polls the Engine's files, because a request to its socket
/// would start an Engine that somebody has stopped on purpose.
async fn wait_for_swarm_mode_exit(data_root: &Path) {
    let state = data_root.join("swarm/docker-state.json");
    // An Engine that is still joining a swarm has not written `docker-state.json` yet. Wait a while, so that
    // the missing file is not mistaken for the end of Swarm mode.
    if !state.exists() {
        tokio::time::sleep(ENGINE_RETRY_DELAY).await;
    }
    while state.exists() {
        tokio::time::sleep(SWARM_MODE_POLL_INTERVAL).await;
    }
}

/// Replaces this process with a new agent. Returns only if that fails.
fn reexec() -> anyhow::Error {
    tracing::info!("the Docker Engine has left Swarm mode; starting again");
    let mut args = std::env::args_os();
    let program = args.next().unwrap_or_default();
    let mut command = std::process::Command::new(program);
    // The descriptors that this variable counts are closed.
    anyhow!(command.args(args).env_remove("LISTEN_FDS").exec()).context("start the agent again")
}

/// Resumes the swarm membership, sends READY to systemd, and keeps the status line up to date.
async fn run_daemon(daemon: Arc<Daemon>, unlock_key: Option<UnlockKey>) -> ! {
    resume(&daemon, unlock_key).await;
    tokio::spawn(watch_address(daemon.clone()));
    tokio::spawn(report_findings(daemon.clone()));
    tokio::spawn(check_survivors(daemon.clone()));
    // Wait for the network only if Docker is running. Otherwise systemd starts Docker after this agent's
    // READY, and Docker needs only the network driver's socket to start.
    if is_docker_running().await {
        daemon.wait_until_applied(NETWORK_READY_TIMEOUT).await;
    }
    notify(&[NotifyState::Ready]);
    tracing::info!("ready");
    tokio::spawn(process_memory::trim_periodically());
    let mut line = String::new();
    loop {
        let current = status_line(&daemon.membership());
        if current != line {
            notify(&[NotifyState::Status(&current)]);
            line = current;
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
}

/// Whether Docker is running. Queries systemd, because the Engine's socket accepts connections before the
/// Engine has started.
async fn is_docker_running() -> bool {
    match systemd::property("docker.service", "ActiveState").await {
        Ok(state) => state == "active",
        Err(error) => {
            tracing::debug!(error = format!("{error:#}"), "query systemd whether Docker runs");
            false
        }
    }
}

fn status_line(membership: &Membership) -> String {
    match membership {
        Membership::Inactive => "in no swarm".to_string(),
        Membership::Pending { error } if error.is_empty() => "not in its swarm yet".to_string(),
        Membership::Pending { error } => format!("not up yet: {error}"),
        Membership::Broken { error } => format!("incomplete: {error}"),
        Membership::Locked { node_id } => format!("manager {node_id} is locked"),
        Membership::Worker(member) => format!("worker {} at {}", member.node_id, member.address),
        Membership::Manager(member, _) => format!("manager {} at {}", member.node_id, member.address),
    }
}

fn notify(state: &[NotifyState]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(error = %chain(&error), "notify the service manager");
    }
}

/// Fails if the agent cannot work on this host. A stopped Engine is not an error, because it may start after
/// the agent. A member's containers need the agent even while Docker's package is being replaced.
fn check_host(docker_socket: &Path, is_member: bool) -> anyhow::Result<()> {
    skep_ebpf_loader::check_programs()?;
    if let Err(findings) = skep_ebpf_loader::check_kernel() {
        bail!(
            "this host cannot run the data plane:\n  {}",
            findings.join("\n  ")
        );
    }
    if !is_member && !system::docker_installed(docker_socket) {
        bail!(
            "Docker is not installed: there is no {} and no dockerd. Install it (Debian: apt-get install docker.io) \
             or name its socket with --docker-socket",
            docker_socket.display()
        );
    }
    Ok(())
}

/// Returns the Engine's data root if the Engine is in Swarm mode. If it is not, this future stays pending
/// forever. The agent must report readiness without waiting for this function, because systemd starts the
/// Engine only after the agent is ready.
async fn detect_swarm_mode(socket: &Path) -> PathBuf {
    let engine = Engine::new(socket.to_path_buf());
    loop {
        match engine.info().await {
            Ok(info) if info.swarm_active => return info.data_root,
            Ok(_) => return std::future::pending().await,
            Err(error) => tracing::info!(error = %chain(&error), "the Docker Engine is not up yet"),
        }
        tokio::time::sleep(ENGINE_RETRY_DELAY).await;
    }
}

fn create_private_dir(path: &Path) -> anyhow::Result<()> {
    let created = std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    created.with_context(|| format!("create the state directory {}", path.display()))
}

/// Binds the API socket with mode 0660, and with the group `docker` if that group exists. Anyone who may use
/// the Engine may use Skep.
fn listen(path: &Path) -> anyhow::Result<UnixListener> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        bail!("another agent serves {} already", path.display());
    }
    let listener = bind(path)?;
    if let Some(group) = Group::from_name("docker").context("look up the group docker")? {
        chown(path, None, Some(group.gid))
            .with_context(|| format!("give {} to the group docker", path.display()))?;
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))
        .with_context(|| format!("set the mode of {}", path.display()))?;
    Ok(listener)
}

/// Binds a socket with mode 0600, replacing any stale one. It is never accessible to other users, even
/// briefly.
fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    default_if_not_found(std::fs::remove_file(path))
        .with_context(|| format!("remove the old socket {}", path.display()))?;
    let before = umask(Mode::from_bits_truncate(0o177));
    let listener = UnixListener::bind(path);
    umask(before);
    listener.with_context(|| format!("listen on {}", path.display()))
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};
    use skep_model::feature_level;

    use super::*;

    /// Options whose paths are all in `directory`.
    fn options_in(directory: &Path) -> Options {
        let names = [
            "state-dir",
            "run-dir",
            "socket",
            "docker-socket",
            "plugin-dir",
            "pin-dir",
        ];
        let arguments = names.map(|name| format!("--{name}={}", directory.join(name).display()));
        let command = Options::augment_args(clap::Command::new("agent").no_binary_name(true));
        Options::from_arg_matches(&command.get_matches_from(arguments)).unwrap()
    }

    #[tokio::test]
    async fn state_of_a_later_format_is_refused_and_left_untouched() {
        let worker = (0, "SFRzOOBsV8nRH5LoSFlIfKnk/WU0KcAVRno2hPcdYnA=");
        let manager = (2, "7pQ7crFf/xyZsyTzEYYukVRKJnqfVTIeslNg9U/WVGE=");
        for (raft_id, sha256) in [worker, manager] {
            let directory = tempfile::tempdir().unwrap();
            let options = options_in(directory.path());
            let file = options.state_dir.join("node.json");
            let content = serde_json::json!({
                "format": 2, "raft_id": raft_id, "listen": "0.0.0.0:2377", "advertise": "10.0.0.2:2377",
                "managers": ["10.0.0.1:2377"], "sha256": sha256,
            });
            std::fs::create_dir(&options.state_dir).unwrap();
            std::fs::write(&file, content.to_string()).unwrap();

            let error = run(options.clone()).await.unwrap_err().to_string();
            assert!(
                error.contains("node.json was written by an incompatible build"),
                "{error}"
            );
            assert_eq!(std::fs::read_to_string(&file).unwrap(), content.to_string());
            for dir in [directory.path(), &options.state_dir] {
                assert_eq!(std::fs::read_dir(dir).unwrap().count(), 1);
            }
        }
    }

    #[test]
    fn the_package_knows_the_newest_level() {
        let script = include_str!("../../../packaging/scripts/preinst");
        let line = format!("newest={}", feature_level::LATEST);
        assert!(script.lines().any(|other| other == line), "no line {line}");
    }
}
