//! Percent-encodes the request targets in the frames that an HTTP/2 client sends (RFC 9113, 4.1 and 6.2; RFC
//! 7541, 6).
//!
//! This code changes a `:path` only if the client keeps it out of the HPACK table, as curl and all other
//! users of nghttp2 do. Encoding makes a path longer. A longer path in the table would evict entries that the
//! client still relies on. Anything that this code does not understand passes unchanged.

use super::{RequestLine, huffman};

/// The lengths of the connection preface and of a frame header, in bytes.
const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;
/// The maximum frame payload that the gateway allows, in bytes.
const MAX_FRAME_SIZE: usize = 16 * 1024;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The max number of leading fields to inspect in a header block. A block starts with at most two HPACK table
/// size updates and five pseudo-headers.
const MAX_LEADING_FIELDS: usize = 7;

/// Tracks the frame boundaries of one connection.
#[derive(Debug)]
pub struct FrameRewriter {
    /// The number of upcoming bytes to pass through unchanged.
    passthrough: usize,
    /// The start of a frame, buffered until enough of the frame has arrived to inspect it.
    buffered: Vec<u8>,
}

/// Counts the requests, header bytes and frames in a chunk of input.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrameStats {
    pub requests: usize,
    pub bytes: usize,
    /// The total number of frames of any type.
    pub frames: usize,
}

impl Default for FrameRewriter {
    fn default() -> FrameRewriter {
        FrameRewriter {
            passthrough: PREFACE_LEN,
            buffered: Vec::new(),
        }
    }
}

impl FrameRewriter {
    /// Processes the next bytes from the client, and appends the input for the HTTP/2 parser to `out`.
    pub fn encode(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> FrameStats {
        let mut stats = FrameStats::default();
        while !bytes.is_empty() {
            let (passed, rest) = bytes.split_at(self.passthrough.min(bytes.len()));
            out.extend_from_slice(passed);
            self.passthrough -= passed.len();
            let (taken, rest) = rest.split_at(self.missing().min(rest.len()));
            self.buffered.extend_from_slice(taken);
            bytes = rest;
            if self.missing() == 0 {
                self.passthrough = FRAME_HEADER_LEN + payload_len(&self.buffered) - self.buffered.len();
                let frame = std::mem::take(&mut self.buffered);
                stats.frames += 1;
                if matches!(frame[3], HEADERS | CONTINUATION) {
                    stats.requests += usize::from(frame[3] == HEADERS);
                    stats.bytes += payload_len(&frame);
                }
                out.extend(with_encoded_path(&frame).unwrap_or(frame));
            }
        }
        stats
    }

    /// Returns how many more bytes are needed to inspect the current frame.
    fn missing(&self) -> usize {
        let needs_payload = self.buffered.len() >= FRAME_HEADER_LEN
            && self.buffered[3] == HEADERS
            && payload_len(&self.buffered) <= MAX_FRAME_SIZE;
        let payload = if needs_payload {
            payload_len(&self.buffered)
        } else {
            0
        };
        FRAME_HEADER_LEN + payload - self.buffered.len()
    }
}

fn payload_len(frame: &[u8]) -> usize {
    u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize
}

/// Returns the frame with its `:path` percent-encoded, or `None` if it needs no change. For frames other than
/// HEADERS, `frame` is only the frame header.
fn with_encoded_path(frame: &[u8]) -> Option<Vec<u8>> {
    let mut start = FRAME_HEADER_LEN;
    let mut end = frame.len();
    if frame[4] & PADDED != 0 {
        end = end.checked_sub(usize::from(*frame.get(start)?))?;
        start += 1;
    }
    if frame[4] & PRIORITY != 0 {
        start += 5;
    }
    let mut block = frame.get(start..end)?;
    find_path(&mut block)?;
    let before = &frame[..end - block.len()];
    let path = RequestLine::Path.encode(&read_string(&mut block)?)?;
    let mut changed = before.to_vec();
    write_length(path.len(), &mut changed);
    changed.extend(path);
    changed.extend_from_slice(&frame[end - block.len()..]);
    let payload = changed.len() - FRAME_HEADER_LEN;
    changed[..3].copy_from_slice(&(payload as u32).to_be_bytes()[1..]);
    (payload <= MAX_FRAME_SIZE).then_some(changed)
}

/// Advances `block` to the value of `:path`. Returns `None` if there is none, or if it uses the HPACK table.
fn find_path(block: &mut &[u8]) -> Option<()> {
    for _ in 0..MAX_LEADING_FIELDS {
        // The prefix length of the field's first integer, and whether a value follows.
        let (bits, has_value) = match *block.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(block, bits)?;
        if has_value {
            let is_path = match index {
                0 => read_string(block)? == b":path",
                index => matches!(index, 4 | 5),
            };
            if is_path {
                return (bits == 4).then_some(());
            }
            read_raw_string(block)?;
        }
    }
    None
}

fn read_string(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_coded = block.first()? & 0x80 != 0;
    let raw = read_raw_string(block)?;
    if is_coded {
        huffman::decode(raw)
    } else {
        Some(raw.to_vec())
    }
}

fn read_raw_string<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = read_integer(block, 7)?;
    block.split_off(..length)
}

/// Reads an HPACK integer whose prefix is the lowest `bits` of the first byte.
fn read_integer(block: &mut &[u8], bits: u32) -> Option<usize> {
    let full = (1 << bits) - 1;
    let mut number = usize::from(*block.split_off_first()?) & full;
    if number < full {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = *block.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Writes the length prefix of a string that is not Huffman-coded.
fn write_length(length: usize, out: &mut Vec<u8>) {
    let Some(mut rest) = length.checked_sub(0x7f) else {
        return out.push(length as u8);
    };
    out.push(0x7f);
    while rest >= 0x80 {
        out.push((rest & 0x7f) as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}
