//! Tests that clients get a response or a refused connection while the agent stops, but never an empty
//! response.

use std::io::{ErrorKind, Write};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::{TestServer, inactive};
use crate::SHUTDOWN_MESSAGE;

const PING: &[u8] = b"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n";

/// Connects without yielding to the server, so the connection stays in the accept queue.
fn queue(server: &TestServer, socket: &str, sent: &[u8]) -> std::io::Result<UnixStream> {
    let mut stream = std::os::unix::net::UnixStream::connect(server.dir.path().join(socket))?;
    stream.write_all(sent)?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

async fn read_response(mut stream: UnixStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test]
async fn connected_clients_get_a_response() {
    let server = inactive().await;
    let direct = (0..20).map(|_| queue(&server, "skep.sock", PING).unwrap());
    let mut clients: Vec<UnixStream> = direct.collect();
    clients.push(queue(&server, "relay.sock", &[&[0; 4], PING].concat()).unwrap());
    server.stop.cancel();
    for client in clients {
        let text = read_response(client).await;
        assert!(text.starts_with("HTTP/1.1 200"), "{text:?}");
    }
}

#[tokio::test]
async fn an_upload_gets_an_error_and_holds_no_socket_open() {
    let server = inactive().await;
    let head = b"POST /images/load HTTP/1.1\r\nHost: docker\r\nContent-Length: 1000\r\n\r\n";
    let mut upload = queue(&server, "skep.sock", head).unwrap();
    upload.write_all(b"the first part").await.unwrap();
    let mut idle = queue(&server, "skep.sock", PING).unwrap();
    idle.read_u8().await.unwrap();
    server.stop.cancel();
    // The server has begun to stop when it closes the idle connection.
    read_response(idle).await;
    for socket in ["skep.sock", "relay.sock"] {
        match queue(&server, socket, &[]) {
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionRefused),
            Ok(_) => panic!("{socket} accepts a connection that is never served"),
        }
    }
    let text = read_response(upload).await;
    assert!(
        text.starts_with("HTTP/1.1 503") && text.contains(SHUTDOWN_MESSAGE),
        "{text:?}"
    );
}
