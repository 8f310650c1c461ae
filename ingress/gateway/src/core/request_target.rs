//! Percent-encodes those characters of a request target (path and query) that the HTTP libraries would
//! refuse. Clients send such characters anyway, as in `/api/v1/query?query=up{job="node"}`. Traefik accepts
//! them, and also accepts queries that are not UTF-8. For HTTP/2, see [`http2_frames`].
//!
//! The encoding happens before a request is parsed, and produces only bytes that the client could have sent
//! itself. A single parser therefore still decides where a request ends, and rules see the same target as the
//! task.

pub mod http2_frames;
mod huffman;

pub use skep_common::request_line::RequestLine;

#[cfg(test)]
mod tests;
