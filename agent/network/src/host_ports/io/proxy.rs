//! Proxies the clients of a container's host ports that the firewall does not forward, as docker-proxy does in
//! Swarm. These are most IPv6 clients (see `core/ipv6.rs`), and the clients that an administrator's `REDIRECT`
//! rule sends to the port. If the host filters input, the proxy also serves the node's own containers. With
//! `"iptables": false`, it serves all clients (`core/docker_settings.rs`).
//! The data plane and the firewall enforce allow lists before a packet gets here.

mod target;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use skep_common::limiter::{FairLimiter, Limits};
use skep_ebpf_loader::Protocol;
use socket2::Socket;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::core::ports::protocol_name;
use crate::io::kept_sockets;
pub use target::Aliases;
use target::Target;

/// The max number of proxied TCP connections, for all ports together. Each takes one of the host's 28,232
/// ephemeral ports. UDP flows are counted separately, because spoofed datagrams must not evict connections.
const MAX_FLOWS: usize = 16_384;
/// One client may use all `MAX_FLOWS`, because that client may be a load balancer or a resolver.
const LIMITS: Limits = Limits {
    max_total: MAX_FLOWS,
    max_per_client: MAX_FLOWS,
    grace: Duration::ZERO,
};
#[derive(Debug)]
pub struct Proxy {
    aliases: watch::Receiver<Aliases>,
    connections: FairLimiter,
    flows: FairLimiter,
    handover: CancellationToken,
    tasks: TaskTracker,
}

impl Proxy {
    pub fn new(aliases: watch::Receiver<Aliases>) -> Self {
        Self {
            aliases,
            connections: FairLimiter::new(LIMITS),
            flows: FairLimiter::new(LIMITS),
            handover: CancellationToken::new(),
            tasks: TaskTracker::new(),
        }
    }

    /// Serves `address` until the returned handle is dropped. Continues with the sockets that the previous agent
    /// has kept. Without a kept listener, it calls `bind`, which must return a non-blocking socket.
    ///
    /// # Errors
    /// When the socket cannot be bound or configured, or the runtime cannot register it.
    pub fn spawn(
        &self,
        protocol: Protocol,
        address: SocketAddr,
        bind: impl FnOnce() -> io::Result<Socket>,
        container: Ipv4Addr,
        port: u16,
    ) -> io::Result<AbortOnDropHandle<()>> {
        let name = format!("proxy {} {address}", protocol_name(protocol));
        let socket = kept_sockets::claim(&name).map_or_else(bind, |kept| Ok(kept.into()))?;
        let target = |limiter: &FairLimiter| Target {
            aliases: self.aliases.clone(),
            container,
            port,
            limiter: limiter.clone(),
            handover: self.handover.clone(),
            name,
        };
        Ok(AbortOnDropHandle::new(match protocol {
            Protocol::Tcp => self.tasks.spawn(tcp::serve(socket, target(&self.connections))?),
            Protocol::Udp => self.tasks.spawn(udp::serve(socket, target(&self.flows))?),
        }))
    }

    /// Stops serving, and leaves all sockets open for the next agent.
    pub async fn hand_over(&self) {
        self.handover.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
