//! Finds the lengths of the messages in a gRPC request body, so that limits apply before a message is
//! buffered or decoded.

/// The length of a gRPC message header: a compression flag and a big-endian `u32` length.
const HEADER_LEN: usize = 5;

#[derive(Debug, Default)]
pub struct Framing {
    header: [u8; HEADER_LEN],
    header_len: usize,
    /// The bytes of the current message that have not arrived yet.
    remaining: usize,
}

impl Framing {
    /// Advances `data` past the next message header, and returns the length in that header. Returns `None` if
    /// `data` ends first.
    pub fn next_length(&mut self, data: &mut &[u8]) -> Option<usize> {
        let skipped = self.remaining.min(data.len());
        self.remaining -= skipped;
        *data = &data[skipped..];
        while self.header_len < HEADER_LEN {
            self.header[self.header_len] = *data.split_off_first()?;
            self.header_len += 1;
        }
        let [_, length @ ..] = self.header;
        self.header_len = 0;
        self.remaining = u32::from_be_bytes(length) as usize;
        Some(self.remaining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_do_not_depend_on_how_the_body_is_split() {
        let lengths = [3, 0, 0, 300, 1];
        let message =
            |length: usize| [&[0][..], &(length as u32).to_be_bytes(), &vec![0xff; length]].concat();
        let body = lengths.map(message).concat();
        for size in 1..=body.len() {
            let mut framing = Framing::default();
            let mut found = Vec::new();
            for mut chunk in body.chunks(size) {
                found.extend(std::iter::from_fn(|| framing.next_length(&mut chunk)));
            }
            assert_eq!(found, lengths, "chunks of {size}");
        }
    }
}
