//! Exchanges messages between processes as JSON, one message per line.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

/// Writes one message.
pub async fn write(writer: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    writer.write_all(&line).await
}

/// Parses a line from [`Reader::read_line`]. The error does not quote the line, which may contain a secret.
pub fn parse<T: DeserializeOwned>(line: &[u8]) -> io::Result<T> {
    serde_json::from_slice(line).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "invalid message"))
}

/// Reads messages. All methods are cancel safe.
pub struct Reader<R> {
    reader: BufReader<R>,
    /// The part of the next line that has arrived so far.
    line: Vec<u8>,
    max_len: usize,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// Creates a reader that accepts lines of any length. Use it only with a trusted peer.
    pub fn new(reader: R) -> Self {
        Self::with_max_len(reader, usize::MAX)
    }

    /// Creates a reader that refuses lines of more than `max_len` bytes, including the newline.
    pub fn with_max_len(reader: R, max_len: usize) -> Self {
        Self {
            reader: BufReader::new(reader),
            line: Vec::new(),
            max_len,
        }
    }

    /// Reads the next message.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends first, and `InvalidData` if the line is too long or invalid.
    pub async fn read<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        parse(&self.read_line().await?)
    }

    /// Reads the next line without parsing it.
    pub async fn read_line(&mut self) -> io::Result<Vec<u8>> {
        let remaining = self.max_len - self.line.len();
        let mut reader = (&mut self.reader).take(remaining as u64);
        reader.read_until(b'\n', &mut self.line).await?;
        if self.line.ends_with(b"\n") {
            Ok(std::mem::take(&mut self.line))
        } else if self.line.len() == self.max_len {
            Err(io::Error::new(io::ErrorKind::InvalidData, "message too long"))
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_read_loses_nothing() {
        let (mut writer, reader) = tokio::io::duplex(64);
        let mut reader = Reader::new(reader);
        writer.write_all(b"1").await.unwrap();
        tokio::time::timeout(Duration::from_secs(1), reader.read::<u8>())
            .await
            .unwrap_err();
        write(&mut writer, &2).await.unwrap();
        assert_eq!(reader.read::<u8>().await.unwrap(), 12);
    }

    #[tokio::test]
    async fn errors_name_the_cause_and_quote_nothing() {
        for (input, expected) in [
            ("", "unexpected end of file"),
            ("12", "unexpected end of file"),
            ("\"key\"\n", "invalid message"),
            ("12345678\n", "message too long"),
        ] {
            let error = Reader::with_max_len(input.as_bytes(), 8)
                .read::<u32>()
                .await
                .unwrap_err();
            assert_eq!(error.to_string(), expected);
        }
    }
}
