//! Finds a network card that loses the VXLAN packets which it should split into segments.
//!
//! TCP through that card still works, but slowly, because it retransmits single segments. So the test sends the
//! same bytes as one large packet and as single segments, and looks at retransmissions. It measures no time: a
//! slow link retransmits in neither case, and a lossy link in both.

use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The port on which a test server discards what it receives.
pub const DISCARD_PORT: u16 = 9;
/// Few enough for the initial congestion window (RFC 6928), so that all are sent at once.
const SEGMENTS: usize = 4;
/// Random loss has the outcome of a broken card in at most one of four rounds, so in one of 65,536 tests.
const ROUNDS: usize = 8;
/// Longer than the first retransmission takes between the hosts of a data center.
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One packet, which the card splits.
    Large,
    Segments,
}

/// Returns whether every large packet is lost, and no single segment. `is_lost` sends the bytes once.
///
/// # Errors
/// The first error of `is_lost`.
pub async fn loses_large_packets<F: Future<Output = io::Result<bool>>>(
    is_lost: impl Fn(Form) -> F,
) -> io::Result<bool> {
    for _ in 0..ROUNDS {
        if !is_lost(Form::Large).await? || is_lost(Form::Segments).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Sends a few segments on a new connection, and returns whether TCP has retransmitted one.
///
/// # Errors
/// The connection fails.
pub async fn is_lost(mut stream: TcpStream, form: Form) -> io::Result<bool> {
    stream.set_nodelay(true)?;
    let before = retransmissions(&stream)?;
    let segment = SockRef::from(&stream).tcp_mss()? as usize;
    let bytes = vec![0; SEGMENTS * segment];
    for write in bytes.chunks(if form == Form::Large { bytes.len() } else { segment }) {
        // MSG_EOR keeps the kernel from appending the next write to this packet (commit c134ecb87817).
        let send = || SockRef::from(&stream).send_with_flags(write, libc::MSG_EOR | libc::MSG_NOSIGNAL);
        if stream.async_io(Interest::WRITABLE, send).await? < write.len() {
            return Err(io::ErrorKind::WriteZero.into());
        }
    }
    stream.shutdown().await?;
    // The counter has the result, even if the peer has not received everything yet.
    if let Ok(closed) = timeout(DELIVERY_TIMEOUT, stream.read_to_end(&mut Vec::new())).await {
        closed?;
    }
    Ok(retransmissions(&stream)? > before)
}

/// Reads until the client's end of the stream, and closes the connection.
pub async fn discard(mut stream: TcpStream) {
    // Errors are ignored, because the client sees them too.
    drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
}

/// Returns `tcpi_total_retrans` (tcp(7)).
fn retransmissions(stream: &TcpStream) -> io::Result<u32> {
    // SAFETY: the struct has only integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = size_of_val(&info) as libc::socklen_t;
    let pointer = (&raw mut info).cast();
    // SAFETY: the socket is open, and the kernel writes at most `size` bytes to `info`.
    match unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::SOL_TCP,
            libc::TCP_INFO,
            pointer,
            &mut size,
        )
    } {
        0 => Ok(info.tcpi_total_retrans),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    /// Returns the verdict, and the number of connections. `is_lost` also gets the connection's number.
    async fn test_path(is_lost: impl Fn(Form, usize) -> bool) -> (bool, usize) {
        let count = Cell::new(0);
        let send = |form| ready(Ok(is_lost(form, count.replace(count.get() + 1))));
        (loses_large_packets(send).await.unwrap(), count.get())
    }

    #[tokio::test]
    async fn only_a_path_that_loses_exactly_the_large_packets_fails() {
        assert_eq!(test_path(|form, _| form == Form::Large).await, (true, 2 * ROUNDS));
        assert_eq!(test_path(|_, _| false).await, (false, 1));
        assert!(!test_path(|_, _| true).await.0);
        assert!(!test_path(|_, number| number % 2 == 0 && number < 12).await.0);
    }
}
