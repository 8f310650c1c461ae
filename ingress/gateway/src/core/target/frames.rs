//! Percent-encodes the request targets in the frames that an HTTP/2 client sends (RFC 9113, 4.1 and 6.2; RFC 7541, 6).
//!
//! This code changes a `:path` only if the client keeps it out of the HPACK table, as curl and all other users of nghttp2 do. Encoding
//! makes a path longer. In the table, the longer path would push out entries that the client still relies on. Anything that this code
//! does not understand passes unchanged.

use super::{Line, huffman};

/// The lengths of the connection preface and of a frame header, in bytes.
const PREFACE: usize = 24;
const HEAD: usize = 9;
/// The maximum frame payload that the gateway allows, in bytes.
const LARGEST: usize = 16 * 1024;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// A header block starts with at most two HPACK table size updates and five pseudo-headers.
const FIRST_FIELDS: usize = 7;

/// Tracks the frame boundaries of one connection.
#[derive(Debug)]
pub struct Frames {
    /// The number of upcoming bytes to pass through unchanged.
    passing: usize,
    /// The start of a frame, buffered until enough of the frame has arrived to inspect it.
    held: Vec<u8>,
}

/// Counts the requests, header bytes and frames in a chunk of input.
#[derive(Clone, Copy, Debug, Default)]
pub struct Heads {
    pub requests: usize,
    pub bytes: usize,
    /// The total number of frames of any type.
    pub frames: usize,
}

impl Default for Frames {
    fn default() -> Frames {
        Frames {
            passing: PREFACE,
            held: Vec::new(),
        }
    }
}

impl Frames {
    /// Processes the next bytes from the client, and appends the input for the HTTP/2 parser to `out`.
    pub fn encode(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> Heads {
        let mut heads = Heads::default();
        while !bytes.is_empty() {
            let (passed, rest) = bytes.split_at(self.passing.min(bytes.len()));
            out.extend_from_slice(passed);
            self.passing -= passed.len();
            let (taken, rest) = rest.split_at(self.missing().min(rest.len()));
            self.held.extend_from_slice(taken);
            bytes = rest;
            if self.missing() == 0 {
                self.passing = HEAD + length(&self.held) - self.held.len();
                let frame = std::mem::take(&mut self.held);
                heads.frames += 1;
                if matches!(frame[3], HEADERS | CONTINUATION) {
                    heads.requests += usize::from(frame[3] == HEADERS);
                    heads.bytes += length(&frame);
                }
                out.extend(with_encoded_path(&frame).unwrap_or(frame));
            }
        }
        heads
    }

    /// Returns how many more bytes are needed to inspect the current frame.
    fn missing(&self) -> usize {
        let is_needed_whole =
            self.held.len() >= HEAD && self.held[3] == HEADERS && length(&self.held) <= LARGEST;
        let payload = if is_needed_whole { length(&self.held) } else { 0 };
        HEAD + payload - self.held.len()
    }
}

fn length(frame: &[u8]) -> usize {
    u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize
}

/// Returns the frame with its `:path` percent-encoded, or `None` if it needs no change. For frames other than HEADERS, `frame` is only the frame header.
fn with_encoded_path(frame: &[u8]) -> Option<Vec<u8>> {
    let (mut start, mut end) = (HEAD, frame.len());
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
    let path = Line::Path.encode(&text(&mut block)?)?;
    let mut changed = before.to_vec();
    write_length(path.len(), &mut changed);
    changed.extend(path);
    changed.extend_from_slice(&frame[end - block.len()..]);
    let payload = changed.len() - HEAD;
    changed[..3].copy_from_slice(&(payload as u32).to_be_bytes()[1..]);
    (payload <= LARGEST).then_some(changed)
}

/// Advances `block` to the value of `:path`. Returns `None` if there is none, or if it uses the HPACK table.
fn find_path(block: &mut &[u8]) -> Option<()> {
    for _ in 0..FIRST_FIELDS {
        // The prefix length of the field's first integer, and whether a value follows.
        let (bits, has_value) = match *block.first()? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = number(block, bits)?;
        if has_value {
            let is_path = match index {
                0 => text(block)? == b":path",
                index => matches!(index, 4 | 5),
            };
            if is_path {
                return (bits == 4).then_some(());
            }
            raw_text(block)?;
        }
    }
    None
}

fn text(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_coded = block.first()? & 0x80 != 0;
    let raw = raw_text(block)?;
    if is_coded {
        huffman::decode(raw)
    } else {
        Some(raw.to_vec())
    }
}

fn raw_text<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = number(block, 7)?;
    block.split_off(..length)
}

/// Reads an HPACK integer whose prefix is the lowest `bits` of the first byte.
fn number(block: &mut &[u8], bits: u32) -> Option<usize> {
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
