//! The loop of a user-space device. One thread moves all packets between the TUN device (`tun.rs`) and the
//! UDP socket (`udp.rs`), because passing a packet to another thread costs more than encrypting it. The only
//! way from one to the other is through `sessions.rs`.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use skep_common::chain;
use tokio::time::Instant;

use super::control_server::ControlServer;
use super::sessions::Sessions;
use super::tun::Tun;
use super::udp::Udp;
use crate::core::uapi::Request;

/// How often WireGuard's timers are checked.
const TICK: Duration = Duration::from_millis(250);
/// The longest sleep of an idle device. Its timers only send keepalives and renew sessions that still work.
const IDLE_TICK: Duration = Duration::from_secs(2);
/// A device is idle once it has had all sessions and no packet to send for this long. WireGuard starts a
/// handshake 15 s after a packet that got no response.
const IDLE_AFTER: Duration = Duration::from_secs(20);
/// The size of the read buffer, in bytes. It holds a packet of 64 KiB with all headers.
const BUFFER_SIZE: usize = 65 << 10;
/// How many bytes are read in one direction before the other direction gets its turn.
const TURN_BYTES: usize = 256 << 10;
/// Each read counts as at least this many bytes, so that a turn also ends after 64 small packets.
const MIN_READ_BYTES: usize = TURN_BYTES / 64;

pub struct EventLoop {
    tun: Tun,
    udp: Udp,
    control: ControlServer,
    sessions: Sessions,
    buffer: Vec<u8>,
}

impl EventLoop {
    /// Prepares a device that sends from `address`, and is configured through `control`.
    ///
    /// # Errors
    /// Fails if a socket or a thread cannot be created.
    pub fn new(tun: Tun, address: IpAddr, control: UnixListener) -> io::Result<Self> {
        Ok(Self {
            tun,
            udp: Udp::open(address)?,
            control: ControlServer::start(control)?,
            sessions: Sessions::default(),
            buffer: vec![0; BUFFER_SIZE],
        })
    }

    /// Runs the device on the calling thread.
    ///
    /// # Errors
    /// Fails when the TUN device is removed.
    pub fn run(mut self) -> io::Result<!> {
        let mut next_tick = Instant::now();
        let mut idle_at = next_tick + IDLE_AFTER;
        loop {
            let deadline = if next_tick < idle_at {
                next_tick
            } else {
                next_tick + (IDLE_TICK - TICK)
            };
            let [has_outgoing, has_incoming, has_request] = self.wait(deadline)?;
            // Timers come first, so that a process that was paused does not use expired keys.
            let now = Instant::now();
            let is_tick = now >= next_tick;
            if is_tick {
                self.sessions.tick(|to, datagram| self.udp.send(to, datagram));
                next_tick = now + TICK;
            }
            if has_outgoing {
                self.encrypt()?;
            }
            self.udp.flush();
            if has_incoming {
                if let Err(error) = self.decrypt() {
                    tracing::debug!(error = %chain(&error), "cannot receive from a peer");
                }
                self.tun.flush();
                self.udp.flush();
            }
            if has_request {
                self.respond()?;
            }
            if has_outgoing || ((is_tick || has_request) && !self.sessions.has_all_sessions()) {
                idle_at = now + IDLE_AFTER;
            }
        }
    }

    /// Returns which of the TUN device, the UDP socket and the control server are ready.
    fn wait(&self, deadline: Instant) -> io::Result<[bool; 3]> {
        let descriptors = [self.tun.as_fd(), self.udp.as_fd(), self.control.as_fd()];
        let mut polled = descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout_ms = remaining.as_micros().div_ceil(1000) as u16;
        match poll(&mut polled, timeout_ms) {
            // An error on a descriptor counts as ready, and the following read reports it.
            Ok(_) => Ok(polled.map(|descriptor| descriptor.any().unwrap_or(true))),
            Err(Errno::EINTR) => Ok([false; 3]),
            Err(error) => Err(error.into()),
        }
    }

    fn encrypt(&mut self) -> io::Result<()> {
        let mut encrypt = |packet: &[u8]| {
            self.sessions
                .encrypt(packet, |to, datagram| self.udp.send(to, datagram))
        };
        let mut total = 0;
        while total < TURN_BYTES
            && let Some(length) = self.tun.read(&mut self.buffer, &mut encrypt)?
        {
            total += length.max(MIN_READ_BYTES);
        }
        Ok(())
    }

    fn decrypt(&mut self) -> io::Result<()> {
        let mut total = 0;
        while total < TURN_BYTES
            && let Some(received) = self.udp.receive(&mut self.buffer)?
        {
            for datagram in self.buffer[..received.length].chunks(received.segment_size) {
                let packet = self
                    .sessions
                    .decrypt(received.from, datagram, |to, reply| self.udp.send(to, reply));
                if let Some(packet) = packet {
                    self.tun.write(&packet);
                }
            }
            total += received.length.max(MIN_READ_BYTES);
        }
        Ok(())
    }

    fn respond(&mut self) -> io::Result<()> {
        self.control.respond(|request| match request {
            Request::Get => Ok(Some(self.sessions.status(self.udp.port()))),
            Request::Set(change) => {
                if let Some(port) = change.port {
                    self.udp.listen(port)?;
                }
                self.sessions.apply(&change).map(|()| None)
            }
        })
    }
}
