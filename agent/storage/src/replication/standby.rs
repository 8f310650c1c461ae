//! The target's side of a replication session: lists the standby copy's contents, then passes the source's
//! changes to the store.

use std::collections::BTreeMap;
use std::path::Path;

use skep_common::chain;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::layout::{Layout, StandbyStatus, content_path};
use super::store::{Store, repair};
use crate::core::standby_index::Index;
use crate::core::wire::{Body, ListEntry};
use crate::error::Error;
use crate::io::connection::{self, Connection, run_blocking};
use crate::io::content;
use crate::io::root_dir::RootDir;
use crate::options::Options;
use crate::receiver::{lock, send_hashes};

/// Reads the status of the standby copy in `location`. A missing directory counts as an empty copy. This
/// function blocks.
pub fn read_status(location: &Path) -> Result<StandbyStatus, Error> {
    Ok(Layout(location.to_path_buf()).head()?.status)
}

/// Reads the [`Commit::metadata`](super::Commit::metadata) of the standby copy in `location`. Returns `None`
/// if there is none, or if the copy has no recovery point. This function blocks.
pub fn read_metadata(location: &Path) -> Result<Option<String>, Error> {
    let layout = Layout(location.to_path_buf());
    if !layout.head()?.is_complete() {
        return Ok(None);
    }
    Ok(layout.commit()?.map(|commit| commit.metadata))
}

/// Maintains a standby copy of the directories that a [`Replicator`](super::Replicator) sends, until the
/// session fails. `dirs` is the number of directories. Returns the error that ended the session.
///
/// `location` must exist, must have no symbolic link in its path, and must not be used for anything else.
/// Even after a power loss, it contains the last recovery point that was confirmed to the source, or a later
/// one.
pub async fn run_standby(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    location: &Path,
    dirs: usize,
    options: Options,
    status: watch::Sender<StandbyStatus>,
) -> Error {
    let (conn, mut io_task) = connection::connect(stream);
    let layout = Layout(location.to_path_buf());
    let ended = run_blocking(move || {
        let Err(error) = serve(&conn, &layout, dirs, options, &status);
        conn.send_error(&error);
        error
    });
    let (Ok(error) | Err(error)) = ended.await;
    io_task.close().await;
    error
}

type Never = Result<!, Error>;

fn serve(
    conn: &Connection,
    layout: &Layout,
    dirs: usize,
    options: Options,
    status: &watch::Sender<StandbyStatus>,
) -> Never {
    let root = RootDir::open(&layout.0, "target")?;
    let check_cancelled = || conn.check();
    lock(&root, &check_cancelled)?;
    repair::prepare_for_writing(layout, &check_cancelled)?;
    let files = RootDir::open(&layout.files(), "target")?;
    let mut store = Store::open(layout, &files, dirs, options, &check_cancelled)?;
    status.send_replace(store.status());
    (0..dirs).try_for_each(|dir| send_listing(&store.index, dir, &files, conn))?;
    let Err(error) = receive_changes(conn, &mut store, dirs, status);
    if let Err(error) = store.close() {
        tracing::warn!(error = %chain(&error), "cannot save the partially received standby copy of volumes");
    }
    Err(error)
}

fn receive_changes(
    conn: &Connection,
    store: &mut Store,
    dirs: usize,
    status: &watch::Sender<StandbyStatus>,
) -> Never {
    let mut dir = 0;
    loop {
        let (path, body) = conn.receive()?;
        conn.check()?;
        let needs_response = matches!(body, Body::Sync(()) | Body::Commit(_));
        handle_message(store, dirs, &mut dir, &path, body)?;
        status.send_if_modified(|current| std::mem::replace(current, store.status()) != store.status());
        if needs_response {
            conn.send(b"", Body::Synced(()))?;
        }
    }
}

/// Applies one message from the source. `selected` is the number of the directory that changes apply to.
pub fn handle_message(
    store: &mut Store,
    dirs: usize,
    selected: &mut usize,
    path: &[u8],
    body: Body,
) -> Result<(), Error> {
    match body {
        Body::Select(number) if (number as usize) < dirs => *selected = number as usize,
        Body::Sync(()) => store.end_pass()?,
        Body::Commit(commit) => store.commit(commit)?,
        change => store.change(*selected, path, change)?,
    }
    Ok(())
}

/// Sends the names and hashes of one directory to the source. The hashes are computed from the files on disk,
/// so the source sees damaged blocks as changed and sends them again.
fn send_listing(index: &Index, dir: usize, files: &RootDir, conn: &Connection) -> Result<(), Error> {
    let mut numbers = BTreeMap::new();
    let mut contents = Vec::new();
    for (path, id, file) in index.dir_entries(dir) {
        let next = numbers.len();
        let number = *numbers.entry(id).or_insert(next);
        let kind = file.kind.clone();
        let size = file.size;
        conn.send(
            path,
            Body::ListEntry(ListEntry {
                file: number as u64,
                kind,
                size,
            }),
        )?;
        if number == next && size > 0 {
            let stored = content_path(id);
            let entry = files.resolve(&stored).and_then(|handle| handle.stat());
            let entry = entry.map_err(files.error("read", &stored))?;
            contents.push((number, stored, entry));
        }
    }
    let jobs = contents
        .iter()
        .flat_map(|(number, path, entry)| content::jobs_for_file(*number, path, entry));
    send_hashes(files, &jobs.collect::<Vec<_>>(), conn)
}
