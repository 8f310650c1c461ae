//! `skep-testbox serve`: the test server for HTTP requests and sessions. Each response contains the server's
//! name, and the client's address as the server sees it. See `udp_server.rs` for UDP.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use crate::{json, udp_server, websocket};

/// Serves HTTP on this port of an address, and UDP on that of all IPv4 addresses, until the process is
/// killed.
///
/// `GET /` responds once, `GET /stream` sends a line every 50 ms until the client goes away,
/// `GET /sleep/<ms>` responds after a pause, `GET .../request` with the request itself. A WebSocket gets its
/// messages back.
///
/// A connection whose first line is `ECHO`, `IDLE` or `STREAM <bytes/s>` is a session. It first gets the
/// server's name. Then its lines are echoed, or each line gets a response, or it gets numbered lines forever.
pub fn serve(address: &str, port: u16) -> Result<(), String> {
    let listener =
        TcpListener::bind((address, port)).map_err(|error| format!("listen on TCP {port}: {error}"))?;
    let socket = udp_server::bind(port)?;
    if address == "::" {
        std::thread::spawn(move || {
            udp_server::serve_ipv6(port, |client| server_info(client, None))
                .inspect_err(|error| eprintln!("UDP over IPv6: {error}"))
        });
    }
    exit_on_sigterm()?;
    println!("serving on port {port}");
    serve_forever(listener, socket);
    Ok(())
}

/// Serves for as long as the process lives.
pub fn serve_forever(listener: TcpListener, socket: UdpSocket) {
    std::thread::spawn(move || udp_server::serve(&socket, |client| server_info(client, None)));
    for connection in listener.incoming() {
        match connection {
            Ok(connection) => {
                std::thread::spawn(move || {
                    if let Err(error) = handle(connection) {
                        eprintln!("connection ended: {error}");
                    }
                });
            }
            Err(error) => eprintln!("accept: {error}"),
        }
    }
}

/// Exits on SIGTERM. As PID 1 of a container, the process would ignore the signal without a handler, and
/// every stop would take the whole grace period.
pub fn exit_on_sigterm() -> Result<(), String> {
    let signals = signal_hook::iterator::Signals::new([signal_hook::consts::SIGTERM]);
    let mut signals = signals.map_err(|error| format!("SIGTERM: {error}"))?;
    std::thread::spawn(move || {
        if signals.forever().next().is_some() {
            println!("told to stop");
            std::process::exit(0);
        }
    });
    Ok(())
}

fn server_info(client: SocketAddr, local: Option<SocketAddr>) -> String {
    let local = local.map(|address| address.ip().to_canonical().to_string());
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let task = std::env::var("TASK").unwrap_or_default();
    format!(
        "{{\"hostname\":{},\"task\":{},\"client\":{},\"client_port\":{},\"local\":{}}}",
        json::string(host.trim()),
        json::string(&task),
        json::string(&client.ip().to_canonical().to_string()),
        client.port(),
        json::string(&local.unwrap_or_default()),
    )
}

fn handle(mut connection: TcpStream) -> std::io::Result<()> {
    connection.set_read_timeout(Some(Duration::from_secs(30)))?;
    let client = connection.peer_addr()?;
    let local = connection.local_addr().ok();
    let mut reader = BufReader::new(connection.try_clone()?);
    let mut request = String::new();
    if reader.read_line(&mut request)? == 0 {
        // The client only checked whether it can connect.
        return Ok(());
    }
    let mut words = request.split_whitespace();
    let kind = words.next().unwrap_or_default();
    if ["ECHO", "IDLE", "STREAM"].contains(&kind) {
        connection.set_read_timeout(None)?;
        connection.set_nodelay(true)?;
        writeln!(connection, "{}", server_info(client, local))?;
        let rate = words.next().and_then(|word| word.parse().ok());
        return match kind {
            "ECHO" => respond_to_lines(connection, reader, |line| line.to_string()),
            "IDLE" => respond_to_lines(connection, reader, |_| "still here\n".to_string()),
            _ => numbered_lines(connection, rate.unwrap_or(DEFAULT_RATE)),
        };
    }
    let mut headers = String::new();
    while reader.read_line(&mut headers)? > 2 {}
    let path = request.split_whitespace().nth(1).unwrap_or("/");
    if let Some(key) = value(&headers, "sec-websocket-key") {
        return websocket::echo(connection, key);
    }
    if path == "/stream" {
        return stream(connection);
    }
    if let Some(pause_ms) = path.strip_prefix("/sleep/").and_then(|text| text.parse().ok()) {
        std::thread::sleep(Duration::from_millis(pause_ms));
    }
    let body = match path.ends_with("/request") {
        true => request.clone() + &headers,
        false => server_info(client, local) + "\n",
    };
    write!(
        connection,
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

/// Returns the value of a header. `name` must be in lower case.
fn value<'a>(headers: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = headers.lines().filter_map(|line| line.split_once(':'));
    let found = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value.trim())
}

/// The bytes per second if a client gives no rate.
const DEFAULT_RATE: usize = 100_000;

fn respond_to_lines(
    mut connection: TcpStream,
    mut reader: BufReader<TcpStream>,
    respond: impl Fn(&str) -> String,
) -> std::io::Result<()> {
    let mut line = String::new();
    while reader.read_line(&mut line)? > 0 {
        connection.write_all(respond(&line).as_bytes())?;
        line.clear();
    }
    Ok(())
}

/// Sends a hundred lines per second, sized to add up to `rate` bytes.
fn numbered_lines(mut connection: TcpStream, rate: usize) -> std::io::Result<()> {
    let padding = "x".repeat((rate / 100).saturating_sub(16));
    for number in 0u64.. {
        connection.write_all(format!("{number} {padding}\n").as_bytes())?;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn stream(mut connection: TcpStream) -> std::io::Result<()> {
    write!(
        connection,
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n"
    )?;
    for number in 0u64.. {
        writeln!(connection, "{number}")?;
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}
