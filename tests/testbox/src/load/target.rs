//! `skep-testbox target`: the server for `skep-testbox load`. It does as little work as possible, so that the
//! benchmark measures the network. It also reports its own CPU time.

use std::ffi::OsString;
use std::io::{ErrorKind, IoSliceMut, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::sockopt::TcpCongestion;
use nix::sys::socket::{
    AddressFamily, MsgFlags, MultiHeaders, SockFlag, SockType, SockaddrStorage, connect, recvmmsg,
    setsockopt, socket,
};

use super::cpu::{cpu_time, pin};
use crate::arguments::Arguments;
use crate::serve;

/// The size of every message except those of a stream, in bytes.
pub const MESSAGE_SIZE: usize = 64;
/// The first byte of a connection's first message selects its mode. This mode sends a response to each
/// message.
pub const REQUESTS: u8 = b'r';
/// This mode sends one response.
pub const CONNECTS: u8 = b'c';
/// In this mode, the client sends a stream and the server reports how much arrived.
pub const STREAM: u8 = b's';
/// This mode reports the CPU time and the counts so far.
const REPORT: u8 = b'u';

/// The timeout for an idle connection.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of datagrams per system call.
const BATCH: usize = 32;

/// Serves until the process is killed. Datagrams to the port above `--port` are only counted.
pub fn serve(arguments: &Arguments<'_>) -> Result<(), String> {
    pin(arguments)?;
    let address = arguments.value("--listen").unwrap_or("0.0.0.0").parse();
    let address = address.map_err(|error| format!("--listen: {error}"))?;
    let target = Target::bind(address, arguments.number("--port", 9000))?;
    serve::exit_on_sigterm()?;
    println!("ready");
    target.serve_forever();
    Ok(())
}

pub struct Target {
    listener: TcpListener,
    echo: UdpSocket,
    count: UdpSocket,
}

impl Target {
    /// Port 0: any.
    pub fn bind(address: IpAddr, port: u16) -> Result<Self, String> {
        let failed = |error| format!("listen on {address}, port {port}: {error}");
        let listener = TcpListener::bind((address, port)).map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        Ok(Self {
            echo: UdpSocket::bind((address, port)).map_err(failed)?,
            count: UdpSocket::bind((address, port + 1)).map_err(failed)?,
            listener,
        })
    }

    #[cfg(test)]
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves for as long as the process lives.
    pub fn serve_forever(self) {
        let counted = Arc::new(AtomicU64::new(0));
        let echo = self.echo;
        let count = self.count;
        let counter = Arc::clone(&counted);
        std::thread::spawn(move || send_back(&echo));
        std::thread::spawn(move || count_all(&count, &counter));
        for connection in self.listener.incoming() {
            // A client that disconnects early is not an error.
            if let Err(error) = connection.and_then(|connection| handle(connection, &counted)) {
                eprintln!("connection ended: {error}");
            }
        }
    }
}

/// Serves short connections inline, because a thread for each would cost more than the network path.
fn handle(mut connection: TcpStream, counted: &AtomicU64) -> std::io::Result<()> {
    connection.set_read_timeout(Some(IO_TIMEOUT))?;
    let mut message = [0; MESSAGE_SIZE];
    connection.read_exact(&mut message)?;
    match message[0] {
        CONNECTS => connection.write_all(&message),
        REPORT => {
            let used = cpu_time().map_err(std::io::Error::other)?.as_nanos() as u64;
            let report = [used, counted.load(Ordering::Relaxed)];
            connection.write_all(&words(report))
        }
        kind => {
            std::thread::spawn(move || {
                let result = if kind == STREAM {
                    discard(&mut connection)
                } else {
                    repeat(&mut connection, message)
                };
                if let Err(error) = result {
                    eprintln!("connection ended: {error}");
                }
            });
            Ok(())
        }
    }
}

fn repeat(connection: &mut TcpStream, mut message: [u8; MESSAGE_SIZE]) -> std::io::Result<()> {
    connection.set_nodelay(true)?;
    loop {
        connection.write_all(&message)?;
        match connection.read_exact(&mut message) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            result => result?,
        }
    }
}

