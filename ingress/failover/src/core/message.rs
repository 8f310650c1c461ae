//! Defines the format and the maximum size of a probe packet. See `message/parts.rs` for the optional parts.
//!
//! A packet consists of a header, the parts, and an HMAC-SHA256 (32 bytes) over both. Numbers are in network
//! byte order.
//!
//! The header has these fields: magic and version (4 bytes), sender u32, receiver u32, boot u64, sequence
//! u64, acknowledged boot u64, acknowledged sequence u64, hold time in microseconds u32, flags u8. Each part
//! has a kind (u8), a body length (u16) and a body. Every packet counts as a probe, whatever its parts.

pub mod parts;

use ring::hmac;

pub use parts::{Claim, ClaimResponse, Part, Tenure, Verdict};

use parts::{Reader, Writer};

/// "SKP" and the version of the format. A node ignores versions it does not know.
const MAGIC: [u8; 4] = *b"SKP\x03";
/// The position of the flags, which the kernel reads to choose the receiving socket.
pub const FLAGS_OFFSET: usize = 48;
pub const URGENT_FLAG: u8 = 1;
const QUERY_FLAG: u8 = 2;
const CALM_FLAG: u8 = 4;
const ALARM_FLAG: u8 = 8;
const HEAD_LEN: usize = FLAGS_OFFSET + 1;
const TAG_LEN: usize = 32;
/// The max length of a datagram. Every underlay carries this size without fragmentation.
pub const MAX_LEN: usize = 1232;
/// The max total length of a datagram's parts.
pub const MAX_PARTS_LEN: usize = MAX_LEN - HEAD_LEN - TAG_LEN;

/// The header of a datagram. It also acknowledges the receiver's latest datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Node index of the sender.
    pub sender: u32,
    /// Node index of the receiver. It prevents replays to other nodes.
    pub receiver: u32,
    /// A random, nonzero ID for this run of the sender's agent.
    pub boot: u64,
    /// The sequence number, which rises with each of the sender's datagrams.
    pub sequence: u64,
    /// The receiver's boot ID, from the latest datagram that the sender got from it. 0 if none has arrived.
    pub ack_boot: u64,
    /// The sequence number of the latest datagram that the sender got from the receiver.
    pub ack_sequence: u64,
    /// The time in microseconds from receiving the acknowledged datagram to sending this datagram.
    pub hold_us: u32,
    /// Whether the datagram wakes the receiver. Other datagrams wait for the receiver's next round.
    pub is_urgent: bool,
    /// Whether the sender asks for the receiver's suspects, ended tasks and addresses.
    pub is_query: bool,
    /// Whether the sender offers to exchange fewer probes (`detector/calm.rs`).
    pub is_calm: bool,
    /// Whether a close peer of the sender is late.
    pub is_alarm: bool,
}

/// One datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub envelope: Envelope,
    pub parts: Vec<Part>,
}

impl Message {
    /// Encodes and signs the message. Parts beyond [`MAX_PARTS_LEN`] are omitted, so the caller must check
    /// their length.
    pub fn seal(&self, key: &hmac::Key) -> Vec<u8> {
        let envelope = &self.envelope;
        let mut writer = Writer::default();
        writer.bytes(&MAGIC);
        writer.u32(envelope.sender);
        writer.u32(envelope.receiver);
        writer.u64(envelope.boot);
        writer.u64(envelope.sequence);
        writer.u64(envelope.ack_boot);
        writer.u64(envelope.ack_sequence);
        writer.u32(envelope.hold_us);
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = flag(envelope.is_urgent, URGENT_FLAG)
            | flag(envelope.is_query, QUERY_FLAG)
            | flag(envelope.is_calm, CALM_FLAG)
            | flag(envelope.is_alarm, ALARM_FLAG);
        writer.bytes(&[flags]);
        for part in &self.parts {
            let bytes = part.to_bytes();
            if writer.0.len() + bytes.len() + TAG_LEN <= MAX_LEN {
                writer.bytes(&bytes);
            }
        }
        let tag = hmac::sign(key, &writer.0);
        writer.bytes(tag.as_ref());
        writer.0
    }

    /// Verifies and decodes a datagram. Returns `None` if it is malformed or not signed with `key`. Skips
    /// parts of unknown kinds.
    pub fn open(key: &hmac::Key, bytes: &[u8]) -> Option<Self> {
        if bytes.len() > MAX_LEN {
            return None;
        }
        let (body, tag) = bytes.split_at_checked(bytes.len().checked_sub(TAG_LEN)?)?;
        if body.len() < HEAD_LEN {
            return None;
        }
        hmac::verify(key, body, tag).ok()?;
        let mut reader = Reader(body);
        if reader.take::<4>()? != MAGIC {
            return None;
        }
        let flags = *body.get(FLAGS_OFFSET)?;
        let envelope = Envelope {
            sender: reader.u32()?,
            receiver: reader.u32()?,
            boot: reader.u64()?,
            sequence: reader.u64()?,
            ack_boot: reader.u64()?,
            ack_sequence: reader.u64()?,
            hold_us: reader.u32()?,
            is_urgent: flags & URGENT_FLAG != 0,
            is_query: flags & QUERY_FLAG != 0,
            is_calm: flags & CALM_FLAG != 0,
            is_alarm: flags & ALARM_FLAG != 0,
        };
        let mut reader = Reader(body.get(HEAD_LEN..)?);
        let mut parts = Vec::new();
        while !reader.0.is_empty() {
            parts.extend(Part::read(&mut reader)?);
        }
        Some(Self { envelope, parts })
    }
}

#[cfg(test)]
mod tests;
