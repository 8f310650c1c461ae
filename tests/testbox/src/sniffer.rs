//! `skep-testbox overhear`: counts all passing Ethernet frames, and the frames that contain a given text.

use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, sockopt};

use crate::arguments::Arguments;

/// The socket buffer for frames that arrive while this process is not scheduled.
const BUFFER: usize = 64 << 20;

/// Listens on all interfaces until SIGTERM, then prints how many frames there were, and how many of them held
/// `--text`.
pub fn overhear(arguments: &Arguments<'_>) -> Result<(), String> {
    let text = arguments.value("--text").ok_or("--text is missing")?.as_bytes();
    let stop = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&stop))
        .map_err(|error| format!("SIGTERM: {error}"))?;
    let packets = socket::socket(
        AddressFamily::Packet,
        SockType::Raw,
        SockFlag::SOCK_NONBLOCK,
        SockProtocol::EthAll,
    )
    .map_err(|error| format!("packet socket: {error}"))?;
    socket::setsockopt(&packets, sockopt::RcvBufForce, &BUFFER)
        .map_err(|error| format!("its buffer: {error}"))?;
    println!("ready");
    let mut frames = 0u64;
    let mut readable = 0u64;
    // Offloaded segments travel as one frame.
    let mut frame = vec![0; 1 << 17];
    loop {
        let stopping = stop.load(Ordering::Relaxed);
        while let Ok(length) = socket::recv(packets.as_raw_fd(), &mut frame, MsgFlags::empty()) {
            frames += 1;
            readable += u64::from(frame[..length].windows(text.len()).any(|window| window == text));
        }
        if stopping {
            break;
        }
        let mut fds = [PollFd::new(packets.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, PollTimeout::from(50u16)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(format!("poll: {error}")),
        }
    }
    println!("{{\"frames\":{frames},\"readable\":{readable}}}");
    Ok(())
}
