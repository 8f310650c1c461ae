//! Talks to the kernel's IPsec framework through netlink. See `core/policies.rs`.

use std::future::pending;
use std::io::{self, Read};
use std::os::fd::AsRawFd;

use nix::sys::socket::{NetlinkAddr, bind};
use skep_host::error_format::chain;
use socket2::Socket;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::io::async_fd::register_readable;
use crate::io::netlink_socket;
use crate::ipsec::core::policies::{self, Selector};

/// The bit mask of the netlink multicast group XFRMNLGRP_POLICY.
const POLICY_GROUP: u32 = 1 << 3;

/// Lists the host's policies.
///
/// # Errors
/// When the kernel refuses.
pub fn policies() -> io::Result<Vec<Selector>> {
    let mut found = Vec::new();
    if let Some(socket) = open()? {
        netlink_socket::exchange(&socket, &policies::request(), |datagram| {
            policies::read(datagram, &mut found)
        })?;
    }
    Ok(found)
}

/// Reports changes of the policies. If its socket fails, it logs that and reports nothing more, so the owner
/// must also list the policies regularly.
pub struct PolicyEvents(Option<AsyncFd<Socket>>);

impl PolicyEvents {
    /// Must be called within a tokio runtime.
    pub fn subscribe() -> Self {
        Self(open_subscribed().inspect_err(log_events_error).unwrap_or(None))
    }

    /// Waits until a policy may have changed. It is cancel safe.
    pub async fn changed(&mut self) {
        let Some(socket) = &self.0 else {
            return pending().await;
        };
        // The content does not matter, and the kernel discards the rest of a datagram.
        let receive = |mut socket: &Socket| socket.read(&mut [0; 1]);
        match socket.async_io(Interest::READABLE, receive).await {
            // Discard the queued events, because the caller lists all policies anyway.
            Ok(_) => while receive(socket.get_ref()).is_ok() {},
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
            Err(error) => {
                log_events_error(&error);
                self.0 = None;
            }
        }
    }
}

fn log_events_error(error: &io::Error) {
    tracing::warn!(error = %chain(error), "cannot receive IPsec events; new policies are found within seconds");
}

fn open_subscribed() -> io::Result<Option<AsyncFd<Socket>>> {
    let Some(socket) = open()? else { return Ok(None) };
    socket.set_nonblocking(true)?;
    bind(socket.as_raw_fd(), &NetlinkAddr::new(0, POLICY_GROUP))?;
    register_readable(socket).map(Some)
}

/// Returns `None` if the kernel has no IPsec.
fn open() -> io::Result<Option<Socket>> {
    match netlink_socket::open(libc::NETLINK_XFRM) {
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => Ok(None),
        opened => opened.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use skep_ebpf_loader::Tables;

    use super::*;
    use crate::io::test_namespace;
    use crate::ipsec::core::policies::cover_a_peer;

    #[test]
    #[ignore = "needs root"]
    fn lists_ipv4_policies_with_any_attributes() {
        let script = "ip xfrm policy add src 2001:db8::1 dst 2001:db8::2 dir in action block
            ip xfrm policy add src 192.0.2.1 dst 198.51.100.0/24 proto udp dport 4789 dir out mark 7 \
                tmpl proto esp mode transport reqid 9";
        let found = test_namespace::run(script, || policies().unwrap());
        assert_eq!(found.len(), 1);
        let covers = |peer: [u8; 4]| {
            let mut tables = Tables::default();
            tables.node_aliases.insert(peer.into(), 2);
            cover_a_peer(&found, [192, 0, 2, 1].into(), &tables)
        };
        assert!(covers([198, 51, 100, 9]) && !covers([198, 51, 101, 9]));
    }
}
