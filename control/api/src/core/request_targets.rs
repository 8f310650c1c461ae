//! Percent-encodes the request targets in the bytes that a client sends. The Engine accepts raw quotes, as in
//! `/containers/json?filters={"status":["running"]}`, and hyper refuses them.
//!
//! Bodies and hijacked streams must stay as they are. So the encoding ends with the first request that may
//! begin such a stream, or whose end is unknown.

use httparse::Status;
use skep_common::request_line::RequestLine;

/// hyper's limit for the headers of a request.
const MAX_HEADERS: usize = 100;
/// A longer request head ends the encoding.
const MAX_HEAD_LEN: usize = 64 << 10;

/// What the next bytes of a connection belong to.
pub enum TargetEncoder {
    /// A request head, with its bytes so far.
    Head(RequestLine, Vec<u8>),
    /// A body, with its remaining length.
    Body(usize),
    /// The line that begins a chunk, with its bytes so far.
    ChunkSize(Vec<u8>),
    /// A chunk and its line end, with their remaining length.
    Chunk(usize),
    /// The empty line after the last chunk, with its bytes so far.
    Trailer(Vec<u8>),
    /// A hijacked stream, HTTP/2, or an invalid request.
    Opaque,
}

impl Default for TargetEncoder {
    fn default() -> TargetEncoder {
        TargetEncoder::Head(RequestLine::default(), Vec::new())
    }
}

impl TargetEncoder {
    /// Encodes the next bytes of the connection. Returns `None` if nothing needs encoding.
    pub fn encode(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        let (mut at, mut copied) = (0, 0);
        while at < bytes.len() {
            let (length, encoded) = self.advance(&bytes[at..]);
            if let Some(encoded) = encoded {
                output.extend_from_slice(&bytes[copied..at]);
                output.extend(encoded);
                copied = at + length;
            }
            at += length;
        }
        (copied > 0).then(|| [&output, &bytes[copied..]].concat())
    }

    /// Consumes at most one line, or the rest of a body or a chunk. Returns its length, and its replacement.
    fn advance(&mut self, bytes: &[u8]) -> (usize, Option<Vec<u8>>) {
        let first_line = || {
            bytes
                .split_inclusive(|byte| *byte == b'\n')
                .next()
                .unwrap_or(bytes)
        };
        match self {
            TargetEncoder::Opaque => (bytes.len(), None),
            TargetEncoder::Body(remaining) | TargetEncoder::Chunk(remaining) => {
                let length = bytes.len().min(*remaining);
                *remaining -= length;
                match self {
                    TargetEncoder::Body(0) => *self = TargetEncoder::default(),
                    TargetEncoder::Chunk(0) => *self = TargetEncoder::ChunkSize(Vec::new()),
                    _ => {}
                }
                (length, None)
            }
            TargetEncoder::ChunkSize(line) | TargetEncoder::Trailer(line) => {
                let part = first_line();
                line.extend_from_slice(part);
                if line.ends_with(b"\n") || line.len() > MAX_HEAD_LEN {
                    *self = self.after_chunk_line().unwrap_or(TargetEncoder::Opaque);
                }
                (part.len(), None)
            }
            TargetEncoder::Head(line, head) => {
                let part = first_line();
                let encoded = line.encode(part);
                *line = line.after(part);
                head.extend_from_slice(encoded.as_deref().unwrap_or(part));
                if head.len() > MAX_HEAD_LEN {
                    *self = TargetEncoder::Opaque;
                } else if *line == RequestLine::Rest && (head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n"))
                {
                    *self = body(head).unwrap_or(TargetEncoder::Opaque);
                }
                (part.len(), encoded)
            }
        }
    }

    /// Returns `None` for an invalid line, and for trailer fields, which no Docker client sends.
    fn after_chunk_line(&self) -> Option<TargetEncoder> {
        match self {
            TargetEncoder::Trailer(line) => (line == b"\r\n").then(TargetEncoder::default),
            TargetEncoder::ChunkSize(line) => match httparse::parse_chunk_size(line).ok()? {
                Status::Complete((_, 0)) => Some(TargetEncoder::Trailer(Vec::new())),
                Status::Complete((_, size)) => {
                    Some(TargetEncoder::Chunk(size.checked_add(2)?.try_into().ok()?))
                }
                Status::Partial => None,
            },
            _ => None,
        }
    }
}

/// Returns `None` unless the head says how to find the next request.
fn body(head: &[u8]) -> Option<TargetEncoder> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    if request.parse(head).ok()?.is_partial() || request.method == Some("CONNECT") {
        return None;
    }
    let find = |name: &str| {
        request
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case(name))
    };
    if find("upgrade").is_some() {
        return None;
    }
    if let Some(encoding) = find("transfer-encoding") {
        let is_chunked = encoding.value.eq_ignore_ascii_case(b"chunked");
        return is_chunked.then(|| TargetEncoder::ChunkSize(Vec::new()));
    }
    // hyper refuses a request with two different lengths, and closes its connection.
    let length =
        find("content-length").map_or(Some(0), |header| str::from_utf8(header.value).ok()?.parse().ok());
    length.map(TargetEncoder::Body)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RAW: &str = "GET /a?b=\"c\" HTTP/1.1\r\nIf-Match: \"d\"\r\n\r\n";
    const ENCODED: &str = "GET /a?b=%22c%22 HTTP/1.1\r\nIf-Match: \"d\"\r\n\r\n";

    /// Checks the result for each size of the reads.
    fn check(sent: &str, expected: &str) {
        for size in 1..=sent.len() {
            let mut encoder = TargetEncoder::default();
            let parts = sent.as_bytes().chunks(size);
            let output = parts.flat_map(|part| encoder.encode(part).unwrap_or_else(|| part.to_vec()));
            assert_eq!(String::from_utf8(output.collect()).unwrap(), expected, "{size}");
        }
    }

    #[test]
    fn each_target_is_encoded_and_no_body() {
        let post = format!("POST /a HTTP/1.1\ncontent-length: {}\n\n{RAW}\r\n\r\n", RAW.len());
        check(
            &[RAW, RAW, &post, RAW].concat(),
            &[ENCODED, ENCODED, &post, ENCODED].concat(),
        );
    }

    #[test]
    fn the_encoding_resumes_after_a_chunked_body() {
        let data = format!("0\r\n\r\n{RAW}");
        let chunk = format!("{:X};name=\"a\"\r\n{data}\r\n", data.len());
        let post = format!("POST /a HTTP/1.1\r\nTransfer-Encoding: Chunked\r\n\r\n{chunk}{chunk}0\r\n\r\n");
        check(
            &[&post, RAW, &post, RAW].concat(),
            &[&post, ENCODED, &post, ENCODED].concat(),
        );
    }

    #[test]
    fn a_raw_hash_does_not_cut_the_target() {
        check(
            "GET /a#b?c=#d HTTP/1.1\r\n\r\n",
            "GET /a%23b?c=%23d HTTP/1.1\r\n\r\n",
        );
    }

    #[test]
    fn streams_stay_as_they_are() {
        for head in [
            "POST /a HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n",
            "POST /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nff\r\n",
            "POST /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nno size\r\n",
            "POST /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
            "POST /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nA: b\r\n\r\n",
            "POST /a HTTP/1.1\r\nContent-Length: 99, 99\r\n\r\n",
            "CONNECT a:1 HTTP/1.1\r\n\r\n",
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        ] {
            check(
                &[RAW, head, RAW, RAW].concat(),
                &[ENCODED, head, RAW, RAW].concat(),
            );
        }
    }
}
