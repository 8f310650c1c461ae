//! Compares unpacked files with the checksums that the source has sent, so that damage on the standby's disk is never served.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::Mutex;

use crate::core::checksum::{self, Checksum};
use crate::core::index::Index;
use crate::core::path;
use crate::error::Error;
use crate::io::content::{self, Piece};
use crate::io::folder::Folder;
use crate::io::link::GoOn;
use crate::io::threads;

/// Reads all files in `location`, which contains the restored directory with this number. Fails with [`Error::Damaged`] if any checksum differs.
pub fn verify(index: &Index, number: usize, location: &Path, go_on: GoOn) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    let (paths, expected): (Vec<&[u8]>, Vec<Checksum>) = index
        .of_folder(number)
        .filter(|(_, id, file)| file.size > 0 && seen.insert(*id))
        .map(|(path, _, file)| (path, file.checksum))
        .unzip();
    let actual = read_checksums(&Folder::open(location, "target")?, &paths, go_on)?;
    let mut damaged = (0..paths.len()).filter(|file| actual[*file] != expected[*file]);
    let Some(first) = damaged.next() else {
        return Ok(());
    };
    let name = path::show(paths[first]);
    Err(Error::Damaged(match damaged.count() {
        0 => format!("{name} has a wrong checksum"),
        others => format!("{} files have a wrong checksum, such as {name}", others + 1),
    }))
}

fn read_checksums(folder: &Folder, paths: &[&[u8]], go_on: GoOn) -> Result<Vec<Checksum>, Error> {
    let mut entries = Vec::new();
    for path in paths {
        go_on()?;
        let entry = folder.find(path).and_then(|handle| handle.stat());
        entries.push(entry.map_err(folder.error("read", path))?);
    }
    let files = paths.iter().zip(&entries).enumerate();
    let jobs: Vec<_> = files
        .flat_map(|(number, (path, entry))| content::jobs(number, path, entry))
        .collect();
    let checksums = Mutex::new(vec![0; paths.len()]);
    content::read(folder, &jobs, threads::max(), |job, piece| match piece {
        Piece::Holes(_) => go_on(),
        Piece::Span { number, hashes, .. } => {
            let checksum = checksum::of_span(job.entry.stamp.size, number, hashes);
            checksums.lock()[job.file] ^= checksum;
            go_on()
        }
        Piece::Gone => Err(Error::Unsupported {
            path: path::show(job.path),
            reason: "another program changes it on the target",
        }),
    })?;
    Ok(checksums.into_inner())
}
