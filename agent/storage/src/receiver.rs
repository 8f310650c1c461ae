//! The target's side of a transfer: lists the directory's current contents, then applies the sender's
//! changes.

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
use crate::core::wire::{Body, Hashes, ListEntry};
use crate::error::Error;
use crate::io::connection::{self, CancelCheck, Connection, run_blocking};
use crate::io::content::{self, Chunk, Job};
use crate::io::root_dir::RootDir;
use crate::io::scan::{Omitted, scan};
use crate::io::threads;
use crate::options::Options;

/// The delay between attempts to lock the directory. Retries are needed because a cancelled session holds the
/// lock until its system call returns.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);
const LOCK_ATTEMPTS: u32 = 500;

/// Makes `dir` a copy of the directory that a [`Sender`](crate::Sender) sends. The directory must exist, and
/// no other program may write to it. Its path must not contain a symbolic link.
///
/// **Everything in the directory is replaced.** Blocks that are already equal are not transferred.
///
/// Returns `Ok` after the sender's last pass, when the copy is identical and on disk. After an error, or if
/// the future is dropped, the directory holds a mix of old and new data, which a later session can complete.
pub async fn receive(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    dir: &Path,
    options: Options,
) -> Result<(), Error> {
    let (conn, mut io_task) = connection::connect(stream);
    let location = dir.to_path_buf();
    let result =
        run_blocking(move || serve(&conn, &location, options).inspect_err(|error| conn.send_error(error)))
            .await?;
    io_task.close().await;
    result
}

fn serve(conn: &Connection, location: &Path, options: Options) -> Result<(), Error> {
    let dir = RootDir::open(location, "target")?;
    let check_cancelled = || conn.check();
    lock(&dir, &check_cancelled)?;
    let mut target = Target::new(&dir, &check_cancelled, options.keep_free);
    let (mut tree, Omitted { mounts, .. }) = scan(&dir, options.memory, || conn.check())?;
    if let Some(path) = mounts.into_iter().next() {
        return Err(Error::Unsupported {
            path,
            reason: "it is a mount point on the target",
        });
    }
    for path in externally_linked_paths(&tree) {
        target.apply(&path, Body::Remove(()))?;
        tree.remove(&path);
    }
    send_listing(&dir, tree, conn)?;
    loop {
        let (path, body) = conn.receive()?;
        conn.check()?;
        match body {
            Body::Sync(()) | Body::Finish(()) => {
                if options.is_durable {
                    target.sync()?;
                }
                if body == Body::Finish(()) {
                    return conn.send(b"", Body::Finished(()));
                }
                conn.send(b"", Body::Synced(()))?;
            }
            change => target.apply(&path, change)?,
        }
    }
}

/// Locks the directory against other sessions until it is closed.
pub fn lock(dir: &RootDir, check_cancelled: CancelCheck) -> Result<(), Error> {
    for _ in 0..LOCK_ATTEMPTS {
        match fs::flock(dir.root(), FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => std::thread::sleep(LOCK_RETRY_DELAY),
            result => return result.map_err(dir.error("lock", b"")),
        }
        check_cancelled()?;
    }
    Err(Error::Busy)
}

/// Returns the paths of files that also have a hard link outside the directory. A write to such a file would
/// change data outside it.
fn externally_linked_paths(tree: &Tree) -> Vec<Vec<u8>> {
    let numbers = number_files(tree);
    let mut names_inside = vec![0; tree.len()];
    for number in &numbers {
        names_inside[*number] += 1;
    }
    let shared = tree
        .iter()
        .zip(numbers)
        .filter(|((_, entry), number)| entry.is_hard_linked() && entry.links > names_inside[*number]);
    shared.map(|((path, _), _)| path.clone()).collect()
}

/// Sends all names and hashes to the sender. The hashes are computed from the files themselves, so they are
/// correct after any crash.
fn send_listing(dir: &RootDir, tree: Tree, conn: &Connection) -> Result<(), Error> {
    let mut jobs = Vec::new();
    let mut files = 0;
    for ((path, entry), number) in tree.iter().zip(number_files(&tree)) {
        let list_entry = ListEntry {
            file: number as u64,
            kind: entry.kind.clone(),
            size: entry.stamp.size,
        };
        conn.send(path, Body::ListEntry(list_entry))?;
        if number == files {
            jobs.extend(content::jobs_for_file(number, path, entry));
            files += 1;
        }
    }
    send_hashes(dir, &jobs, conn)
}

/// Sends the hashes of the listed files, and ends the listing.
pub fn send_hashes(dir: &RootDir, jobs: &[Job], conn: &Connection) -> Result<(), Error> {
    content::read(dir, jobs, threads::max(), |job, chunk| match chunk {
        Chunk::Holes(_) => conn.check(),
        Chunk::Span { number, hashes, .. } => {
            let hashes = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
            conn.send(
                b"",
                Body::Hashes(Hashes {
                    file: job.file as u64,
                    span: number,
                    hashes,
                }),
            )
        }
        Chunk::Gone => Err(Error::Unsupported {
            path: path::display(job.path),
            reason: "another program changes it on the target",
        }),
    })?;
    conn.send(b"", Body::Listed(()))
}
