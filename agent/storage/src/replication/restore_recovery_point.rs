//! Restores a recovery point of a standby copy into real directories. With [`Options::may_link`], files are
//! hard-linked instead of copied. All data is still read once to verify the checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, OFlags};
use rustix::io::Errno;
use skep_common::disk;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::journal::replay;
use super::layout::{Head, Layout, file_error, remove};
use super::store::repair::{self, copy_contents, duplicate};
use super::verify::verify;
use crate::core::entry::Kind;
use crate::core::path;
use crate::core::standby_index::{Id, Index};
use crate::core::wire::Body;
use crate::error::Error;
use crate::io::connection::{CancelCheck, Connection, run_cancellable};
use crate::io::disk_usage::disk_space_of;
use crate::io::root_dir::RootDir;
use crate::options::Options;
use crate::receiver::apply::Target;
use crate::receiver::lock;
use crate::sender::pass::Session;
use crate::sender::session_runner::SessionRunner;

/// Restores the last recovery point at or before `at` into the empty `dirs`, and returns when they are on
/// disk. Dropping the future stops the work.
///
/// # Errors
/// Returns [`Error::NoRecoveryPoint`] if there is no recovery point at or before `at`. Returns
/// [`Error::Damaged`] if a file has a wrong checksum. The directories are still complete in that case, so
/// that a user can rescue the other files.
pub async fn unpack(location: &Path, at: i64, dirs: Vec<PathBuf>, options: Options) -> Result<(), Error> {
    let layout = Layout(location.to_path_buf());
    run_cancellable(move |check_cancelled| {
        let root = RootDir::open(&layout.0, "target")?;
        lock(&root, check_cancelled)?;
        restore_all(
            &layout,
            at,
            &Vec::from_iter(dirs.into_iter().enumerate()),
            options,
            check_cancelled,
        )
    })
    .await
}

/// Sends one of the replicated directories back to [`receive`](crate::receive) on the source. `number`
/// selects the directory. Its contents are those of the last recovery point at or before `at`.
pub async fn send_back(
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    location: &Path,
    number: usize,
    at: i64,
    options: Options,
) -> Result<(), Error> {
    let send = move |layout: &mut Layout, conn: &Connection| {
        let root = RootDir::open(&layout.0, "target")?;
        let outgoing = layout.0.join("outgoing");
        let check_cancelled = || conn.check();
        lock(&root, &check_cancelled)?;
        remove(&outgoing)?;
        disk::create_dir_all(&outgoing).map_err(file_error("create", &outgoing))?;
        let options = Options {
            may_link: true,
            ..options
        };
        let mut session = Session::new(outgoing.clone(), options, watch::Sender::default());
        let sent = session.receive_listing(conn).and_then(|()| {
            restore_all(
                layout,
                at,
                &[(number, outgoing.clone())],
                options,
                &check_cancelled,
            )?;
            session.last_pass(conn).map(drop)
        });
        sent.and(remove(&outgoing))
    };
    SessionRunner::new(stream, Layout(location.to_path_buf()))
        .run(send)
        .await
}

/// Restores each directory, given by its number and its destination path. The caller must have locked the
/// copy.
fn restore_all(
    layout: &Layout,
    at: i64,
    dirs: &[(usize, PathBuf)],
    options: Options,
    check_cancelled: CancelCheck,
) -> Result<(), Error> {
    let (head, index) = repair::prepare_for_reading(layout, check_cancelled)?;
    let scratch_dir = layout.0.join("work");
    remove(&scratch_dir)?;
    disk::create_dir_all(&scratch_dir).map_err(file_error("create", &scratch_dir))?;
    let unpacker = Unpacker {
        layout,
        scratch_dir: &scratch_dir,
        options,
        check_cancelled,
    };
    let result = unpacker.roll_back(&head, index, at, dirs).and_then(|state| {
        dirs.iter()
            .try_for_each(|(number, dir)| unpacker.restore_dir(&state, *number, dir))?;
        dirs.iter()
            .try_for_each(|(number, dir)| verify(&state.index, *number, dir, check_cancelled))
    });
    result.and(remove(&scratch_dir))
}

struct Unpacker<'a> {
    layout: &'a Layout,
    /// A scratch directory for the earlier contents of the files that have changed since the recovery point.
    scratch_dir: &'a Path,
    options: Options,
    check_cancelled: CancelCheck<'a>,
}

struct State {
    index: Index,
    /// The files whose contents are in the scratch directory.
    rolled_back: BTreeSet<Id>,
}

