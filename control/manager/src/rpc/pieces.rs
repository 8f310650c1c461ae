//! Splits large session messages into chunks. At both ends of a stream, tonic keeps a buffer as large as the largest message so far. A complete set of assignments lists all nodes, so without chunking the leader's buffers would grow quadratically with the number of nodes.

use bytes::Bytes;
use prost::{DecodeError, Message};
use skep_model::MAX_MESSAGE;

use super::wire::{Chunk, ManagerMessage, ManagerToNode};

/// Max size of one chunk, in bytes.
const PIECE: usize = 16 << 10;

/// Manager side: splits a message into chunks if it is large. Unsplit messages may be sent between the chunks, but chunks of different messages must not be interleaved.
pub fn cut(word: ManagerMessage) -> Vec<ManagerMessage> {
    if word.encoded_len() <= PIECE {
        return vec![word];
    }
    let mut rest = Bytes::from(ManagerToNode { message: Some(word) }.encode_to_vec());
    let mut pieces = Vec::new();
    while !rest.is_empty() {
        pieces.push(ManagerMessage::Chunk(Chunk {
            bytes: rest.split_to(PIECE.min(rest.len())),
            is_last: rest.is_empty(),
        }));
    }
    pieces
}

#[derive(Debug, thiserror::Error)]
pub enum PieceError {
    #[error("the manager sent a message of more than {MAX_MESSAGE} bytes")]
    TooLarge,
    #[error("a message of the manager does not decode: {0}")]
    Decode(DecodeError),
}

/// Node side: buffers the chunks of the message that is being received.
#[derive(Default)]
pub struct Pieces(Vec<u8>);

impl Pieces {
    /// Returns the complete message once it is available. Returns `None` if more chunks follow, or if only later versions know this kind of message.
    ///
    /// # Errors
    /// Fails if the reassembled message is too large or cannot be decoded.
    pub fn join(&mut self, message: ManagerToNode) -> Result<Option<ManagerMessage>, PieceError> {
        let Some(ManagerMessage::Chunk(piece)) = message.message else {
            return Ok(message.message);
        };
        if self.0.len() + piece.bytes.len() > MAX_MESSAGE {
            return Err(PieceError::TooLarge);
        }
        self.0.extend_from_slice(&piece.bytes);
        if !piece.is_last {
            return Ok(None);
        }
        let whole = ManagerToNode::decode(&std::mem::take(&mut self.0)[..]);
        Ok(whole.map_err(PieceError::Decode)?.message)
    }
}

#[cfg(test)]
mod tests {
    use skep_model::PayloadItem;

    use super::*;

    fn content(len: usize) -> ManagerMessage {
        ManagerMessage::Content(PayloadItem {
            data: vec![7; len].into(),
            ..PayloadItem::default()
        })
    }

    fn receive(words: Vec<ManagerMessage>) -> Result<Vec<ManagerMessage>, PieceError> {
        let mut pieces = Pieces::default();
        let received = words.into_iter().filter_map(|word| {
            let bytes = ManagerToNode { message: Some(word) }.encode_to_vec();
            assert!(bytes.len() < PIECE + 16);
            pieces
                .join(ManagerToNode::decode(&bytes[..]).unwrap())
                .transpose()
        });
        received.collect()
    }

    #[test]
    fn words_of_all_sizes_arrive_in_small_messages() {
        let sizes = (PIECE - 16..=PIECE).chain(2 * PIECE - 16..=2 * PIECE);
        let words: Vec<_> = sizes.map(content).collect();
        assert!(receive(words.iter().cloned().flat_map(cut).collect()).unwrap() == words);
    }

    #[test]
    fn a_whole_word_may_pass_the_pieces_of_another() {
        let mut words = cut(content(3 * PIECE));
        words.insert(1, content(1));
        assert!(receive(words).unwrap() == [content(1), content(3 * PIECE)]);
    }

    #[test]
    fn pieces_cannot_fill_the_memory_of_a_node() {
        assert!(matches!(
            receive(cut(content(MAX_MESSAGE))),
            Err(PieceError::TooLarge)
        ));
    }
}
