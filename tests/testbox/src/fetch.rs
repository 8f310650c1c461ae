//! `skep-testbox get`, `udp` and `stream`: these commands send requests at fixed intervals, and print one
//! JSON line per request. This file also sets the number of failures after which a command stops.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::arguments::Arguments;
use crate::json::{self, failure, unix_ms};
use crate::resolve::parse_address;

struct Target {
    address: SocketAddr,
    host: String,
    path: String,
    /// Sent before the request.
    preamble: String,
}

/// Parses `http://host[:port]/path`, with IPv6 addresses in brackets. A host that is not an address is
/// resolved by DNS.
fn parse_url(url: &str) -> Result<Target, String> {
    let rest = url
        .strip_prefix("http://")
        .ok_or_else(|| format!("{url}: only http:// is known"))?;
    let (host, path) = match rest.find('/') {
        Some(slash) => (&rest[..slash], &rest[slash..]),
        None => (rest, "/"),
    };
    let address = parse_address(if host.contains(':') && !host.ends_with(']') {
        host.to_string()
    } else {
        format!("{host}:80")
    })?;
    Ok(Target {
        address,
        host: host.to_string(),
        path: path.to_string(),
        preamble: String::new(),
    })
}

fn report(number: usize, started: Duration, took: Duration, result: Result<(u16, String), std::io::Error>) {
    let head = format!(
        "\"n\":{number},\"at_ms\":{},\"unix_ms\":{},\"ms\":{:.1}",
        started.as_millis(),
        unix_ms().saturating_sub(took.as_millis()),
        took.as_secs_f64() * 1e3
    );
    match result {
        Ok((status, body)) => {
            println!(
                "{{{head},\"ok\":{},\"status\":{status},\"body\":{}}}",
                status == 200,
                json::string(body.trim())
            );
        }
        Err(error) => println!(
            "{{{head},\"ok\":false,\"error\":\"{}\",\"detail\":{}}}",
            failure(&error),
            json::string(&error.to_string())
        ),
    }
}

/// Sequential requests stop after this many failures.
const MAX_FAILURES: usize = 3;

/// Starts one request every interval, each on a thread of its own, so that a slow one delays none. SIGTERM
/// ends that early.
fn schedule<F>(arguments: &Arguments<'_>, request: F) -> Result<(), String>
where
    F: Fn(Duration) -> std::io::Result<(u16, String)> + Copy + Send + Sync,
{
    let count: usize = arguments.number("--count", 1);
    let interval = Duration::from_millis(arguments.number("--interval-ms", 0));
    let timeout = Duration::from_millis(arguments.number("--timeout-ms", 5000));
    let start = Instant::now();
    let one = |number: usize| {
        let started = start.elapsed();
        let result = request(timeout);
        let failed = result.is_err();
        report(number, started, start.elapsed() - started, result);
        failed
    };
    if interval.is_zero() {
        // With sequential requests, a dead server would cost the whole timeout each time.
        let mut failures = 0;
        for number in 0..count {
            failures += usize::from(one(number));
            if failures == MAX_FAILURES {
                break;
            }
        }
        return Ok(());
    }
    let stop = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&stop))
        .map_err(|error| format!("SIGTERM: {error}"))?;
    std::thread::scope(|scope| {
        for number in 0..count {
            let due = interval * u32::try_from(number).unwrap_or(u32::MAX);
            std::thread::sleep(due.saturating_sub(start.elapsed()));
            if stop.load(Ordering::Relaxed) {
                break;
            }
            scope.spawn(move || one(number));
        }
    });
    Ok(())
}

/// `get URL`: HTTP requests on connections of their own.
pub fn get(arguments: &Arguments<'_>) -> Result<(), String> {
    let mut target = parse_url(arguments.first()?)?;
    if let Some(client) = arguments.value("--proxy-for") {
        target.preamble = format!("PROXY TCP4 {client} 192.0.2.1 4711 80\r\n");
    }
    let target = &target;
    schedule(arguments, |timeout| request(target, timeout))
}

