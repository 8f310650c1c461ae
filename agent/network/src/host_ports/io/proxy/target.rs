//! The container's port behind one listening socket, and the names under which that socket's connections are kept.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use skep_common::chain;
use skep_common::limiter::FairLimiter;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::io::kept_sockets;

/// How long a client waits for the container's alias. A new agent knows none until its network has started.
const ALIAS_TIMEOUT: Duration = Duration::from_secs(20);

/// Maps each local endpoint's overlay address to its *alias*: the address on `docker_gwbridge` at which the
/// host reaches it (`bridges/core/gwbridge.rs`).
pub type Aliases = BTreeMap<Ipv4Addr, Ipv4Addr>;

/// The destination and the limits that all connections of one listening socket share.
#[derive(Clone)]
pub struct Target {
    pub aliases: watch::Receiver<Aliases>,
    pub container: Ipv4Addr,
    pub port: u16,
    pub limiter: FairLimiter,
    /// When it is cancelled, each task keeps its sockets for the next agent, and ends.
    pub handover: CancellationToken,
    /// The name under which the listening socket is kept.
    pub name: String,
}

impl Target {
    pub async fn address(&self) -> io::Result<SocketAddr> {
        let mut aliases = self.aliases.clone();
        let known = timeout(
            ALIAS_TIMEOUT,
            aliases.wait_for(|all| all.contains_key(&self.container)),
        )
        .await?;
        Ok((known.map_err(io::Error::other)?[&self.container], self.port).into())
    }

    /// Keeps the listening socket for the next agent.
    pub fn keep_listener(&self, socket: &impl AsFd) {
        keep(self.name.clone(), socket);
    }

    /// Keeps the socket of a connection or flow for the next agent. [`Self::inherited`] returns it with `key`.
    pub fn keep(&self, key: &str, socket: &impl AsFd) {
        keep(format!("{} {key}", self.name), socket);
    }

    pub fn inherited(&self) -> BTreeMap<String, OwnedFd> {
        kept_sockets::claim_all(&format!("{} ", self.name))
    }
}

fn keep(name: String, socket: &impl AsFd) {
    match socket.as_fd().try_clone_to_owned() {
        Ok(socket) => kept_sockets::keep([(name, socket)]),
        Err(error) => tracing::warn!(name, error = %chain(&error), "cannot keep a socket of the proxy"),
    }
}
