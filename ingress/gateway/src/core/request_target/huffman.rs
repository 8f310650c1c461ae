//! Decodes the Huffman code of HTTP/2 headers (RFC 7541, 5.2). It is a canonical Huffman code, so the code
//! lengths define it fully.

/// The length in bits of each byte's code word (RFC 7541, appendix B).
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28,
    28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6,
    6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7,
    8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7,
    15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24,
    23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23,
    23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26,
    26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20,
    21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27,
    27, 27, 26,
];
const MAX_CODE_LENGTH: usize = 30;

struct Code {
    /// The number of code words of each length.
    counts: [usize; MAX_CODE_LENGTH + 1],
    /// All bytes, in the order of their code words.
    bytes: [u8; 256],
}

static CODE: Code = {
    let mut counts = [0; MAX_CODE_LENGTH + 1];
    let mut bytes = [0; 256];
    let mut length = 1;
    let mut next = 0;
    while length <= MAX_CODE_LENGTH {
        let mut byte = 0;
        while byte < LENGTHS.len() {
            if LENGTHS[byte] as usize == length {
                counts[length] += 1;
                bytes[next] = byte as u8;
                next += 1;
            }
            byte += 1;
        }
        length += 1;
    }
    Code { counts, bytes }
};

/// Decodes a Huffman-coded string. Returns `None` if the input is invalid.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len() * 2);
    // `word` holds the `length` bits read so far of the current code word. `first` is the lowest code word of
    // that length, and `index` is the position of its symbol in `CODE.bytes`.
    let mut word = 0;
    let mut length = 0;
    let mut first = 0;
    let mut index = 0;
    for byte in text {
        for shift in (0..8).rev() {
            word = (word << 1) | usize::from((byte >> shift) & 1);
            length += 1;
            let count = *CODE.counts.get(length)?;
            if word < first + count {
                decoded.push(CODE.bytes[index + word - first]);
                (word, length, first, index) = (0, 0, 0, 0);
            } else {
                (first, index) = ((first + count) << 1, index + count);
            }
        }
    }
    // The last byte must be padded with 1-bits.
    (length < 8 && word == (1 << length) - 1).then_some(decoded)
}
