//! The target's side of a transfer: lists the directory's current contents, then applies the sender's changes.

pub mod apply;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use rustix::fs::{self, FlockOperation};
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite};

use self::apply::Target;
use crate::core::entry::{Tree, number_files};
use crate::core::path;
use crate::core::wire::{Body, Hashes, Have};
use crate::error::Error;
use crate::io::content::{self, Job, Piece};
use crate::io::folder::Folder;
use crate::io::link::{self, GoOn, Link, blocking};
use crate::io::scan::{Omitted, scan};
use crate::io::threads;
use crate::options::Options;

/// The delay between attempts to lock the directory. Retries are needed because a cancelled session holds the lock until its system call returns.
const LOCK_PAUSE: Duration = Duration::from_millis(20);
const LOCK_ATTEMPTS: u32 = 500;

/// Makes `dir` a copy of the directory that a [`Sender`](crate::Sender) sends. The directory must exist, and no other program may write to it. Its path must not contain a symbolic link.
///
/// **Everything in the directory is replaced.** Blocks that are already equal are not transferred.
///
/// Returns `Ok` after the sender's last pass, when the copy is identical and on disk. After an error, or if the future is dropped, the directory holds a mix of old and new data, which a later session can complete.
pub async fn receive(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    folder: &Path,
    options: Options,
) -> Result<(), Error> {
    let (link, mut pump) = link::connect(stream);
    let location = folder.to_path_buf();
    let result =
        blocking(move || serve(&link, &location, options).inspect_err(|error| link.report(error))).await?;
    pump.close().await;
    result
}

fn serve(link: &Link, location: &Path, options: Options) -> Result<(), Error> {
    let folder = Folder::open(location, "target")?;
    let go_on = || link.check();
    lock(&folder, &go_on)?;
    let mut target = Target::new(&folder, &go_on, options.keep_free);
    let (mut tree, Omitted { mounts, .. }) = scan(&folder, options.memory, || link.check())?;
    if let Some(path) = mounts.into_iter().next() {
        return Err(Error::Unsupported {
            path,
            reason: "it is a mount point on the target",
        });
    }
    for path in linked_to_outside(&tree) {
        target.apply(&path, Body::Remove(()))?;
        tree.remove(&path);
    }
    list(&folder, tree, link)?;
    loop {
        let (path, body) = link.receive()?;
        link.check()?;
        match body {
            Body::Sync(()) | Body::Finish(()) => {
                if options.is_durable {
                    target.sync()?;
                }
                if body == Body::Finish(()) {
                    return link.send(b"", Body::Finished(()));
                }
                link.send(b"", Body::Synced(()))?;
            }
            change => target.apply(&path, change)?,
        }
    }
}

/// Locks the directory against other sessions until it is closed.
pub fn lock(folder: &Folder, go_on: GoOn) -> Result<(), Error> {
    for _ in 0..LOCK_ATTEMPTS {
        match fs::flock(folder.root(), FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(LOCK_PAUSE),
            result => return result.map_err(folder.error("lock", b"")),
        }
        go_on()?;
    }
    Err(Error::Busy)
}

/// Returns the paths of files that also have a hard link outside the directory. A write to such a file would change data outside it.
fn linked_to_outside(tree: &Tree) -> Vec<Vec<u8>> {
    let numbers = number_files(tree);
    let mut names_inside = vec![0; tree.len()];
    for number in &numbers {
        names_inside[*number] += 1;
    }
    let shared = tree
        .iter()
        .zip(numbers)
        .filter(|((_, entry), number)| entry.has_other_names() && entry.links > names_inside[*number]);
    shared.map(|((path, _), _)| path.clone()).collect()
}

/// Sends all names and hashes to the sender. The hashes are computed from the files themselves, so they are correct after any crash.
fn list(folder: &Folder, tree: Tree, link: &Link) -> Result<(), Error> {
    let (mut jobs, mut files) = (Vec::new(), 0);
    for ((path, entry), number) in tree.iter().zip(number_files(&tree)) {
        let have = Have {
            file: number as u64,
            kind: entry.kind.clone(),
            size: entry.stamp.size,
        };
        link.send(path, Body::Have(have))?;
        if number == files {
            jobs.extend(content::jobs(number, path, entry));
            files += 1;
        }
    }
    list_hashes(folder, &jobs, link)
}

/// Sends the hashes of the listed files, and ends the listing.
pub fn list_hashes(folder: &Folder, jobs: &[Job], link: &Link) -> Result<(), Error> {
    content::read(folder, jobs, threads::max(), |job, piece| match piece {
        Piece::Holes(_) => link.check(),
        Piece::Span { number, hashes, .. } => {
            let hashes = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
            link.send(
                b"",
                Body::Hashes(Hashes {
                    file: job.file as u64,
                    span: number,
                    hashes,
                }),
            )
        }
        Piece::Gone => Err(Error::Unsupported {
            path: path::show(job.path),
            reason: "another program changes it on the target",
        }),
    })?;
    link.send(b"", Body::Listed(()))
}
