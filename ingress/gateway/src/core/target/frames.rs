//! Percent-encodes the request targets in the frames that an HTTP/2 client sends (RFC 9113, 4.1 and 6.2; RFC 7541, 6).
//!
//! This code changes a `:path` only if the client keeps it out of the HPACK table, as curl and all other users of nghttp2 do. Encoding
//! makes a path longer. In the table, the longer path would push out entries that the client still relies on. Anything that this code
//! does not understand passes unchanged.

use super::{Line, huffman};

/// Bytes of the connection preface, and of the head of a frame.
const PREFACE: usize = 24;
const HEAD: usize = 9;
/// The largest payload of a frame that the gateway allows, in bytes.
const LARGEST: usize = 16 * 1024;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// A request begins with at most two sizes of the table and five pseudo-headers.
const FIRST_FIELDS: usize = 7;

/// Follows the frames of one connection.
#[derive(Debug)]
pub struct Frames {
    /// How many of the next bytes pass unchanged.
    passing: usize,
    /// The start of a frame that cannot be judged yet.
    held: Vec<u8>,
}

/// The heads of requests among some frames.
#[derive(Clone, Copy, Debug, Default)]
pub struct Heads {
    pub requests: usize,
    pub bytes: usize,
    /// The number of all frames, with or without a head.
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
    /// Takes the next bytes from the client, and adds to `out` what the parser gets for them.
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

    /// How many more bytes are needed to judge the present frame.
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

/// The frame with its `:path` encoded. `None`: the frame needs no change. For frames other than HEADERS, `frame` is only the head.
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

/// Advances `block` to the value of a `:path` that stays out of the table.
fn find_path(block: &mut &[u8]) -> Option<()> {
    for _ in 0..FIRST_FIELDS {
        // The bits of the field's first number, and whether a value follows.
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

/// A number that begins in the lowest `bits` of the first byte.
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

/// Writes the length of a text without Huffman code.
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