impl Unpacker<'_> {
    fn roll_back(
        &self,
        head: &Head,
        mut index: Index,
        at: i64,
        dirs: &[(usize, PathBuf)],
    ) -> Result<State, Error> {
        let mut number = head.number;
        let mut since = head.status.times.ok_or(Error::NoRecoveryPoint)?.changed_at;
        let mut rolled_back = BTreeSet::new();
        while since > at && number > head.oldest {
            number -= 1;
            let entry = self.layout.history_entry(number)?;
            rolled_back.extend(entry.overwritten);
            index.apply(entry.reverse_diff);
            since = entry.at;
        }
        if since > at {
            return Err(Error::NoRecoveryPoint);
        }
        let names = dirs.iter().flat_map(|(number, _)| index.dir_entries(*number));
        let rolled_back: BTreeSet<Id> = names
            .map(|(_, id, _)| id)
            .filter(|id| rolled_back.contains(id))
            .collect();
        let work = RootDir::open(self.scratch_dir, "target")?;
        for id in &rolled_back {
            let stored = self.layout.file(*id);
            self.ensure_space(&work, &stored)?;
            duplicate(&stored, &self.scratch_dir.join(id.to_string()))
                .map_err(file_error("copy", &stored))?;
        }
        let mut target = Target::new(&work, self.check_cancelled, self.options.keep_free);
        for undone in (number..head.number).rev() {
            let filter = |id| (self.check_cancelled)().map(|()| rolled_back.contains(&id));
            replay(&self.layout.numbered("undo", undone), &mut target, filter)?;
        }
        Ok(State { index, rolled_back })
    }

    fn restore_dir(&self, state: &State, number: usize, location: &Path) -> Result<(), Error> {
        let dir = RootDir::open(location, "target")?;
        let mut target = Target::new(&dir, self.check_cancelled, self.options.keep_free);
        let mut first_names: BTreeMap<Id, &[u8]> = BTreeMap::new();
        for (path, id, file) in state.index.dir_entries(number).skip(1) {
            (self.check_cancelled)()?;
            match *first_names.entry(id).or_insert(path) {
                first if first != path => target.apply(path, Body::Link(first.to_vec()))?,
                _ if !file.kind.is_file() => target.apply(path, Body::Create(file.kind.clone()))?,
                _ => {
                    let stored = match state.rolled_back.contains(&id) {
                        true => self.scratch_dir.join(id.to_string()),
                        false => self.layout.file(id),
                    };
                    self.restore_file(&stored, file.size, &dir, &mut target, path)?;
                }
            }
        }
        // Creating an entry changes the timestamps of its directory, so the attributes are set last.
        for (path, _, file) in state.index.dir_entries(number) {
            (self.check_cancelled)()?;
            if let Some(attributes) = file.attributes.clone() {
                target.apply(path, Body::Attributes(attributes))?;
            }
        }
        target.sync()
    }

    fn restore_file(
        &self,
        stored: &Path,
        size: u64,
        dir: &RootDir,
        target: &mut Target,
        path: &[u8],
    ) -> Result<(), Error> {
        let found = std::fs::metadata(stored).map_err(file_error("inspect", stored))?;
        if found.len() != size {
            return Err(Error::Damaged(format!("{} has a wrong size", stored.display())));
        }
        let (parent, name) = path::split(path);
        let link = |parent| fs::linkat(fs::CWD, stored, parent, name, AtFlags::empty());
        match self.options.may_link.then(|| dir.resolve(parent).and_then(link)) {
            // Linking is off, or the directory is on a different mount than the standby copy.
            None | Some(Err(Errno::XDEV)) => {}
            Some(linked) => return linked.map_err(dir.error("link", path)),
        }
        self.ensure_space(dir, stored)?;
        target.apply(path, Body::Create(Kind::new(Kind::FILE)))?;
        let file = dir.resolve(path).and_then(|handle| handle.open(OFlags::WRONLY));
        copy_contents(stored, &file.map_err(dir.error("open", path))?).map_err(file_error("copy", stored))
    }

    /// Fails unless the directory's disk has space for a duplicate of the file.
    fn ensure_space(&self, dir: &RootDir, stored: &Path) -> Result<(), Error> {
        (self.check_cancelled)()?;
        let blocks = fs::stat(stored)
            .map_err(|errno| file_error("inspect", stored)(errno.into()))?
            .st_blocks;
        match disk_space_of(dir)?.available(self.options.keep_free)
            < blocks.unsigned_abs().saturating_mul(512)
        {
            true => Err(Error::DiskFull {
                path: "the data of the copy".to_string(),
            }),
            false => Ok(()),
        }
    }
}
