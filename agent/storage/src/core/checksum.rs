//! The checksum of a file's contents, derived from the hashes of its blocks. The source already has these
//! hashes, so it needs no extra reads to compute the checksum.
//!
//! A file's checksum is the XOR of the checksums of its spans, so threads can read the spans in any order.
//! Holes and blocks of zeros count as the same, because file systems differ in where they keep holes. The
//! checksum detects damage, but not an attacker.

use super::blocks::{self, BLOCK_SIZE, HOLE, Hash, SPAN_SIZE, ZEROS};

pub type Checksum = u64;

/// The checksum of one span of a file with `size` bytes. It is 0 if the span has only zeros.
pub fn span_checksum(size: u64, span: u64, hashes: &[Hash]) -> Checksum {
    let mut bytes = Vec::new();
    for (offset, hash) in (span * SPAN_SIZE..size).step_by(BLOCK_SIZE).zip(hashes) {
        if *hash != HOLE && *hash != hash_of_zeros(size - offset) {
            bytes.extend(offset.to_le_bytes());
            bytes.extend(hash.to_le_bytes());
        }
    }
    match bytes.is_empty() {
        true => 0,
        false => blocks::hash(&bytes) as Checksum,
    }
}

/// The hash of a block of zeros that begins `remaining` bytes before the end of its file.
fn hash_of_zeros(remaining: u64) -> Hash {
    match remaining < BLOCK_SIZE as u64 {
        true => blocks::hash(&[0; BLOCK_SIZE][..remaining as usize]),
        false => *ZEROS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 2 * BLOCK_SIZE as u64 + 3;

    #[test]
    fn holes_and_zeros_have_the_same_checksum() {
        let zeros = [*ZEROS, 7, blocks::hash(&[0; 3])];
        assert_eq!(span_checksum(SIZE, 0, &zeros), span_checksum(SIZE, 0, &[HOLE, 7]));
        assert_eq!(span_checksum(SIZE, 0, &[*ZEROS]), 0);
    }

    #[test]
    fn checksum_depends_on_block_offset() {
        assert_ne!(
            span_checksum(SIZE, 0, &[7, HOLE]),
            span_checksum(SIZE, 0, &[HOLE, 7])
        );
        assert_ne!(
            span_checksum(2 * SPAN_SIZE, 0, &[7]),
            span_checksum(2 * SPAN_SIZE, 1, &[7])
        );
    }
}
