//! Percent-encodes those characters in the first line of an HTTP/1 request that the HTTP libraries refuse, and
//! that Go's server accepts. The libraries also cut a target at `#`, which Go keeps.

/// How far the first line of an HTTP/1 request has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequestLine {
    /// Only empty lines have been read so far. Servers ignore them (RFC 9112, 2.2).
    #[default]
    Start,
    Method,
    Path,
    Query,
    /// The request target has ended.
    Rest,
}

impl RequestLine {
    /// Percent-encodes the request target within the next `bytes` of the request. Returns `None` if nothing
    /// needs encoding.
    pub fn encode(self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut line = self;
        let mut encoded = Vec::new();
        let mut copied = 0;
        for (at, byte) in bytes.iter().copied().enumerate() {
            if line == RequestLine::Rest {
                break;
            }
            if line.needs_encoding(byte) {
                encoded.extend_from_slice(&bytes[copied..at]);
                encoded.extend_from_slice(percent_encoding::percent_encode_byte(byte).as_bytes());
                copied = at + 1;
            }
            line = line.next(byte);
        }
        if copied == 0 {
            return None;
        }
        encoded.extend_from_slice(&bytes[copied..]);
        Some(encoded)
    }

    /// Returns the parser state after reading `bytes`.
    pub fn after(mut self, bytes: &[u8]) -> RequestLine {
        for byte in bytes {
            if self == RequestLine::Rest {
                break;
            }
            self = self.next(*byte);
        }
        self
    }

    /// Counts the leading bytes that belong to empty lines before the request.
    pub fn padding(self, bytes: &[u8]) -> usize {
        let is_padding = |byte: &&u8| self.next(**byte) == RequestLine::Start;
        bytes.iter().take_while(is_padding).count()
    }

    fn next(self, byte: u8) -> RequestLine {
        match (self, byte) {
            (RequestLine::Start, b'\r' | b'\n') => RequestLine::Start,
            (RequestLine::Start | RequestLine::Method, b' ') => RequestLine::Path,
            (RequestLine::Start, _) => RequestLine::Method,
            (RequestLine::Path, b'?') => RequestLine::Query,
            (RequestLine::Path | RequestLine::Query, b' ' | b'\r' | b'\n') => RequestLine::Rest,
            _ => self,
        }
    }

    fn needs_encoding(self, byte: u8) -> bool {
        matches!(
            (self, byte),
            (RequestLine::Path, b'#' | b'<' | b'>' | b'`')
                | (RequestLine::Query, b'#' | b'<' | b'>' | b'"' | 0x80..)
        )
    }
}
