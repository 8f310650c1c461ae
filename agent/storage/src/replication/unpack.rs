//! Restores a recovery point of a standby copy into real directories. With [`Options::may_link`], no data is written, but all of it is read once to verify the checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, OFlags};
use rustix::io::Errno;
use skep_common::disk;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::journal::replay;
use super::layout::{Head, Layout, failed, remove};
use super::store::repair::{self, copy_contents, duplicate};
use super::verify::verify;
use crate::core::entry::Kind;
use crate::core::index::{Id, Index};
use crate::core::path;
use crate::core::wire::Body;
use crate::error::Error;
use crate::io::folder::Folder;
use crate::io::link::{GoOn, Link, cancellable};
use crate::io::size::disk_space_of;
use crate::options::Options;
use crate::receiver::apply::Target;
use crate::receiver::lock;
use crate::sender::driver::Driver;
use crate::sender::pass::Session;

/// Restores the last recovery point at or before `at` into the empty `dirs`, and returns when they are on disk. Dropping the future stops the work.
///
/// # Errors
/// Returns [`Error::NoRecoveryPoint`] if there is no recovery point at or before `at`. Returns [`Error::Damaged`] if a file has a wrong checksum. The directories are still complete in that case, so that a user can rescue the other files.
pub async fn unpack(location: &Path, at: i64, folders: Vec<PathBuf>, options: Options) -> Result<(), Error> {
    let layout = Layout(location.to_path_buf());
    cancellable(move |go_on| {
        let root = Folder::open(&layout.0, "target")?;
        lock(&root, go_on)?;
        fill_all(
            &layout,
            at,
            &Vec::from_iter(folders.into_iter().enumerate()),
            options,
            go_on,
        )
    })
    .await
}

/// Sends the directory with this number, as of the last recovery point at or before `at`, to [`receive`](crate::receive) on the source.
pub async fn send_back(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    location: &Path,
    number: usize,
    at: i64,
    options: Options,
) -> Result<(), Error> {
    let send = move |layout: &mut Layout, link: &Link| {
        let (root, outgoing, go_on) = (
            Folder::open(&layout.0, "target")?,
            layout.0.join("outgoing"),
            || link.check(),
        );
        lock(&root, &go_on)?;
        remove(&outgoing)?;
        disk::make_folder(&outgoing).map_err(failed("create", &outgoing))?;
        let options = Options {
            may_link: true,
            ..options
        };
        let mut session = Session::new(outgoing.clone(), options, watch::Sender::default());
        let sent = session.learn_target(link).and_then(|()| {
            fill_all(layout, at, &[(number, outgoing.clone())], options, &go_on)?;
            session.last_pass(link).map(drop)
        });
        sent.and(remove(&outgoing))
    };
    Driver::new(stream, Layout(location.to_path_buf()))
        .run(send)
        .await
}

/// Restores each directory, given by its number and its destination path. The caller must have locked the copy.
fn fill_all(
    layout: &Layout,
    at: i64,
    folders: &[(usize, PathBuf)],
    options: Options,
    go_on: GoOn,
) -> Result<(), Error> {
    let (head, index) = repair::for_reading(layout, go_on)?;
    let work = layout.0.join("work");
    remove(&work)?;
    disk::make_folder(&work).map_err(failed("create", &work))?;
    let unpacker = Unpacker {
        layout,
        work: &work,
        options,
        go_on,
    };
    let result = unpacker.go_back(&head, index, at, folders).and_then(|state| {
        folders
            .iter()
            .try_for_each(|(number, folder)| unpacker.fill(&state, *number, folder))?;
        folders
            .iter()
            .try_for_each(|(number, folder)| verify(&state.index, *number, folder, go_on))
    });
    result.and(remove(&work))
}

struct Unpacker<'a> {
    layout: &'a Layout,
    /// A scratch directory for the earlier contents of the files that have changed since the recovery point.
    work: &'a Path,
    options: Options,
    go_on: GoOn<'a>,
}

struct State {
    index: Index,
    /// The files whose contents are in the scratch directory.
    earlier: BTreeSet<Id>,
}

