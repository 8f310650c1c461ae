//! Listens for nftables events to notice when Skep's rules are removed, for example by `nft flush ruleset` or
//! a firewall restart. `watcher.rs` reacts to such a loss.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, SockProtocol, recv};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::firewall::core::nft_events::{RuleLossDetector, adds_foreign_rule};
use crate::io::async_fd::subscribe_netlink;

/// The bit mask of the netlink multicast group NFNLGRP_NFTABLES.
const GROUP: u32 = 1 << 6;
/// Size of the receive buffer. The kernel's datagrams are smaller (NLMSG_GOODSIZE).
const RECV_BUFFER_SIZE: usize = 64 << 10;

pub struct NftEvents {
    socket: AsyncFd<OwnedFd>,
    detector: RuleLossDetector,
    is_table_changed: bool,
    has_new_rules: bool,
    has_events: bool,
}

impl NftEvents {
    /// # Errors
    /// When the kernel has no nftables, or the process lacks CAP_NET_ADMIN.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            socket: subscribe_netlink(SockProtocol::NetlinkNetFilter, GROUP)?,
            detector: RuleLossDetector::default(),
            is_table_changed: false,
            has_new_rules: true,
            has_events: true,
        })
    }

    /// Whether another program has changed Skep's table since the last call.
    pub fn take_table_change(&mut self) -> bool {
        std::mem::take(&mut self.is_table_changed)
    }

    /// Whether another program may have added a rule since the last call.
    pub fn take_new_rules(&mut self) -> bool {
        std::mem::take(&mut self.has_new_rules)
    }

    /// Whether anything in nftables may have changed since the last call.
    pub fn take_events(&mut self) -> bool {
        std::mem::take(&mut self.has_events)
    }

    /// Waits until Skep's rules are removed. Also returns if the kernel dropped unread messages, because one
    /// of them may have reported a removal.
    ///
    /// # Errors
    /// When the socket fails.
    pub async fn wait_for_rule_loss(&mut self) -> io::Result<()> {
        let mut datagram = vec![0; RECV_BUFFER_SIZE];
        loop {
            let receive = |socket: &OwnedFd| Ok(recv(socket.as_raw_fd(), &mut datagram, MsgFlags::empty())?);
            let received = self.socket.async_io(Interest::READABLE, receive).await;
            self.has_events = true;
            self.has_new_rules |= match received {
                Ok(length) => adds_foreign_rule(&datagram[..length]),
                Err(_) => true,
            };
            match received {
                Ok(length) => {
                    let loss = self.detector.read(&datagram[..length]);
                    self.is_table_changed |= loss.table;
                    if loss.table || loss.rules {
                        return Ok(());
                    }
                }
                Err(error) if error.raw_os_error() != Some(Errno::ENOBUFS as i32) => return Err(error),
                Err(_) => return Ok(()),
            }
        }
    }
}
