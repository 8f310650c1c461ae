//! The hashes of a file's blocks, and which blocks differ.
//!
//! Databases write pages in place, so blocks have fixed boundaries. With blocks of 16 KiB, a change of 1 % of
//! the 8 KiB pages sends 2 % of the file. Files are read 64 blocks at a time. Such a group of blocks is
//! called a *span*.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

/// The size of a block in bytes.
pub const BLOCK_SIZE: usize = 16 << 10;
pub const BLOCKS_PER_SPAN: usize = 64;
/// The size in bytes of a span, the group of blocks that is read at once.
pub const SPAN_SIZE: u64 = (BLOCK_SIZE * BLOCKS_PER_SPAN) as u64;

/// The first 128 bits of BLAKE3.
pub type Hash = u128;
/// The placeholder hash of a block that lies entirely in a hole of a sparse file.
pub const HOLE: Hash = 0;
/// The placeholder hash of a block with unknown contents. It differs from every real hash.
const UNKNOWN: Hash = 1;
/// The placeholder hash of a block that was not read because it is unchanged. [`BlockHashes::fill_unread`]
/// replaces this value.
pub const UNREAD: Hash = 2;
/// The hash of a full block of zeros.
pub static ZEROS: LazyLock<Hash> = LazyLock::new(|| hash(&[0; BLOCK_SIZE]));

pub fn hash(data: &[u8]) -> Hash {
    let mut first = [0; 16];
    first.copy_from_slice(&blake3::hash(data).as_bytes()[..16]);
    Hash::from_le_bytes(first)
}

/// A set of blocks of a file. Maps each span number to a bitmap with one bit per block.
pub type BlockBitmap = BTreeMap<u64, u64>;

/// Returns the blocks that cover this byte range, as entries of [`BlockBitmap`].
pub fn bitmap_entries(bytes: &Range<u64>) -> impl Iterator<Item = (u64, u64)> + use<> {
    const WIDTH: u64 = BLOCKS_PER_SPAN as u64;
    let first = bytes.start / BLOCK_SIZE as u64;
    let end = bytes.end.div_ceil(BLOCK_SIZE as u64);
    (first / WIDTH..end.div_ceil(WIDTH)).map(move |span| {
        let below = first.saturating_sub(span * WIDTH);
        let above = ((span + 1) * WIDTH).saturating_sub(end);
        (span, (u64::MAX << below) & (u64::MAX >> above))
    })
}

/// Marks the blocks that cover this byte range.
pub fn mark(marks: &mut BlockBitmap, bytes: &Range<u64>) {
    bitmap_entries(bytes).for_each(|(span, bits)| *marks.entry(span).or_default() |= bits);
}

/// Returns the total size of the marked blocks, in bytes.
pub fn marked_bytes<'a>(bits: impl IntoIterator<Item = &'a u64>) -> u64 {
    bits.into_iter()
        .map(|bits| u64::from(bits.count_ones()) * BLOCK_SIZE as u64)
        .sum()
}

/// The block hashes of one file, by span number. Holes at the end of a span, and spans that are entirely a
/// hole, take no memory.
#[derive(Debug, Default)]
pub struct BlockHashes(BTreeMap<u64, Vec<Hash>>);

impl BlockHashes {
    /// Returns the hashes of a span, with each [`UNREAD`] replaced by the stored hash.
    pub fn fill_unread(&self, span: u64, hashes: &[Hash]) -> Vec<Hash> {
        let stored = self.0.get(&span).map_or(&[][..], Vec::as_slice);
        let complete = |(block, hash): (usize, &Hash)| match *hash {
            UNREAD => stored.get(block).copied().unwrap_or(HOLE),
            hash => hash,
        };
        hashes.iter().enumerate().map(complete).collect()
    }

    /// Stores the hashes of a span, and returns the earlier ones.
    pub fn replace(&mut self, span: u64, hashes: &[Hash]) -> Vec<Hash> {
        let old = match hashes.iter().rposition(|hash| *hash != HOLE) {
            Some(last) => self.0.insert(span, hashes[..=last].to_vec()),
            None => self.0.remove(&span),
        };
        old.unwrap_or_default()
    }

