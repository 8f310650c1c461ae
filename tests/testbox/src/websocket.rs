//! `skep-testbox websocket`: keeps WebSocket sessions open, and prints the result of each. This file also has
//! the server side, which echoes every message.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use tungstenite::handshake::derive_accept_key;
use tungstenite::protocol::Role;
use tungstenite::{Error, Message, WebSocket};

use crate::arguments::Arguments;
use crate::json;
use crate::resolve::parse_address;

/// The delay between a response and the next message.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for a response. A packet that is lost when an address moves is retransmitted within a second.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens `--count` sessions, prints how many opened, keeps them for `--seconds` and prints a line for each.
pub fn websocket(arguments: &Arguments<'_>) -> Result<(), String> {
    let target = parse_address(arguments.first()?.to_string())?;
    let host = arguments.value("--host").unwrap_or("localhost");
    let count: usize = arguments.number("--count", 1);
    let length = Duration::from_secs(arguments.number("--seconds", 5));
    let open = (0..count).map(|_| open(target, host));
    let sessions = open.collect::<Result<Vec<_>, String>>()?;
    println!("{{\"event\":\"open\",\"opened\":{count}}}");
    let end = Instant::now() + length;
    let threads = sessions.into_iter();
    let threads = threads.map(|session| std::thread::spawn(move || run_session(session, end)));
    // All threads are started before the first one is joined.
    for thread in threads.collect::<Vec<_>>() {
        let (messages, error) = thread.join().map_err(|_| "a session panicked".to_string())?;
        let error = error.map_or_else(String::new, |error| error.to_string());
        println!("{{\"messages\":{messages},\"error\":{}}}", json::string(&error));
    }
    Ok(())
}

fn open(target: SocketAddr, host: &str) -> Result<WebSocket<TcpStream>, String> {
    let failed = |error: &dyn std::fmt::Display| format!("open a session with {target}: {error}");
    let stream = TcpStream::connect_timeout(&target, RESPONSE_TIMEOUT).map_err(|error| failed(&error))?;
    stream
        .set_read_timeout(Some(RESPONSE_TIMEOUT))
        .map_err(|error| failed(&error))?;
    let session = tungstenite::client(format!("ws://{host}/websocket"), stream);
    session
        .map(|(session, _)| session)
        .map_err(|error| failed(&error))
}

/// Returns the number of echoed messages, and the error that ended the session.
fn run_session(mut session: WebSocket<TcpStream>, end: Instant) -> (u64, Option<Error>) {
    let mut messages = 0;
    while Instant::now() < end {
        let text = messages.to_string();
        let response = session
            .send(Message::text(text.as_str()))
            .and_then(|()| session.read());
        match response {
            Ok(response) if response.to_text().is_ok_and(|response| response == text) => messages += 1,
            Ok(response) => {
                let text = format!("another message came back: {response:?}");
                return (
                    messages,
                    Some(std::io::Error::new(ErrorKind::InvalidData, text).into()),
                );
            }
            Err(error) => return (messages, Some(error)),
        }
        std::thread::sleep(MESSAGE_INTERVAL);
    }
    (messages, None)
}

/// Completes the handshake for this `Sec-WebSocket-Key`, and then echoes messages until the client
/// disconnects.
pub fn echo(mut connection: TcpStream, key: &str) -> std::io::Result<()> {
    let accept = derive_accept_key(key.as_bytes());
    std::io::Write::write_all(
        &mut connection,
        format!(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: {accept}\r\n\r\n"
        )
        .as_bytes(),
    )?;
    connection.set_read_timeout(None)?;
    let mut session = WebSocket::from_raw_socket(connection, Role::Server, None);
    loop {
        match session.read() {
            Ok(message) if message.is_text() || message.is_binary() => {
                session.send(message).map_err(std::io::Error::other)?;
            }
            Ok(_) => {}
            Err(Error::ConnectionClosed) => return Ok(()),
            Err(error) => return Err(std::io::Error::other(error)),
        }
    }
}
