//! Reads the PROXY protocol's header from a connection, and leaves all other bytes in the socket for TLS or
//! HTTP.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt, Interest};
use tokio::net::TcpStream;

use crate::core::proxy_protocol::{MAX_LEN, Preamble, parse};

/// Returns the client that the header names, if any. An invalid header is an error of the kind `InvalidData`.
pub async fn read_client(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    loop {
        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        match stream.try_io(Interest::READABLE, || peek(stream)) {
            Ok(Preamble::Header { len, client }) => {
                stream.read_exact(&mut vec![0; len]).await?;
                return Ok(client);
            }
            Ok(_) => return Ok(None),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if is_closed => return Err(ErrorKind::UnexpectedEof.into()),
            Err(_) => {}
        }
    }
}

/// Parses the header without consuming it. An incomplete header is reported as `WouldBlock`, so that tokio
/// waits for more bytes. Otherwise, the peeked bytes would keep the socket readable, and the caller would
/// spin.
fn peek(stream: &TcpStream) -> io::Result<Preamble> {
    let mut buffer = [0; MAX_LEN];
    let (len, _) = recv(stream, &mut buffer[..], RecvFlags::PEEK)?;
    match parse(&buffer[..len]) {
        Ok(Preamble::Incomplete) => Err(ErrorKind::WouldBlock.into()),
        Ok(preamble) => Ok(preamble),
        Err(error) => Err(io::Error::new(ErrorKind::InvalidData, error)),
    }
}
