//! Makes backups of many small files faster, without changing what is stored.
//!
//! `rustic_core` computes the tables of its content-defined chunker again for each file, which takes longer than
//! storing a small file. But that chunker never splits such a file, so the fixed-size chunker gives the same result.
//! The library has one chunker for a whole backup. So a *draft* first stores the large files, and the real backup
//! takes their chunks from it, as from a parent snapshot. Neither the draft's snapshot nor the other chunker's
//! setting reaches the storage.

use rustic_core::ConfigOptions;
use rustic_core::repofile::{Chunker, ConfigFile};
use skep_storage::backups::source_files::SourceFile;

/// With fewer small files, the draft costs more than it saves, because the index is read again after it.
const MIN_COUNT: usize = 500;

/// The size from which the content-defined chunker may split a file, or `None` if a draft does not pay.
pub fn size_limit(config: &ConfigFile, files: &[SourceFile]) -> Option<u64> {
    let limit = config.chunk_min_size() as u64;
    let is_small = |file: &&SourceFile| file.entry.kind.is_file() && file.entry.stamp.size < limit;
    // The library changes no setting of a repository that is append-only.
    let is_possible = config.chunker() == Chunker::Rabin && config.append_only != Some(true);
    (is_possible && files.iter().filter(is_small).count() >= MIN_COUNT).then_some(limit)
}

pub fn fixed_size_chunker() -> ConfigOptions {
    ConfigOptions::default().set_chunker(Chunker::FixedSize)
}
