//! Runs one connection of `skep-testbox session` (echo, idle, stream or UDP). Sends the data, checks the
//! answers, and ends the connection on a timeout or error.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use nix::sys::time::TimeVal;

use crate::json::{self, failure, unix_ms};

pub struct Options {
    pub target: SocketAddr,
    pub source: Option<IpAddr>,
    pub kind: Kind,
    /// The delay between a response and the next request.
    pub interval: Duration,
    /// The rate of a stream, in bytes per second.
    pub rate: u64,
    /// The timeout for a response or a connect.
    pub grace: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Echo,
    Idle,
    Stream,
    Udp,
}

impl Kind {
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Echo, Self::Idle, Self::Stream, Self::Udp]
            .into_iter()
            .find(|kind| kind.name() == word)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Echo => "echo",
            Self::Idle => "idle",
            Self::Stream => "stream",
            Self::Udp => "udp",
        }
    }
}

enum Transport {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

/// A datagram without a response is retransmitted after this many intervals. If sessions kept their rate, a
/// server that lacks CPU time would overflow its receive buffer, and always drop the same end of each burst.
const RETRANSMIT_INTERVALS: u32 = 10;
const MIN_RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(100);

pub struct Flow {
    pub number: usize,
    /// The error, or empty.
    pub error: &'static str,
    /// Host name of the server.
    pub task: String,
    pub opened_unix_ms: u128,
    /// When the session ended, or 0 while it runs.
    pub ended_unix_ms: u128,
    /// The client's port.
    pub port: u16,
    /// The number of requests, including retransmitted datagrams.
    pub requests: u64,
    pub exchanges: u64,
    pub bytes: u64,
    /// The longest wait for a response, or for the next bytes of a stream.
    pub gap: Duration,
    pub gap_began_unix_ms: u128,
    /// The number of responses from another server than the first. Only a UDP flow can have them.
    pub changed: u64,
    kind: Kind,
    wire: Option<Transport>,
    /// When the current wait began.
    waiting: Option<Instant>,
    /// When the next request is due.
    due: Option<Instant>,
    /// Whether the final request was sent.
    said_last_word: bool,
    interval: Duration,
    /// The received part of an incomplete line.
    partial: Vec<u8>,
    next_line: u64,
}

/// A node may die after it has acknowledged a request and before it responds. The client then has nothing to
/// retransmit, and learns that the connection is dead only through a keepalive.
fn keep_alive(stream: &TcpStream) -> std::io::Result<()> {
    const SECONDS: u32 = 1;
    socket::setsockopt(stream, sockopt::TcpKeepIdle, &SECONDS)?;
    socket::setsockopt(stream, sockopt::TcpKeepInterval, &SECONDS)?;
    socket::setsockopt(stream, sockopt::KeepAlive, &true)?;
    Ok(())
}

impl Flow {
    /// Opens a session. If that fails, the session has already ended with an error.
    pub fn open(number: usize, options: &Options) -> Self {
        let mut flow = Self {
            number,
            error: "",
            task: String::new(),
            opened_unix_ms: unix_ms(),
            ended_unix_ms: 0,
            port: 0,
            requests: 0,
            exchanges: 0,
            bytes: 0,
            gap: Duration::ZERO,
            gap_began_unix_ms: 0,
            changed: 0,
            kind: options.kind,
            wire: None,
            waiting: None,
            due: None,
            said_last_word: false,
            interval: options.interval,
            partial: Vec::new(),
            next_line: 0,
        };
        if let Err(error) = flow.open_transport(options) {
            flow.end(failure(&error), Instant::now());
        }
        flow
    }

    fn open_transport(&mut self, options: &Options) -> std::io::Result<()> {
        if self.kind == Kind::Udp {
            let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
            let socket = UdpSocket::bind((options.source.unwrap_or(any), 0))?;
            socket.connect(options.target)?;
            socket.set_nonblocking(true)?;
            self.port = socket.local_addr()?.port();
            self.wire = Some(Transport::Udp(socket));
            return Ok(());
        }
        let mut stream = dial(options)?;
        stream.set_nodelay(true)?;
        if self.kind == Kind::Echo {
            keep_alive(&stream)?;
        }
        stream.set_read_timeout(Some(options.grace))?;
        let first = match self.kind {
            Kind::Stream => format!("STREAM {}\n", options.rate),
            kind => format!("{}\n", kind.name().to_uppercase()),
        };
        stream.write_all(first.as_bytes())?;
        let mut hello = Vec::new();
        let mut byte = [0];
        // Reads byte by byte, because what follows the greeting line belongs to the session.
        while !hello.ends_with(b"\n") {
            stream.read_exact(&mut byte)?;
            hello.push(byte[0]);
        }
        self.task = json::field(&String::from_utf8_lossy(&hello), "hostname").to_string();
        stream.set_nonblocking(true)?;
        self.port = stream.local_addr()?.port();
        self.wire = Some(Transport::Tcp(stream));
        Ok(())
    }

    /// From now on time without progress counts.
    pub fn begin(&mut self, now: Instant) {
        match self.kind {
            Kind::Echo | Kind::Udp => self.due = Some(now),
            Kind::Stream => self.waiting = Some(now),
            Kind::Idle => {}
        }
    }