fn discard(connection: &mut TcpStream) -> std::io::Result<()> {
    let mut buffer = vec![0; 256 * 1024];
    let mut taken = 0;
    loop {
        match connection.read(&mut buffer)? {
            0 => return connection.write_all(&words([taken, 0])),
            length => taken += length as u64,
        }
    }
}

fn send_back(socket: &UdpSocket) {
    let mut buffer = [0; 2048];
    loop {
        let result = socket.recv_from(&mut buffer);
        if let Err(error) = result.and_then(|(length, client)| socket.send_to(&buffer[..length], client)) {
            eprintln!("datagram: {error}");
        }
    }
}

fn count_all(socket: &UdpSocket, counted: &AtomicU64) {
    let mut buffers = [[0; MESSAGE_SIZE]; BATCH];
    let mut headers = MultiHeaders::<()>::preallocate(BATCH, None);
    loop {
        let mut slices: Vec<[IoSliceMut<'_>; 1]> = buffers
            .iter_mut()
            .map(|buffer| [IoSliceMut::new(buffer)])
            .collect();
        // Waits for one datagram, and also takes the others that are queued.
        let flags = MsgFlags::MSG_WAITFORONE;
        match recvmmsg(socket.as_raw_fd(), &mut headers, slices.iter_mut(), flags, None) {
            Ok(taken) => {
                counted.fetch_add(taken.count() as u64, Ordering::Relaxed);
            }
            Err(Errno::EINTR) => {}
            Err(error) => eprintln!("datagrams: {error}"),
        }
    }
}

/// A message that holds two numbers.
fn words([first, second]: [u64; 2]) -> [u8; MESSAGE_SIZE] {
    let mut message = [0; MESSAGE_SIZE];
    message[..8].copy_from_slice(&first.to_le_bytes());
    message[8..16].copy_from_slice(&second.to_le_bytes());
    message
}

/// The first number of such a message.
pub fn first_word(message: &[u8; MESSAGE_SIZE]) -> u64 {
    message[..8]
        .iter()
        .rev()
        .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// A target's counters so far.
pub struct Report {
    pub cpu: Duration,
    pub datagrams: u64,
}

pub fn fetch_report(address: SocketAddr) -> Result<Report, String> {
    let message = exchange(address, REPORT).map_err(|error| format!("{address}: {error}"))?;
    let mut rest = [0; MESSAGE_SIZE];
    rest[..8].copy_from_slice(&message[8..16]);
    Ok(Report {
        cpu: Duration::from_nanos(first_word(&message)),
        datagrams: first_word(&rest),
    })
}

/// Sends one message on a new connection, and returns the response. The target closes first, because the side
/// that does keeps its port in TIME_WAIT for a minute.
pub fn exchange(address: SocketAddr, kind: u8) -> std::io::Result<[u8; MESSAGE_SIZE]> {
    let mut connection = open(address)?;
    let mut message = [kind; MESSAGE_SIZE];
    connection.write_all(&message)?;
    connection.read_exact(&mut message)?;
    match connection.read(&mut [0])? {
        0 => Ok(message),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// Selects CUBIC, Linux's default, for a socket or for the connections that it accepts. A machine may be
/// configured for BBR, with which a stream's speed depends more on pacing timers than on the network path.
///
/// Call this before the handshake. A connection that starts with BBR keeps pacing after a change.
pub fn use_cubic(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, TcpCongestion, &OsString::from("cubic"))
}

/// Opens a connection. See [`use_cubic`].
pub fn open(address: SocketAddr) -> std::io::Result<TcpStream> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::Inet,
        SocketAddr::V6(_) => AddressFamily::Inet6,
    };
    let socket = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    use_cubic(&socket)?;
    let connection = TcpStream::from(socket);
    // The write timeout also limits `connect`.
    connection.set_write_timeout(Some(IO_TIMEOUT))?;
    connection.set_read_timeout(Some(IO_TIMEOUT))?;
    connect(connection.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(connection)
}
