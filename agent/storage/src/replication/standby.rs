//! The target's side of a replication session: lists the standby copy's contents, then passes the source's changes to the store.

use std::collections::BTreeMap;
use std::path::Path;

use skep_common::chain;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::layout::{Held, Layout, path_of};
use super::store::{Store, repair};
use crate::core::index::Index;
use crate::core::wire::{Body, Have};
use crate::error::Error;
use crate::io::content;
use crate::io::folder::Folder;
use crate::io::link::{self, Link, blocking};
use crate::options::Options;
use crate::receiver::{list_hashes, lock};

/// Reads the status of the standby copy in `location`. A missing directory counts as an empty copy. This function blocks.
pub fn held(location: &Path) -> Result<Held, Error> {
    Ok(Layout(location.to_path_buf()).head()?.held)
}

/// Maintains a standby copy of the directories that a [`Replicator`](super::Replicator) sends, until the session fails. `dirs` is the number of directories. Returns the error that ended the session.
///
/// `location` must exist, must have no symbolic link in its path, and must not be used for anything else. Even after a power loss, it contains the last recovery point that was confirmed to the source, or a later one.
pub async fn hold(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    location: &Path,
    folders: usize,
    options: Options,
    held: watch::Sender<Held>,
) -> Error {
    let (link, mut pump) = link::connect(stream);
    let layout = Layout(location.to_path_buf());
    let ended = blocking(move || {
        let Err(error) = serve(&link, &layout, folders, options, &held);
        link.report(&error);
        error
    });
    let (Ok(error) | Err(error)) = ended.await;
    pump.close().await;
    error
}

type Never = Result<std::convert::Infallible, Error>;

fn serve(
    link: &Link,
    layout: &Layout,
    folders: usize,
    options: Options,
    held: &watch::Sender<Held>,
) -> Never {
    let (root, go_on) = (Folder::open(&layout.0, "target")?, || link.check());
    lock(&root, &go_on)?;
    repair::for_changes(layout, &go_on)?;
    let files = Folder::open(&layout.files(), "target")?;
    let mut store = Store::open(layout, &files, folders, options, &go_on)?;
    held.send_replace(store.held());
    (0..folders).try_for_each(|folder| list(&store.index, folder, &files, link))?;
    let Err(error) = take_changes(link, &mut store, folders, held);
    if let Err(error) = store.close() {
        tracing::warn!(error = %chain(&error), "cannot save the partially received standby copy of volumes");
    }
    Err(error)
}

fn take_changes(link: &Link, store: &mut Store, folders: usize, held: &watch::Sender<Held>) -> Never {
    let mut folder = 0;
    loop {
        let (path, body) = link.receive()?;
        link.check()?;
        let is_answered = matches!(body, Body::Sync(()) | Body::Commit(_));
        handle_message(store, folders, &mut folder, &path, body)?;
        held.send_if_modified(|known| std::mem::replace(known, store.held()) != store.held());
        if is_answered {
            link.send(b"", Body::Synced(()))?;
        }
    }
}

/// Applies one message from the source. `selected` is the number of the directory that changes apply to.
pub fn handle_message(
    store: &mut Store,
    folders: usize,
    selected: &mut usize,
    path: &[u8],
    body: Body,
) -> Result<(), Error> {
    match body {
        Body::Select(number) if (number as usize) < folders => *selected = number as usize,
        Body::Sync(()) => store.end_pass()?,
        Body::Commit(commit) => store.commit(commit)?,
        change => store.change(*selected, path, change)?,
    }
    Ok(())
}

/// Sends the names and hashes of one directory to the source. The hashes are computed from the files themselves, so the source also repairs any damage.
fn list(index: &Index, folder: usize, files: &Folder, link: &Link) -> Result<(), Error> {
    let (mut numbers, mut contents) = (BTreeMap::new(), Vec::new());
    for (path, id, file) in index.of_folder(folder) {
        let next = numbers.len();
        let number = *numbers.entry(id).or_insert(next);
        let (kind, size) = (file.kind.clone(), file.size);
        link.send(
            path,
            Body::Have(Have {
                file: number as u64,
                kind,
                size,
            }),
        )?;
        if number == next && size > 0 {
            let stored = path_of(id);
            let entry = files.find(&stored).and_then(|handle| handle.stat());
            let entry = entry.map_err(files.error("read", &stored))?;
            contents.push((number, stored, entry));
        }
    }
    let jobs = contents
        .iter()
        .flat_map(|(number, path, entry)| content::jobs(*number, path, entry));
    list_hashes(files, &jobs.collect::<Vec<_>>(), link)
}