impl Unpacker<'_> {
    fn go_back(
        &self,
        head: &Head,
        mut index: Index,
        at: i64,
        folders: &[(usize, PathBuf)],
    ) -> Result<State, Error> {
        let (mut number, mut since, mut earlier) = (head.number, head.held.changed_at, BTreeSet::new());
        while since > at && number > head.oldest {
            number -= 1;
            let past = self.layout.past(number)?;
            earlier.extend(past.overwritten);
            index.apply(past.back);
            since = past.at;
        }
        if since > at || !head.is_complete() {
            return Err(Error::NoRecoveryPoint);
        }
        let names = folders.iter().flat_map(|(number, _)| index.of_folder(*number));
        let earlier: BTreeSet<Id> = names
            .map(|(_, id, _)| id)
            .filter(|id| earlier.contains(id))
            .collect();
        let work = Folder::open(self.work, "target")?;
        for id in &earlier {
            let stored = self.layout.file(*id);
            self.ensure_space(&work, &stored)?;
            duplicate(&stored, &self.work.join(id.to_string())).map_err(failed("copy", &stored))?;
        }
        let mut target = Target::new(&work, self.go_on, self.options.keep_free);
        for undone in (number..head.number).rev() {
            let is_chosen = |id| (self.go_on)().map(|()| earlier.contains(&id));
            replay(&self.layout.numbered("undo", undone), &mut target, is_chosen)?;
        }
        Ok(State { index, earlier })
    }

    fn fill(&self, state: &State, number: usize, location: &Path) -> Result<(), Error> {
        let folder = Folder::open(location, "target")?;
        let mut target = Target::new(&folder, self.go_on, self.options.keep_free);
        let mut first_names: BTreeMap<Id, &[u8]> = BTreeMap::new();
        for (path, id, file) in state.index.of_folder(number).skip(1) {
            (self.go_on)()?;
            match *first_names.entry(id).or_insert(path) {
                first if first != path => target.apply(path, Body::Link(first.to_vec()))?,
                _ if !file.kind.is_file() => target.apply(path, Body::Make(file.kind.clone()))?,
                _ => {
                    let stored = match state.earlier.contains(&id) {
                        true => self.work.join(id.to_string()),
                        false => self.layout.file(id),
                    };
                    self.place(&stored, file.size, &folder, &mut target, path)?;
                }
            }
        }
        // Creating an entry changes the timestamps of its directory, so the attributes are set last.
        for (path, _, file) in state.index.of_folder(number) {
            (self.go_on)()?;
            if let Some(attributes) = file.attributes.clone() {
                target.apply(path, Body::Attributes(attributes))?;
            }
        }
        target.sync()
    }

    fn place(
        &self,
        stored: &Path,
        size: u64,
        folder: &Folder,
        target: &mut Target,
        path: &[u8],
    ) -> Result<(), Error> {
        let found = std::fs::metadata(stored).map_err(failed("look at", stored))?;
        if found.len() != size {
            return Err(Error::Damaged(format!("{} has a wrong size", stored.display())));
        }
        let (parent, name) = path::split(path);
        let link = |parent| fs::linkat(fs::CWD, stored, parent, name, AtFlags::empty());
        match self.options.may_link.then(|| folder.find(parent).and_then(link)) {
            // Linking is off, or the directory is on a different mount than the standby copy.
            None | Some(Err(Errno::XDEV)) => {}
            Some(linked) => return linked.map_err(folder.error("link", path)),
        }
        self.ensure_space(folder, stored)?;
        target.apply(path, Body::Make(Kind::of(Kind::FILE)))?;
        let file = folder.find(path).and_then(|handle| handle.open(OFlags::WRONLY));
        copy_contents(stored, &file.map_err(folder.error("open", path))?).map_err(failed("copy", stored))
    }

    /// Fails unless the directory's disk has space for a duplicate of the file.
    fn ensure_space(&self, folder: &Folder, stored: &Path) -> Result<(), Error> {
        (self.go_on)()?;
        let blocks = fs::stat(stored)
            .map_err(|errno| failed("look at", stored)(errno.into()))?
            .st_blocks;
        match disk_space_of(folder)?.spare(self.options.keep_free) < blocks.unsigned_abs().saturating_mul(512)
        {
            true => Err(Error::Full {
                path: "the data of the copy".to_string(),
            }),
            false => Ok(()),
        }
    }
}
