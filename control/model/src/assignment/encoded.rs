//! Pre-encoded assignments. The leader sends most assignments to many nodes, so it encodes each one once and
//! copies the bytes into each message. This works because in protobuf, concatenating two encoded sets gives
//! the encoding of their union.

use std::fmt;

use prost::encoding::{WireType, decode_varint, encode_key, encode_varint};

/// An encoded set with a single assignment. This is one protobuf map entry: the map's tag, a length, the key
/// as field 1, and the assignment as field 2.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EncodedAssignment(pub(super) Box<[u8]>);

impl EncodedAssignment {
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the map's tag and the encoded key field, or `None` if the bytes are not a map entry.
    fn tag_and_key(&self) -> Option<(u32, &[u8])> {
        let mut rest = &self.0[..];
        let tag = u32::try_from(decode_varint(&mut rest).ok()? >> 3).ok()?;
        decode_varint(&mut rest).ok()?;
        let entry = rest;
        // Protobuf omits field 1, the key, if the key is empty.
        if rest.is_empty() || decode_varint(&mut rest).ok()? >> 3 != 1 {
            return Some((tag, &[]));
        }
        let key_len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        Some((tag, entry.get(..entry.len() - rest.len() + key_len)?))
    }
}

/// Pre-encoded entries for the sets `put` and `removed` of [`super::AssignmentChanges`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EncodedChanges {
    pub(super) put: Vec<u8>,
    pub(super) removed: Vec<u8>,
}

impl EncodedChanges {
    /// Adds the change from `old` to `new`, which must have the same key. `None` means that the assignment is
    /// absent.
    pub fn add(&mut self, old: Option<&EncodedAssignment>, new: Option<&EncodedAssignment>) {
        match (old, new) {
            (_, Some(assignment)) if old != new => self.put.extend_from_slice(&assignment.0),
            (Some(assignment), None) => {
                let (tag, key) = assignment
                    .tag_and_key()
                    .expect("an encoded item is an entry of a map");
                encode_key(tag, WireType::LengthDelimited, &mut self.removed);
                encode_varint(key.len() as u64, &mut self.removed);
                self.removed.extend_from_slice(key);
            }
            _ => {}
        }
    }
}

/// Leaves out the bytes, because a task's assignment can contain a registry password.
impl fmt::Debug for EncodedChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "EncodedChanges({} and {} bytes)",
            self.put.len(),
            self.removed.len()
        )
    }
}