fn request(target: &Target, timeout: Duration) -> std::io::Result<(u16, String)> {
    let deadline = Instant::now() + timeout;
    let mut connection = open(target, timeout)?;
    let mut response = Vec::new();
    let mut chunk = [0; 4096];
    loop {
        // A read timeout restarts with each read, but the deadline applies to the whole request.
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        connection.set_read_timeout(Some(left))?;
        match connection.read(&mut chunk)? {
            0 => break,
            length => response.extend_from_slice(&chunk[..length]),
        }
    }
    let response = String::from_utf8_lossy(&response);
    let status = response
        .split_whitespace()
        .nth(1)
        .and_then(|text| text.parse().ok());
    let status = status.ok_or(ErrorKind::UnexpectedEof)?;
    let body = response
        .split_once("\r\n\r\n")
        .map(|(_, body)| body.to_string())
        .unwrap_or_default();
    Ok((status, body))
}

/// Checks that the socket's peer address is the dialed one, even if the data plane has redirected the socket.
fn check_peer_address(found: SocketAddr, dialed: SocketAddr) -> std::io::Result<()> {
    if found == dialed {
        return Ok(());
    }
    Err(std::io::Error::other(format!(
        "{dialed} was dialed, the socket says {found}"
    )))
}

fn open(target: &Target, timeout: Duration) -> std::io::Result<TcpStream> {
    let mut connection = TcpStream::connect_timeout(&target.address, timeout)?;
    check_peer_address(connection.peer_addr()?, target.address)?;
    connection.set_write_timeout(Some(timeout))?;
    // One write, because a server may close the connection after the preamble.
    let request = format!(
        "{}GET {} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
        target.preamble, target.path, target.host
    );
    connection.write_all(request.as_bytes())?;
    Ok(connection)
}

/// `stream URL --seconds N`: reads lines and prints the longest gap between them.
pub fn stream(arguments: &Arguments<'_>) -> Result<(), String> {
    let target = parse_url(arguments.first()?)?;
    let length = Duration::from_secs(arguments.number("--seconds", 5));
    let connection = open(&target, Duration::from_secs(5)).map_err(|error| format!("connect: {error}"))?;
    connection
        .set_read_timeout(Some(Duration::from_millis(100)))
        .map_err(|error| error.to_string())?;
    let start = Instant::now();
    let mut lines = 0u64;
    let mut gap = Duration::ZERO;
    let mut last = Instant::now();
    let mut end = "time";
    let mut reader = BufReader::new(connection);
    let mut line = String::new();
    while start.elapsed() < length {
        match reader.read_line(&mut line) {
            Ok(0) => {
                end = "closed";
                break;
            }
            Ok(_) => {
                gap = gap.max(last.elapsed());
                last = Instant::now();
                lines += 1;
                line.clear();
            }
            Err(error) if failure(&error) == "timeout" => {}
            Err(error) => {
                end = failure(&error);
                break;
            }
        }
    }
    gap = gap.max(last.elapsed());
    println!(
        "{{\"lines\":{lines},\"longest_gap_ms\":{},\"end\":\"{end}\"}}",
        gap.as_millis()
    );
    Ok(())
}

/// `udp ADDRESS:PORT [--source-port PORT]`: datagrams from sockets of their own.
pub fn udp(arguments: &Arguments<'_>) -> Result<(), String> {
    let address = parse_address(arguments.first()?.to_string())?;
    let source_port: u16 = arguments.number("--source-port", 0);
    schedule(arguments, |timeout| {
        let own = if address.is_ipv4() { "0.0.0.0" } else { "::" };
        let socket = UdpSocket::bind((own, source_port))?;
        socket.set_read_timeout(Some(timeout))?;
        socket.connect(address)?;
        socket.send(b"who are you?")?;
        let mut buffer = [0; 2048];
        let (length, from) = socket.recv_from(&mut buffer)?;
        check_peer_address(from, address)?;
        check_peer_address(socket.peer_addr()?, address)?;
        Ok((200, String::from_utf8_lossy(&buffer[..length]).into_owned()))
    })
}
