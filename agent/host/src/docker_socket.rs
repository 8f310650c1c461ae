//! `skep docker-socket`: lets plain `docker` commands reach Skep. Skep takes `/var/run/docker.sock`, and the
//! Docker Engine listens elsewhere. `agent/docker/src/socket/takeover.rs` takes and releases the socket, and
//! `agent/node/src/socket_relay.rs` serves it.

use std::path::{Path, PathBuf};

use skep_model::docker_socket::Sockets;

/// Where `docker` looks for the Engine.
pub const DEFAULT_SOCKET: &str = "/var/run/docker.sock";
/// The default socket's paths, with and without the `/var/run` symlink.
pub const DEFAULT_SOCKET_PATHS: [&str; 2] = [DEFAULT_SOCKET, "/run/docker.sock"];
/// Where the Engine listens while Skep owns the default socket.
pub const ENGINE_SOCKET: &str = "/run/docker-engine/docker.sock";
/// The systemd drop-in that moves the Engine's socket. It exists as long as Skep owns the default socket.
pub const DROP_IN: &str = "/etc/systemd/system/docker.socket.d/skep.conf";

/// Whether plain `docker` commands reach Skep.
pub fn is_taken() -> bool {
    Path::new(DROP_IN).exists()
}

/// Returns the Docker Engine's socket on this host. `configured` is the path that the agent was started with.
/// That path is ignored if Skep has taken it over, because the agent would otherwise call itself.
pub fn engine_socket(configured: Option<&Path>) -> PathBuf {
    let is_default =
        configured.is_none_or(|path| DEFAULT_SOCKET_PATHS.iter().any(|plain| path == Path::new(plain)));
    match configured {
        _ if is_default && is_taken() => PathBuf::from(ENGINE_SOCKET),
        Some(path) => path.to_path_buf(),
        None => PathBuf::from(DEFAULT_SOCKET),
    }
}

/// Like [`engine_socket`], but also right in the middle of `skep docker-socket on`, before the socket has moved.
pub fn current_engine_socket(configured: Option<&Path>) -> PathBuf {
    match engine_socket(configured) {
        path if path == Path::new(ENGINE_SOCKET) && !path.exists() => DEFAULT_SOCKET.into(),
        path => path,
    }
}

/// Returns the socket paths for containers that mount Docker's socket. Prefers the socket of `skep relay`
/// over the agent's, because only the relay's socket survives agent restarts.
pub fn for_containers(agent: &Path, engine: &Path) -> Sockets {
    let skep = if engine == Path::new(ENGINE_SOCKET) {
        Path::new(DEFAULT_SOCKET)
    } else {
        agent
    };
    let text = |path: &Path| path.to_string_lossy().into_owned();
    Sockets {
        skep: text(skep),
        engine: text(engine),
    }
}

/// The error message for an Engine that is in Swarm mode.
pub fn swarm_mode_message(socket: &Path) -> String {
    format!(
        "the Docker Engine at {} is in Swarm mode, which Skep replaces. `skep migrate plan` shows how to move it. Do not \
         leave that swarm before: on the last manager, this deletes all services, secrets and configs. More: \
         /usr/share/doc/skep/docs/guides/migrate-from-swarm.md",
        socket.display()
    )
}
