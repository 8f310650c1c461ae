//! Splits large session messages into chunks. At both ends of a stream, tonic keeps a buffer as large as the
//! largest message so far. A complete set of assignments lists all nodes, so without chunking the leader's
//! buffers would grow quadratically with the number of nodes.

use bytes::Bytes;
use prost::{DecodeError, Message};
use skep_model::MAX_MESSAGE_SIZE;

use super::wire::{Chunk, ManagerMessage, ManagerToNode};

/// Max size of one chunk, in bytes.
const MAX_CHUNK_SIZE: usize = 16 << 10;

/// Manager side: splits a message into chunks if it is large. Unsplit messages may be sent between the
/// chunks, but chunks of different messages must not be interleaved.
pub fn split(message: ManagerMessage) -> Vec<ManagerMessage> {
    if message.encoded_len() <= MAX_CHUNK_SIZE {
        return vec![message];
    }
    let mut rest = Bytes::from(
        ManagerToNode {
            message: Some(message),
        }
        .encode_to_vec(),
    );
    let mut chunks = Vec::new();
    while !rest.is_empty() {
        chunks.push(ManagerMessage::Chunk(Chunk {
            bytes: rest.split_to(MAX_CHUNK_SIZE.min(rest.len())),
            is_last: rest.is_empty(),
        }));
    }
    chunks
}

#[derive(Debug, thiserror::Error)]
pub enum ChunkError {
    #[error("the manager sent a message of more than {MAX_MESSAGE_SIZE} bytes")]
    TooLarge,
    #[error("a message of the manager does not decode: {0}")]
    Decode(DecodeError),
}

/// Node side: buffers the chunks of the message that is being received.
#[derive(Default)]
pub struct Reassembler(Vec<u8>);

impl Reassembler {
    /// Returns the complete message once it is available. Returns `None` if more chunks follow, or if only
    /// later versions know this kind of message.
    ///
    /// # Errors
    /// Fails if the reassembled message is too large or cannot be decoded.
    pub fn push(&mut self, message: ManagerToNode) -> Result<Option<ManagerMessage>, ChunkError> {
        let Some(ManagerMessage::Chunk(chunk)) = message.message else {
            return Ok(message.message);
        };
        if self.0.len() + chunk.bytes.len() > MAX_MESSAGE_SIZE {
            return Err(ChunkError::TooLarge);
        }
        self.0.extend_from_slice(&chunk.bytes);
        if !chunk.is_last {
            return Ok(None);
        }
        let complete = ManagerToNode::decode(&std::mem::take(&mut self.0)[..]);
        Ok(complete.map_err(ChunkError::Decode)?.message)
    }
}

#[cfg(test)]
mod tests {
    use skep_model::SecretOrConfigAssignment;

    use super::*;

    fn content(len: usize) -> ManagerMessage {
        ManagerMessage::Content(SecretOrConfigAssignment {
            data: vec![7; len].into(),
            ..SecretOrConfigAssignment::default()
        })
    }

    fn receive(messages: Vec<ManagerMessage>) -> Result<Vec<ManagerMessage>, ChunkError> {
        let mut reassembler = Reassembler::default();
        let received = messages.into_iter().filter_map(|message| {
            let bytes = ManagerToNode {
                message: Some(message),
            }
            .encode_to_vec();
            assert!(bytes.len() < MAX_CHUNK_SIZE + 16);
            reassembler
                .push(ManagerToNode::decode(&bytes[..]).unwrap())
                .transpose()
        });
        received.collect()
    }

    #[test]
    fn messages_of_all_sizes_round_trip_in_chunks() {
        let sizes =
            (MAX_CHUNK_SIZE - 16..=MAX_CHUNK_SIZE).chain(2 * MAX_CHUNK_SIZE - 16..=2 * MAX_CHUNK_SIZE);
        let messages: Vec<_> = sizes.map(content).collect();
        assert!(receive(messages.iter().cloned().flat_map(split).collect()).unwrap() == messages);
    }

    #[test]
    fn small_message_may_interleave_with_chunks() {
        let mut messages = split(content(3 * MAX_CHUNK_SIZE));
        messages.insert(1, content(1));
        assert!(receive(messages).unwrap() == [content(1), content(3 * MAX_CHUNK_SIZE)]);
    }

    #[test]
    fn reassembly_size_is_limited() {
        assert!(matches!(
            receive(split(content(MAX_MESSAGE_SIZE))),
            Err(ChunkError::TooLarge)
        ));
    }
}
