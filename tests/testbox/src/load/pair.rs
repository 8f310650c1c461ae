//! `skep-testbox pair`: one thread holds both ends of a connection, and counts its own CPU time. The kernel
//! delivers each packet before the call that sent it returns. So nothing sleeps, and the result depends only
//! on the work along the path.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::sockopt::ReceiveTimeout;
use nix::sys::socket::{MsgFlags, MultiHeaders, recvmmsg, sendmmsg, setsockopt};
use nix::sys::time::{TimeVal, TimeValLike};

use super::cpu::cpu_time;
use super::run::{Options, Outcome};
use super::target::{MESSAGE_SIZE, open, use_cubic};

/// The run fails if a packet takes longer than this.
const TIMEOUT_S: i64 = 5;
/// The number of datagrams per system call.
const BATCH: usize = 32;
/// The number of a stream's bytes per system call.
const CHUNK_SIZE: usize = 256 * 1024;

/// The server's sockets.
pub struct Server {
    listener: TcpListener,
    datagrams: UdpSocket,
}

impl Server {
    /// Binds the sockets in the network namespace at the path `netns`, and returns to the caller's.
    pub fn bind_in(netns: &str, address: SocketAddr) -> io::Result<Self> {
        let own = File::open("/proc/thread-self/ns/net")?;
        setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
        let server = Self::bind(address);
        setns(own, CloneFlags::CLONE_NEWNET)?;
        server
    }

    fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address)?;
        let datagrams = UdpSocket::bind(listener.local_addr()?)?;
        // Accepted connections inherit the listener's congestion control and timeout.
        use_cubic(&listener)?;
        setsockopt(&listener, ReceiveTimeout, &TimeVal::seconds(TIMEOUT_S))?;
        setsockopt(&datagrams, ReceiveTimeout, &TimeVal::seconds(TIMEOUT_S))?;
        Ok(Self { listener, datagrams })
    }

    /// Opens a connection through `address`. Returns the client's end and the server's end.
    fn connect(&self, address: SocketAddr) -> io::Result<(TcpStream, TcpStream)> {
        let client = open(address)?;
        Ok((client, self.listener.accept()?.0))
    }
}

/// Sends traffic of this kind to `options.address`, which must lead to `server`. Returns the counters and the
/// CPU time.
pub fn run(kind: &str, options: &Options, server: &Server) -> io::Result<(Outcome, Duration)> {
    match kind {
        "requests" => {
            let (client, served) = server.connect(options.address)?;
            measure(options, 1, || exchange(&client, &served).map(|()| 0))
        }
        "connects" => measure(options, 1, || {
            let (mut client, served) = server.connect(options.address)?;
            exchange(&client, &served)?;
            // The server closes first, so that TIME_WAIT does not use up the client's ports.
            drop(served);
            client.read(&mut [0])
        }),
        "datagrams" => datagrams(options, server),
        "stream" => {
            let (client, served) = server.connect(options.address)?;
            stream(options, &client, &served)
        }
        "download" => {
            let (client, served) = server.connect(options.address)?;
            stream(options, &served, &client)
        }
        _ => Err(io::Error::other(
            "the kinds are requests, connects, datagrams, stream and download",
        )),
    }
}

/// Repeats `step`, which counts as `count` units of work and returns the number of a stream's bytes. The
/// first step is not measured, because it may wait for ARP.
fn measure(
    options: &Options,
    count: u64,
    mut step: impl FnMut() -> io::Result<usize>,
) -> io::Result<(Outcome, Duration)> {
    step()?;
    let mut outcome = Outcome::default();
    let before = cpu_time().map_err(io::Error::other)?;
    let start = Instant::now();
    while outcome.elapsed < options.length {
        outcome.bytes += step()? as u64;
        outcome.count += count;
        outcome.elapsed = start.elapsed();
    }
    Ok((outcome, cpu_time().map_err(io::Error::other)? - before))
}

/// Sends one request and its response.
fn exchange(mut client: &TcpStream, mut served: &TcpStream) -> io::Result<()> {
    let mut message = [0; MESSAGE_SIZE];
    client.write_all(&message)?;
    served.read_exact(&mut message)?;
    served.write_all(&message)?;
    client.read_exact(&mut message)
}

fn stream(
    options: &Options,
    mut sender: &TcpStream,
    mut receiver: &TcpStream,
) -> io::Result<(Outcome, Duration)> {
    sender.set_nodelay(true)?;
    // A blocking write could wait forever, because nobody reads meanwhile.
    sender.set_nonblocking(true)?;
    let mut chunk = vec![0; CHUNK_SIZE];
    measure(options, 1, || {
        let length = match sender.write(&chunk) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result?,
        };
        receiver.read_exact(&mut chunk[..length])?;
        Ok(length)
    })
}

fn datagrams(options: &Options, server: &Server) -> io::Result<(Outcome, Duration)> {
    let client = UdpSocket::bind("0.0.0.0:0")?;
    client.connect(options.address)?;
    let (sender, receiver) = (client.as_raw_fd(), server.datagrams.as_raw_fd());
    let message = [0; MESSAGE_SIZE];
    let messages = [[IoSlice::new(&message)]; BATCH];
    let mut buffers = [[0; MESSAGE_SIZE]; BATCH];
    let mut sending = MultiHeaders::<()>::preallocate(BATCH, None);
    let mut receiving = MultiHeaders::<()>::preallocate(BATCH, None);
    measure(options, BATCH as u64, || {
        let flags = MsgFlags::empty();
        sendmmsg(sender, &mut sending, &messages, [None; BATCH], [], flags)?;
        let mut slices: Vec<[IoSliceMut<'_>; 1]> = buffers
            .iter_mut()
            .map(|buffer| [IoSliceMut::new(buffer)])
            .collect();
        match recvmmsg(receiver, &mut receiving, slices.iter_mut(), flags, None)?.count() {
            BATCH => Ok(0),
            count => Err(io::Error::other(format!("{count} of {BATCH} datagrams arrived"))),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn every_kind_is_delivered_and_counted() {
        let server = Server::bind_in("/proc/thread-self/ns/net", "127.0.0.78:0".parse().unwrap()).unwrap();
        let options = Options {
            address: server.listener.local_addr().unwrap(),
            flows: 1,
            length: Duration::from_millis(20),
        };
        for kind in ["requests", "connects", "datagrams", "stream", "download"] {
            let (outcome, cpu) = run(kind, &options, &server).unwrap();
            assert!(outcome.count > 0 && !cpu.is_zero(), "{kind}");
            assert_eq!(
                outcome.bytes > 0,
                ["stream", "download"].contains(&kind),
                "{kind}"
            );
        }
        assert!(run("questions", &options, &server).is_err());
    }
}