    pub fn ended(&self) -> bool {
        self.ended_unix_ms != 0
    }

    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.wire.as_ref().map(|wire| match wire {
            Transport::Tcp(stream) => stream.as_fd(),
            Transport::Udp(socket) => socket.as_fd(),
        })
    }

    /// Sends what is due. `end` is the time since which the session only waits for its last exchange.
    pub fn act(&mut self, now: Instant, end: Option<Instant>, options: &Options) {
        if end.is_some_and(|end| now >= end + options.grace) {
            return self.end("timeout", now);
        }
        let last_word = end.is_some() && self.needs_final_request();
        if last_word || self.due.is_some_and(|due| now >= due) {
            self.said_last_word |= last_word;
            self.due = None;
            self.send_request(now);
        }
    }

    /// A stream only receives, and would wait for a dead server until its timeout. Sending a final line
    /// triggers a reset instead.
    fn needs_final_request(&self) -> bool {
        self.waiting.is_none() || (self.kind == Kind::Stream && !self.said_last_word)
    }

    fn send_request(&mut self, now: Instant) {
        self.waiting.get_or_insert(now);
        self.requests += 1;
        let question = format!("{}\n", self.exchanges);
        let result = match &mut self.wire {
            Some(Transport::Tcp(stream)) => stream.write_all(question.as_bytes()),
            // A rejected datagram may get a response the next time.
            Some(Transport::Udp(socket)) => socket.send(question.as_bytes()).map(drop).or(Ok(())),
            None => Ok(()),
        };
        if self.kind == Kind::Udp {
            self.due = Some(now + MIN_RETRANSMIT_TIMEOUT.max(RETRANSMIT_INTERVALS * self.interval));
        }
        if let Err(error) = result {
            self.end(failure(&error), now);
        }
    }

    /// Reads the available data. `ending` means that this is the last exchange.
    pub fn read(&mut self, buffer: &mut [u8], now: Instant, ending: bool) {
        let result = match &mut self.wire {
            Some(Transport::Tcp(stream)) => stream.read(buffer),
            Some(Transport::Udp(socket)) => match socket.recv(buffer) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => return,
                result => result,
            },
            None => return,
        };
        match result {
            Ok(0) => self.end("closed", now),
            Ok(length) => self.take(&buffer[..length], now, ending),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => self.end(failure(&error), now),
        }
    }

    fn take(&mut self, bytes: &[u8], now: Instant, ending: bool) {
        self.bytes += bytes.len() as u64;
        let right = match self.kind {
            Kind::Udp => {
                let text = String::from_utf8_lossy(bytes);
                let task = json::field(&text, "hostname");
                if self.task.is_empty() {
                    self.task = task.to_string();
                }
                self.changed += u64::from(self.task != task);
                true
            }
            _ => self.take_lines(bytes),
        };
        if !right {
            return self.end("garbled", now);
        }
        if self.kind != Kind::Stream && !self.partial.is_empty() {
            return;
        }
        self.progress(now);
        self.exchanges += 1;
        match self.kind {
            Kind::Stream => self.waiting = Some(now),
            Kind::Idle => {}
            Kind::Echo | Kind::Udp => self.due = Some(now + self.interval),
        }
        if ending {
            self.finish();
        }
    }

    /// Returns whether all complete lines are the expected ones.
    fn take_lines(&mut self, bytes: &[u8]) -> bool {
        self.partial.extend_from_slice(bytes);
        while let Some(end) = self.partial.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.partial.drain(..=end).collect();
            let line = String::from_utf8_lossy(&line);
            let number = line.split_whitespace().next().and_then(|word| word.parse().ok());
            let expected = match self.kind {
                Kind::Stream => self.next_line,
                Kind::Echo => self.exchanges,
                Kind::Idle | Kind::Udp => continue,
            };
            if number != Some(expected) {
                return false;
            }
            self.next_line += 1;
        }
        true
    }

    fn progress(&mut self, now: Instant) {
        let Some(since) = self.waiting.take() else { return };
        let silence = now.saturating_duration_since(since);
        if silence > self.gap {
            self.gap = silence;
            self.gap_began_unix_ms = unix_ms().saturating_sub(silence.as_millis());
        }
    }

    fn finish(&mut self) {
        self.ended_unix_ms = unix_ms();
        self.wire = None;
    }

    fn end(&mut self, error: &'static str, now: Instant) {
        self.progress(now);
        self.error = error;
        self.finish();
    }
}

/// Connects from the configured source address, with a timeout.
fn dial(options: &Options) -> std::io::Result<TcpStream> {
    let Some(source) = options.source else {
        return TcpStream::connect_timeout(&options.target, options.grace);
    };
    let family = if source.is_ipv4() {
        AddressFamily::Inet
    } else {
        AddressFamily::Inet6
    };
    let socket: OwnedFd = socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    let limit = TimeVal::new(options.grace.as_secs().try_into().unwrap_or(i64::MAX), 0);
    socket::setsockopt(&socket, sockopt::SendTimeout, &limit)?;
    let from = SocketAddr::new(source, 0);
    let to = options.target;
    let raw = std::os::fd::AsRawFd::as_raw_fd(&socket);
    socket::bind(raw, &SockaddrStorage::from(from))?;
    socket::connect(raw, &SockaddrStorage::from(to))?;
    Ok(TcpStream::from(socket))
}
