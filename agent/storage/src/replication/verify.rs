//! Compares unpacked files with the checksums that the source has sent, so that damage on the standby's disk
//! is never served.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::Mutex;

use crate::core::checksum::{self, Checksum};
use crate::core::path;
use crate::core::standby_index::Index;
use crate::error::Error;
use crate::io::connection::CancelCheck;
use crate::io::content::{self, Chunk};
use crate::io::root_dir::RootDir;
use crate::io::threads;

/// Verifies the files in `location`, into which the replicated directory `number` was restored. Fails with
/// [`Error::Damaged`] if a file's checksum differs from the one in `index`.
pub fn verify(
    index: &Index,
    number: usize,
    location: &Path,
    check_cancelled: CancelCheck,
) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    let (paths, expected): (Vec<&[u8]>, Vec<Checksum>) = index
        .dir_entries(number)
        .filter(|(_, id, file)| file.size > 0 && seen.insert(*id))
        .map(|(path, _, file)| (path, file.checksum))
        .unzip();
    let actual = read_checksums(&RootDir::open(location, "target")?, &paths, check_cancelled)?;
    let mut damaged = (0..paths.len()).filter(|file| actual[*file] != expected[*file]);
    let Some(first) = damaged.next() else {
        return Ok(());
    };
    let name = path::display(paths[first]);
    Err(Error::Damaged(match damaged.count() {
        0 => format!("{name} has a wrong checksum"),
        others => format!("{} files have a wrong checksum, such as {name}", others + 1),
    }))
}

fn read_checksums(
    dir: &RootDir,
    paths: &[&[u8]],
    check_cancelled: CancelCheck,
) -> Result<Vec<Checksum>, Error> {
    let mut entries = Vec::new();
    for path in paths {
        check_cancelled()?;
        let entry = dir.resolve(path).and_then(|handle| handle.stat());
        entries.push(entry.map_err(dir.error("read", path))?);
    }
    let files = paths.iter().zip(&entries).enumerate();
    let jobs: Vec<_> = files
        .flat_map(|(number, (path, entry))| content::jobs_for_file(number, path, entry))
        .collect();
    let checksums = Mutex::new(vec![0; paths.len()]);
    content::read(dir, &jobs, threads::max(), |job, chunk| match chunk {
        Chunk::Holes(_) => check_cancelled(),
        Chunk::Span { number, hashes, .. } => {
            let checksum = checksum::span_checksum(job.entry.stamp.size, number, hashes);
            checksums.lock()[job.file] ^= checksum;
            check_cancelled()
        }
        Chunk::Gone => Err(Error::Unsupported {
            path: path::display(job.path),
            reason: "another program changes it on the target",
        }),
    })?;
    Ok(checksums.into_inner())
}
