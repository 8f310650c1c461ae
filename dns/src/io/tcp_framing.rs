//! Reads and writes length-prefixed DNS messages on a connection (RFC 7766). Sets how long a client may take
//! to send a query and to read a reply.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::core::message::MAX_QUERY_SIZE;

/// Timeout for reading the next complete query, and for writing a reply.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn read_query(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let reading = async {
        let length = usize::from(stream.read_u16().await?);
        if length > MAX_QUERY_SIZE {
            return Err(io::Error::new(ErrorKind::InvalidData, "the query is too long"));
        }
        let mut query = vec![0; length];
        stream.read_exact(&mut query).await?;
        Ok(query)
    };
    timeout(IDLE_TIMEOUT, reading).await?
}

pub async fn write_reply(stream: &mut (impl AsyncWrite + Unpin), reply: &[u8]) -> io::Result<()> {
    let framed = with_length(reply)?;
    let writing = async {
        stream.write_all(&framed).await?;
        stream.flush().await
    };
    timeout(IDLE_TIMEOUT, writing).await?
}

/// Sends a query to a name server, and returns the response. The caller must set a timeout.
///
/// # Errors
/// Fails if the query is too long for DNS, or if the connection breaks.
pub async fn round_trip_tcp(mut stream: TcpStream, query: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(&with_length(query)?).await?;
    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

fn with_length(message: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes(), message].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejects_stalled_client_and_oversized_query() {
        let (mut ours, mut theirs) = tokio::io::duplex(16);
        theirs.write_all(&[0, 12, 1]).await.unwrap();
        assert_eq!(
            read_query(&mut ours).await.unwrap_err().kind(),
            ErrorKind::TimedOut
        );
        let unread = write_reply(&mut ours, &[0; 100]).await;
        assert_eq!(unread.unwrap_err().kind(), ErrorKind::TimedOut);
        theirs.write_all(&[255, 255]).await.unwrap();
        assert_eq!(
            read_query(&mut ours).await.unwrap_err().kind(),
            ErrorKind::InvalidData
        );
    }
}