    /// Turns spans into holes. Returns whether any of them had data.
    pub fn clear(&mut self, spans: Range<u64>) -> bool {
        self.0.extract_if(spans, |_, _| true).count() > 0
    }

    /// Updates the hashes after an `ftruncate`. Both sizes are in bytes.
    pub fn resize(&mut self, from: u64, to: u64) {
        let common_size = from.min(to);
        self.clear(common_size.div_ceil(SPAN_SIZE)..u64::MAX);
        let Some(hashes) = self.0.get_mut(&(common_size / SPAN_SIZE)) else {
            return;
        };
        let rest = (common_size % SPAN_SIZE) as usize;
        hashes.truncate(rest.div_ceil(BLOCK_SIZE));
        // The block at the end of the shorter size was truncated or extended with zeros, so its hash is no
        // longer known.
        if let Some(boundary) = hashes.get_mut(rest / BLOCK_SIZE).filter(|hash| **hash != HOLE) {
            *boundary = UNKNOWN;
        }
    }

    /// The numbers and hashes of the spans that have data.
    pub fn spans(&self) -> impl Iterator<Item = (u64, &[Hash])> {
        self.0.iter().map(|(span, hashes)| (*span, hashes.as_slice()))
    }

    /// The bytes of memory that the hashes take.
    pub fn memory(&self) -> u64 {
        self.0.values().map(|hashes| span_memory(hashes)).sum()
    }
}

pub fn span_memory(hashes: &[Hash]) -> u64 {
    match hashes.len() {
        0 => 0,
        count => 80 + 16 * count as u64,
    }
}

/// The content to write to a run of blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockContent {
    Data,
    /// Zeros that take space on the disk. PostgreSQL reserves space for its log in this way.
    Zeros,
    Hole,
}

/// The runs of blocks in a span whose hashes differ. A missing old hash counts as a hole.
pub fn differences(old: &[Hash], new: &[Hash]) -> Vec<(Range<usize>, BlockContent)> {
    let mut runs: Vec<(Range<usize>, BlockContent)> = Vec::new();
    for (block, &hash) in new.iter().enumerate() {
        let content = match hash {
            _ if hash == old.get(block).copied().unwrap_or(HOLE) => continue,
            HOLE => BlockContent::Hole,
            _ if hash == *ZEROS => BlockContent::Zeros,
            _ => BlockContent::Data,
        };
        match runs.last_mut() {
            Some((run, last)) if run.end == block && *last == content => run.end += 1,
            _ => runs.push((block..block + 1, content)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_cover_all_overlapping_blocks() {
        let block = BLOCK_SIZE as u64;
        let marks = |bytes| bitmap_entries(&bytes).collect::<Vec<_>>();
        assert_eq!(marks(block - 1..2 * block), [(0, 0b11)]);
        assert_eq!(
            marks(SPAN_SIZE - 1..2 * SPAN_SIZE + 1),
            [(0, 1 << 63), (1, u64::MAX), (2, 1)]
        );
    }

    #[test]
    fn an_unread_block_keeps_its_hash() {
        let mut blocks = BlockHashes::default();
        blocks.replace(0, &[7, 8]);
        assert_eq!(blocks.fill_unread(0, &[UNREAD, 9, UNREAD]), [7, 9, HOLE]);
    }

    #[test]
    fn adjacent_blocks_of_same_kind_are_merged() {
        let runs = differences(&[5, 6, 7, 8, 9], &[5, 2, 3, HOLE, *ZEROS, HOLE, 4]);
        let expected = [
            (1..3, BlockContent::Data),
            (3..4, BlockContent::Hole),
            (4..5, BlockContent::Zeros),
            (6..7, BlockContent::Data),
        ];
        assert_eq!(runs, expected);
    }

    #[test]
    fn truncated_and_regrown_block_is_unknown() {
        let mut blocks = BlockHashes::default();
        blocks.replace(0, &[5, 6, 7]);
        blocks.replace(1, &[8]);
        blocks.resize(2 * SPAN_SIZE, BLOCK_SIZE as u64 + 1);
        blocks.resize(BLOCK_SIZE as u64 + 1, 2 * SPAN_SIZE);
        assert_eq!(blocks.replace(0, &[]), [5, UNKNOWN]);
        assert_eq!(blocks.memory(), 0);
    }
}
