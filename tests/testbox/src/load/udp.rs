//! `load --kind datagrams`: sends as many small UDP packets as it can, and counts how many arrive.

use std::io::IoSlice;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, MultiHeaders, sendmmsg};

use super::run::{Options, Outcome};
use super::target::{self, MESSAGE_SIZE};

/// The number of datagrams per system call. Batching makes the network path cost more than the calls.
const BATCH: usize = 32;
/// The last datagrams arrive within this time.
const SETTLE_TIME: Duration = Duration::from_millis(20);

pub fn flood(options: &Options) -> Result<Outcome, String> {
    let to = SocketAddr::new(options.address.ip(), options.address.port() + 1);
    let socket = UdpSocket::bind("0.0.0.0:0")
        .and_then(|socket| socket.connect(to).map(|()| socket))
        .map_err(|error| format!("UDP to {to}: {error}"))?;
    let before = target::fetch_report(options.address)?.datagrams;
    let start = Instant::now();
    while start.elapsed() < options.length {
        send(&socket).map_err(|error| format!("send to {to}: {error}"))?;
    }
    let elapsed = start.elapsed();
    std::thread::sleep(SETTLE_TIME);
    Ok(Outcome {
        elapsed,
        count: target::fetch_report(options.address)?.datagrams - before,
        ..Outcome::default()
    })
}

/// Sends about a thousand datagrams.
fn send(socket: &UdpSocket) -> nix::Result<()> {
    let message = [b'd'; MESSAGE_SIZE];
    let slices = [[IoSlice::new(&message)]; BATCH];
    let mut headers = MultiHeaders::<()>::preallocate(BATCH, None);
    for _ in 0..BATCH {
        match sendmmsg(
            socket.as_raw_fd(),
            &mut headers,
            &slices,
            [None; BATCH],
            [],
            MsgFlags::empty(),
        ) {
            // A full queue, or an ICMP error for an earlier datagram, is not fatal.
            Ok(_) | Err(Errno::ENOBUFS | Errno::EINTR | Errno::ECONNREFUSED) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
