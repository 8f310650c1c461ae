//! Stops and starts this host's Docker daemon, and finds and renames its `swarm` directory. Docker starts in
//! Swarm mode only if that directory is in place.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_common::disk;
use skep_docker::engine::Engine;
use skep_docker::socket::restart::Consent;
use skep_docker::socket::{dockerd_unit, live_restore_switch, standalone_containers, takeover};
use skep_host::docker_socket::engine_socket;
use skep_host::io::systemd::systemctl;
use skep_host::say;

/// The file that stores the path of Docker's data root while `skep migrate` has Docker stopped. The file need
/// not survive a reboot, because Docker then runs again.
const DATA_ROOT_FILE: &str = "/run/skep-migrate.data-root";

/// The `swarm` directory of this host's Docker Engine.
pub async fn docker_swarm_dir() -> PathBuf {
    let root = match Engine::new(engine_socket(None)).info().await {
        Ok(info) => info.data_root,
        Err(_) => match std::fs::read_to_string(DATA_ROOT_FILE) {
            Ok(root) => PathBuf::from(root),
            Err(_) => dockerd_unit::data_root().await,
        },
    };
    root.join("swarm")
}

/// Saves the path of Docker's data root. Call this before stopping Docker, because a stopped Engine cannot be
/// queried. Reading its settings is not enough, because a script may pass the path to dockerd.
async fn remember_data_root() -> anyhow::Result<()> {
    let root = Engine::new(engine_socket(None)).info().await?.data_root;
    disk::replace_unsynced(Path::new(DATA_ROOT_FILE), root.as_os_str().as_encoded_bytes())
        .with_context(|| format!("write {DATA_ROOT_FILE}"))
}

/// Fails if Skep does not work with this host's Docker Engine, which must be running.
pub async fn ensure_supported_engine() -> anyhow::Result<()> {
    Engine::new(engine_socket(None)).ensure_supported().await
}

/// Whether an Engine with this `swarm` directory starts in Swarm mode.
pub fn is_in_docker_swarm(swarm_dir: &Path) -> bool {
    swarm_dir.join("docker-state.json").exists()
}

/// The path of the old `swarm` directory after the migration.
pub fn saved_swarm_dir(swarm_dir: &Path) -> PathBuf {
    swarm_dir.with_file_name("swarm.before-skep")
}

pub fn ensure_no_saved_swarm_dir(swarm_dir: &Path) -> anyhow::Result<()> {
    let saved = saved_swarm_dir(swarm_dir);
    ensure!(
        !saved.exists(),
        "{} is left from an earlier move: delete it, or move it elsewhere",
        saved.display()
    );
    Ok(())
}

/// Stops Docker. First records the running standalone containers on disk, so that
/// [`start_standalone_containers`] finds them even after a crash.
pub async fn stop_docker() -> anyhow::Result<()> {
    // Docker must run to list its containers, and an earlier attempt may have stopped it.
    start_docker().await?;
    remember_data_root().await?;
    standalone_containers::record(&Engine::new(engine_socket(None))).await?;
    say!("stopping Docker and its containers");
    // By default, systemd would also stop the units that require Docker, and would not start them again.
    systemctl(&[
        "stop",
        "--job-mode=ignore-requirements",
        "docker.service",
        "docker.socket",
    ])
    .await
}

pub async fn start_docker() -> anyhow::Result<()> {
    // Reset systemd's rate limit, which treats a few restarts within a minute as a failure.
    systemctl(&["reset-failed", "docker.service", "docker.socket"]).await?;
    systemctl(&["start", "docker.socket", "docker.service"]).await
}

/// Starts Docker, and the containers that [`stop_docker`] has recorded. Docker itself starts only containers
/// with a restart policy. A container that fails to start is reported, and the migration continues.
pub async fn start_standalone_containers() -> anyhow::Result<()> {
    start_docker().await?;
    standalone_containers::start_recorded(&Engine::new(engine_socket(None))).await
}

/// Starts Docker with its old swarm. The host must have left Skep's swarm. The caller must start the
/// standalone containers.
pub async fn restore_swarm_dir(swarm_dir: &Path) -> anyhow::Result<()> {
    takeover::release(Consent::Given).await?;
    // The administrator's own live-restore must go too, because Docker does not start in Swarm mode with it.
    live_restore_switch::turn_off().await?;
    ensure!(
        !Engine::new(engine_socket(None)).info().await?.live_restore,
        "Docker does not start in Swarm mode with live-restore: remove that option of dockerd, restart Docker, and repeat this command"
    );
    stop_docker().await?;
    // Docker has created a new, empty `swarm` directory. The rename replaces it with the saved one.
    let renamed = rename(&saved_swarm_dir(swarm_dir), swarm_dir);
    start_docker().await?;
    if renamed.is_err() {
        start_standalone_containers().await?;
    }
    renamed
}

/// Renames durably.
pub fn rename(from: &Path, to: &Path) -> anyhow::Result<()> {
    let renamed = disk::rename(from, to);
    renamed.with_context(|| format!("rename {} to {}", from.display(), to.display()))
}
