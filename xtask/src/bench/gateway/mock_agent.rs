//! Mocks a node's agent, and sends the routes to the gateway. The messages are in
//! `ingress/routing/src/feed.rs`.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

/// Sends `feed` to every process that connects to `socket`, until this program exits.
pub fn serve(socket: &Path, feed: &Value) -> Result<()> {
    let listener = UnixListener::bind(socket).with_context(|| format!("listen on {}", socket.display()))?;
    let body = serde_json::to_vec(feed)?;
    let length = u32::try_from(body.len())?;
    let message = [&length.to_be_bytes()[..], &body].concat();
    std::thread::spawn(move || {
        // Keep the connections open, or the gateway would keep reconnecting.
        let mut connections = Vec::new();
        for stream in listener.incoming() {
            match stream
                .map_err(anyhow::Error::from)
                .and_then(|stream| send_config(stream, &message))
            {
                Ok(stream) => connections.push(stream),
                Err(error) => eprintln!("sending routes to the gateway: {error:#}"),
            }
        }
    });
    Ok(())
}

fn send_config(mut stream: UnixStream, message: &[u8]) -> Result<UnixStream> {
    stream.write_all(message)?;
    let mut response = String::new();
    BufReader::new(&stream).read_line(&mut response)?;
    let response: Value =
        serde_json::from_str(&response).with_context(|| format!("invalid response {response:?}"))?;
    if let Some(problems) = response.get("problems") {
        eprintln!("the gateway cannot use all of its routes: {problems}");
    }
    Ok(stream)
}
