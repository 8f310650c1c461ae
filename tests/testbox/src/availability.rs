//! `skep-testbox answers`: keeps sending UDP requests to an address, and prints the longest time without a
//! response.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::arguments::Arguments;
use crate::json::unix_ms;

/// The number of flows, which are used in turn. A dying task breaks some of them but not all, so the result
/// shows whether the address itself responds.
const FLOWS: usize = 16;

/// How long to wait for responses after the last request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Shorter gaps are scheduling noise.
const MIN_GAP: Duration = Duration::from_millis(20);

/// The gaps between responses.
#[derive(Default)]
struct Gaps {
    longest: Duration,
    longest_began: u128,
    /// All gaps of at least [`MIN_GAP`] as JSON: the start (Unix time) and the length, in ms.
    listed: Vec<String>,
}

impl Gaps {
    fn note(&mut self, gap: Duration, began: u128) {
        if gap > self.longest {
            (self.longest, self.longest_began) = (gap, began);
        }
        if gap >= MIN_GAP {
            self.listed.push(format!("[{began},{}]", gap.as_millis()));
        }
    }
}

/// Sends a UDP request to a test server every interval, and prints the gaps between responses.
pub fn answers(arguments: &Arguments<'_>) -> Result<(), String> {
    let address: IpAddr = arguments
        .first()?
        .parse()
        .map_err(|error| format!("address: {error}"))?;
    let port: u16 = arguments.number("--port", 80);
    let interval = Duration::from_millis(arguments.number("--interval-ms", 5)).max(Duration::from_millis(1));
    let length = Duration::from_secs(arguments.number("--seconds", 5));
    let mut sockets = Vec::new();
    for _ in 0..FLOWS {
        let socket = UdpSocket::bind("0.0.0.0:0")
            .and_then(|socket| socket.connect((address, port)).map(|()| socket))
            .and_then(|socket| socket.set_nonblocking(true).map(|()| socket));
        sockets.push(socket.map_err(|error| format!("UDP to {address}:{port}: {error}"))?);
    }
    let mut sent = 0u32;
    let mut received = 0u32;
    let mut refused = 0u32;
    let start = Instant::now();
    let mut last = start;
    let mut gaps = Gaps::default();
    loop {
        let now = start.elapsed();
        if now >= length + DRAIN_TIMEOUT || (now >= length && received >= sent) {
            break;
        }
        let due = interval * sent;
        if now < length && now >= due {
            // An error is an ICMP rejection of an earlier request. It does not count as a response.
            refused += u32::from(sockets[sent as usize % FLOWS].send(b"who are you?").is_err());
            sent += 1;
            continue;
        }
        wait(
            &sockets,
            if now < length {
                due - now
            } else {
                Duration::from_millis(20)
            },
        )?;
        let mut buffer = [0; 2048];
        for socket in &sockets {
            loop {
                match socket.recv(&mut buffer) {
                    Ok(_) => received += 1,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(_) => {
                        refused += 1;
                        continue;
                    }
                }
                let silence = last.elapsed();
                last = Instant::now();
                gaps.note(silence, unix_ms().saturating_sub(silence.as_millis()));
            }
        }
    }
    // Otherwise, an address that stopped responding would show no gap at all. The time after the last request
    // is not a gap.
    let silence = length.saturating_sub(last.duration_since(start));
    gaps.note(silence, unix_ms().saturating_sub(last.elapsed().as_millis()));
    println!(
        "{{\"longest_gap_ms\":{},\"gap_began_unix_ms\":{},\"gaps\":[{}],\"sent\":{sent},\"received\":{received},\"refused\":{refused}}}",
        gaps.longest.as_millis(),
        gaps.longest_began,
        gaps.listed.join(",")
    );
    Ok(())
}

/// Waits until a response arrives or `pause` has passed.
fn wait(sockets: &[UdpSocket], pause: Duration) -> Result<(), String> {
    let mut fds: Vec<PollFd<'_>> = sockets
        .iter()
        .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN))
        .collect();
    // Rounds up, because a zero timeout would make the loop spin.
    let ms = u16::try_from(pause.as_millis()).unwrap_or(u16::MAX).max(1);
    match poll(&mut fds, PollTimeout::from(ms)) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(error) => Err(format!("poll: {error}")),
    }
}
