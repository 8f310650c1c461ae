//! Reads and writes a repository in restic's format. This is the only file that uses `rustic_core`, whose
//! interface changes with most releases. The format is described in restic's `doc/design.rst`.
//!
//! The library skips a file that it cannot read, and stores the backup without it. Skep must never do that.
//! So [`Shared`] records the first failure, and counts the files that were read completely. The snapshot is
//! written only if all files were read.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{IndexFile, Metadata, Node, NodeType, SnapshotFile};
use rustic_core::{
    BackupOptions, BytesList, ConfigOptions, Credentials, ErrorKind, FileType, Id, IndexedFullStatus,
    KeyOptions, OpenStatus, PruneOptions, ReadBackend, ReadSource, ReadSourceEntry, ReadSourceOpen,
    RepositoryBackends, RepositoryOptions, RusticError, RusticResult, WriteBackend,
};
use serde_json::json;

use super::record::{Activity, Backup, Identity, VolumeDir, backup_path, volume_at};
use super::restore_writer::Sink;
use super::retention::expired;
use super::source::{self, SourceFile};
use super::storage::Storage;
use crate::core::entry::{Kind, Time};
use crate::core::wire::{Attributes, Xattr};
use crate::error::Error;

/// The tag that marks Skep's snapshots. Snapshots without it come from other tools.
const SWARM_TAG: &str = "skep-swarm=";
/// The prefix of the tags that store [`Backup::identities`], one tag for each volume.
const VOLUME_TAG: &str = "skep-volume=";

/// The setuid, setgid and sticky bits, each as a pair of its Linux and its Go value. restic stores the mode
/// as Go's `fs.FileMode`.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const FIFO: u32 = 0o010_000;
const CHARACTER_DEVICE: u32 = 0o020_000;
const BLOCK_DEVICE: u32 = 0o060_000;
const SOCKET: u32 = 0o140_000;

/// An open repository. It cannot be used again after an error.
pub struct Repository {
    inner: rustic_core::Repository<OpenStatus>,
    shared: Arc<Shared>,
}

impl Repository {
    /// Whether the storage has a repository.
    pub fn exists(storage: &dyn Storage) -> Result<bool, Error> {
        Ok(storage.read("config", None).map_err(Error::Backup)?.is_some())
    }

    /// Creates a repository. Fails if the storage already contains one, or remnants of one.
    pub fn create(storage: Box<dyn Storage>, password: &str, activity: Arc<Activity>) -> Result<Self, Error> {
        if storage.list("snapshots").is_ok_and(|files| !files.is_empty()) {
            let location = storage.location();
            return Err(Error::Backup(format!(
                "{location} has backups already: choose an empty place"
            )));
        }
        let (closed, shared) = connect(storage, activity)?;
        let key = KeyOptions::default();
        let config = ConfigOptions::default();
        let inner = shared.check(closed.init(&Credentials::password(password), &key, &config))?;
        Ok(Self { inner, shared })
    }

    pub fn with_password(
        storage: Box<dyn Storage>,
        password: &str,
        activity: Arc<Activity>,
    ) -> Result<Self, Error> {
        Self::open(storage, &Credentials::password(password), "password", activity)
    }

    /// Opens the repository with a key from [`Self::master_key`].
    pub fn with_key(storage: Box<dyn Storage>, key: &str, activity: Arc<Activity>) -> Result<Self, Error> {
        let key =
            serde_json::from_str(key).map_err(|_| Error::Backup("the swarm's key is damaged".to_string()))?;
        Self::open(storage, &Credentials::Masterkey(key), "swarm's key", activity)
    }

    fn open(
        storage: Box<dyn Storage>,
        secret: &Credentials,
        secret_name: &str,
        activity: Arc<Activity>,
    ) -> Result<Self, Error> {
        let location = storage.location();
        if !Self::exists(&*storage)? {
            return Err(Error::Backup(format!(
                "this node finds no repository in {location}"
            )));
        }
        let (closed, shared) = connect(storage, activity)?;
        let inner = closed.open(secret).map_err(|_| {
            let wrong = || {
                Error::Backup(format!(
                    "the {secret_name} does not open the repository in {location}"
                ))
            };
            shared.failure.get().cloned().unwrap_or_else(wrong)
        })?;
        Ok(Self { inner, shared })
    }

    /// The key that encrypts everything in the repository. It opens the repository without a password.
    pub fn master_key(&self) -> String {
        json!(self.inner.key()).to_string()
    }

    /// Adds a password. Earlier passwords stay valid.
    pub fn add_password(&self, password: &str) -> Result<(), Error> {
        self.shared
            .check(self.inner.add_key(password, &KeyOptions::default()))
            .map(drop)
    }

    pub fn may_remove(&self) -> Result<bool, Error> {
        self.shared.storage.may_remove().map_err(Error::Backup)
    }

    /// The backups that a swarm has made, oldest first.
    pub fn backups(&self) -> Result<Vec<Backup>, Error> {
        let snapshots = self.shared.check(self.inner.get_all_snapshots())?;
        let mut backups: Vec<Backup> = snapshots.iter().filter_map(parse_snapshot).collect();
        backups.sort_by_key(|backup| backup.at);
        Ok(backups)
    }

    /// Backs up all files of the volumes, or stores no backup at all. `metadata` supplies the timestamp, the
    /// node and the swarm.
    pub fn save(self, metadata: &Backup, dirs: &[VolumeDir]) -> Result<Backup, Error> {
        let source_files = source::list(dirs)?;
        let damaged_packs = self.hide_damaged_packs()?;
        let shared = self.shared;
        shared.unread.store(
            source_files
                .iter()
                .map(|file| 1 + usize::from(file.entry.kind.is_file()))
                .sum(),
            Ordering::SeqCst,
        );
        let mut snapshot = SnapshotFile {
            time: Timestamp::from_nanosecond(metadata.at.into())
                .unwrap_or_default()
                .to_zoned(TimeZone::UTC),
            hostname: metadata.node.clone(),
            ..SnapshotFile::default()
        };
        snapshot.tags.add(format!("{SWARM_TAG}{}", metadata.swarm));
        for identity in &metadata.identities {
            snapshot.tags.add(format!("{VOLUME_TAG}{}", identity.encode()));
        }
        let mut options = BackupOptions::default();
        // Size and timestamp do not reveal every change of a database file, so all files are read.
        (options.parent_opts.force, options.no_scan) = (true, true);
        let paths: Vec<PathBuf> = dirs.iter().map(|dir| backup_path(&dir.volume)).collect();
        let files = Files(Arc::new(source_files), shared.clone());
        let indexed = shared.check(match damaged_packs.is_empty() {
            true => self.inner.to_indexed_ids(),
            false => self.inner.to_indexed_ids_checked(),
        })?;
        let stored = shared.check(indexed.archive(&options, &files, snapshot, &paths))?;
        parse_snapshot(&stored).ok_or_else(|| Error::Backup("the backup has no volume".to_string()))
    }

    /// Restores volumes of a backup into empty directories, and syncs them. Fails if fewer than `keep_free`
    /// bytes would stay free.
    pub fn restore(self, id: &str, dirs: &[VolumeDir], keep_free: u64) -> Result<(), Error> {
        let damaged_packs = self.hide_damaged_packs()?;
        let shared = self.shared;
        let snapshot = shared.check(self.inner.get_snapshot_from_str(id, |_| true))?;
        // If a pack is damaged, a later backup stores its blobs again, so they appear in the index twice.
        // Only the library's checked index is guaranteed to choose the intact pack.
        let repository = shared.check(match damaged_packs.is_empty() {
            true => self.inner.to_indexed(),
            false => self.inner.to_indexed_checked(),
        })?;
        for dir in dirs {
            let root = shared.check(repository.node_from_path(snapshot.tree, &backup_path(&dir.volume)))?;
            let sink = Sink::open(&dir.dir, keep_free, &shared.activity)?;
            extract(&repository, &shared, &sink, root)?;
            sink.sync()?;
        }
        Ok(())
    }

    /// Removes the expired backups of `swarm`, and returns their number. Unreferenced data is only marked for
    /// deletion; a later call deletes it after at least 23 hours. No backup may run concurrently. `now` is in
    /// nanoseconds since 1970. The backups whose ids are in `keep` never expire.
    pub fn prune(self, swarm: &str, now: i64, keep: &[String]) -> Result<usize, Error> {
        // Remove nothing from a damaged repository, because an expired backup may be the last one that can be
        // restored.
        if let Some(pack) = self.hide_damaged_packs()?.first() {
            return Err(Error::Backup(format!(
                "{} is missing or has a wrong size in {}, so some backups may be damaged and none is removed: put the file back, or run `restic rebuild-index` and forget the backups that `restic check` names",
                storage_path(FileType::Pack, pack),
                self.shared.storage.location()
            )));
        }
        let snapshots = self.shared.check(self.inner.get_all_snapshots())?;
        let backups: Vec<Backup> = snapshots.iter().filter_map(parse_snapshot).collect();
        let mut old = expired(&backups, swarm, now);
        old.retain(|backup| !keep.contains(&backup.id));
        let is_old = |snapshot: &&SnapshotFile| {
            old.iter()
                .any(|backup| backup.id == snapshot.id.to_hex().as_str())
        };
        let ids: Vec<_> = snapshots
            .iter()
            .filter(is_old)
            .map(|snapshot| snapshot.id)
            .collect();
        self.shared.check(self.inner.delete_snapshots(&ids))?;
        let options = PruneOptions::default();
        let plan = self.shared.check(self.inner.prune_plan(&options))?;
        self.shared.check(self.inner.prune(&options, plan))?;
        Ok(ids.len())
    }

    /// Returns the damaged packs: those that the index lists, but that are missing or have the wrong size. If
    /// there are any, later listings show the library only the intact, indexed packs.
    ///
    /// The library's checked index omits packs that are not in the listing, so the next backup stores their
    /// data again. Two kinds of packs must be hidden. Truncated packs would make the index check fail. Packs
    /// without an index entry would be added to the index, although prune would delete them.
    fn hide_damaged_packs(&self) -> Result<BTreeSet<Id>, Error> {
        let shared = &self.shared;
        // The index is read first, because a concurrent backup writes its packs before its index.
        let mut indexed = HashSet::new();
        for file in shared.check(self.inner.stream_files::<IndexFile>())? {
            let (_, index) = shared.check(file)?;
            indexed.extend(index.packs.iter().map(|pack| (*pack.id, pack.pack_size())));
        }
        let mut intact = shared.check(shared.list_with_size(FileType::Pack))?;
        intact.retain(|pack| indexed.remove(pack));
        let damaged: BTreeSet<Id> = indexed.into_iter().map(|(id, _)| id).collect();
        if !damaged.is_empty() {
            shared.intact_packs.get_or_init(|| intact);
        }
        Ok(damaged)
    }
}

fn connect(
    storage: Box<dyn Storage>,
    activity: Arc<Activity>,
) -> Result<(rustic_core::Repository<()>, Arc<Shared>), Error> {
    let shared = Arc::new(Shared {
        storage,
        activity,
        failure: OnceLock::new(),
        unread: AtomicUsize::new(0),
        intact_packs: OnceLock::new(),
    });
    let options = RepositoryOptions::default().no_cache(true);
    let backends = RepositoryBackends::new(shared.clone(), None);
    Ok((
        shared.check(rustic_core::Repository::new(&options, &backends))?,
        shared,
    ))
}

fn parse_snapshot(snapshot: &SnapshotFile) -> Option<Backup> {
    let swarm = snapshot.tags.iter().find_map(|tag| tag.strip_prefix(SWARM_TAG))?;
    let volumes = snapshot
        .paths
        .iter()
        .map(|path| volume_at(path).map(str::to_string));
    let identities = snapshot
        .tags
        .iter()
        .filter_map(|tag| Identity::decode(tag.strip_prefix(VOLUME_TAG)?));
    let summary = snapshot.summary.as_ref();
    Some(Backup {
        id: snapshot.id.to_hex().to_string(),
        at: snapshot.time.timestamp().as_nanosecond().try_into().ok()?,
        volumes: volumes.collect::<Option<_>>()?,
        node: snapshot.hostname.clone(),
        identities: identities.collect(),
        swarm: swarm.to_string(),
        bytes: summary.map_or(0, |summary| summary.total_bytes_processed),
        added_bytes: summary.map_or(0, |summary| summary.data_added_packed),
    })
}

/// The state that the library's threads share. It is also the library's storage backend.
struct Shared {
    storage: Box<dyn Storage>,
    activity: Arc<Activity>,
    failure: OnceLock<Error>,
    /// The number of entries still to be listed, plus the number of files still to be read completely.
    unread: AtomicUsize,
    /// The pack list to use instead of the real one if the repository is damaged. See
    /// [`Repository::hide_damaged_packs`].
    intact_packs: OnceLock<Vec<(Id, u32)>>,
}

impl Shared {
    fn fail(&self, error: Error) -> Box<RusticError> {
        RusticError::new(ErrorKind::Backend, self.failure.get_or_init(|| error).to_string())
    }

    /// Converts a result of the library. Returns the first recorded failure, even if the library ignored it.
    fn check<T>(&self, result: RusticResult<T>) -> Result<T, Error> {
        if let Some(failure) = self.failure.get() {
            return Err(failure.clone());
        }
        result.map_err(|error| {
            let location = self.storage.location();
            let reason = error.display_log();
            Error::Backup(format!(
                "the repository in {location}: {}",
                reason.trim_start_matches("Error: ")
            ))
        })
    }

    /// Calls the storage, unless a failure was recorded. After a failure, nothing more is written or removed.
    fn call<T>(&self, call: impl FnOnce(&dyn Storage) -> Result<T, String>) -> RusticResult<T> {
        if let Some(failure) = self.failure.get() {
            return Err(self.fail(failure.clone()));
        }
        let result = call(&*self.storage);
        self.activity.add(0);
        result.map_err(|text| self.fail(Error::Backup(text)))
    }

    fn read(&self, kind: FileType, id: &Id, range: Option<std::ops::Range<u64>>) -> RusticResult<Bytes> {
        let name = storage_path(kind, id);
        let missing = || format!("{name} is missing in {}", self.storage.location());
        self.call(|storage| storage.read(&name, range)?.map(Bytes::from).ok_or_else(missing))
    }
}

fn storage_path(kind: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    match kind {
        FileType::Config => "config".to_string(),
        FileType::Pack => format!("data/{}/{}", &hex[..2], hex.as_str()),
        _ => format!("{}/{}", kind.dirname(), hex.as_str()),
    }
}

impl ReadBackend for Shared {
    fn location(&self) -> String {
        self.storage.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let config = self.call(|storage| storage.read("config", None))?;
            return Ok(Vec::from_iter(
                config.map(|content| (Id::default(), content.len() as u32)),
            ));
        }
        if let (FileType::Pack, Some(packs)) = (kind, self.intact_packs.get()) {
            return Ok(packs.clone());
        }
        let files = self.call(|storage| storage.list(kind.dirname()))?.into_iter();
        // Skip empty snapshot files, which a crash of the storage can leave. The library would fail on them.
        let is_empty_snapshot = |size| kind == FileType::Snapshot && size == 0;
        Ok(files
            .filter(|(_, size)| !is_empty_snapshot(*size))
            .filter_map(|(name, size)| Some((name.parse().ok()?, size.try_into().ok()?)))
            .collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.read(kind, id, None)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.read(
            kind,
            id,
            Some(offset.into()..u64::from(offset) + u64::from(length)),
        )
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        storage_path(kind, id)
    }
}

impl WriteBackend for Shared {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        if kind == FileType::Snapshot && self.unread.load(Ordering::SeqCst) != 0 {
            return Err(self.fail(Error::Backup("some files were not read".to_string())));
        }
        let bytes = content.slice().concat();
        drop(content);
        self.call(|storage| storage.write(&storage_path(kind, id), bytes))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.call(|storage| storage.remove(&storage_path(kind, id)))
    }
}

/// The files of the backup in progress.
struct Files(Arc<Vec<SourceFile>>, Arc<Shared>);

impl ReadSource for Files {
    type Open = UnopenedFile;
    type Iter = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<UnopenedFile>>> + Send>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let files = self.0.clone();
        let shared = self.1.clone();
        Box::new((0..files.len()).map_while(move |number| {
            let file = &files[number];
            shared.failure.get().is_none().then(|| {
                let node = to_restic_node(file).map_err(|error| shared.fail(error))?;
                shared.unread.fetch_sub(1, Ordering::SeqCst);
                let path = file.path.clone();
                let open = Some(UnopenedFile(file.clone(), shared.clone()));
                Ok(ReadSourceEntry { path, node, open })
            })
        }))
    }
}

struct UnopenedFile(SourceFile, Arc<Shared>);

impl ReadSourceOpen for UnopenedFile {
    type Reader = Reader;

    fn open(self) -> RusticResult<Reader> {
        let UnopenedFile(source, shared) = self;
        let file = source.open().map_err(|error| shared.fail(error))?;
        let remaining = source.entry.stamp.size;
        if remaining == 0 {
            shared.unread.fetch_sub(1, Ordering::SeqCst);
        }
        let path = source.path;
        Ok(Reader {
            file,
            remaining,
            path,
            shared,
        })
    }
}

struct Reader {
    file: File,
    /// The bytes that have yet to be read.
    remaining: u64,
    path: PathBuf,
    shared: Arc<Shared>,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(self.remaining.try_into().unwrap_or(usize::MAX));
        if let Err(error) = self.file.read_exact(&mut buffer[..count]) {
            self.shared.fail(Error::Backup(format!(
                "cannot read {}: {error}",
                self.path.display()
            )));
            return Err(error);
        }
        self.remaining -= count as u64;
        if count != 0 && self.remaining == 0 {
            self.shared.unread.fetch_sub(1, Ordering::SeqCst);
        }
        self.shared.activity.add(count);
        Ok(count)
    }
}

/// Converts a file to a restic node. Omits metadata that differs between two copies of the same file, so that
/// unchanged directories take no new space.
fn to_restic_node(source: &SourceFile) -> Result<Node, Error> {
    let entry = &source.entry;
    let attributes = source.attributes()?;
    let device = source.entry.kind.device;
    let unsupported = |reason| Error::Unsupported {
        path: source.path.display().to_string(),
        reason,
    };
    let (kind, kind_bits) = match entry.kind.format {
        Kind::DIRECTORY => (NodeType::Dir, 1 << 31),
        Kind::SYMLINK => (
            NodeType::from_link(Path::new(OsStr::from_bytes(&entry.kind.target))),
            1 << 27,
        ),
        BLOCK_DEVICE => (NodeType::Dev { device }, 1 << 26),
        CHARACTER_DEVICE => (NodeType::Chardev { device }, 1 << 26 | 1 << 21),
        FIFO => (NodeType::Fifo, 1 << 25),
        SOCKET => (NodeType::Socket, 1 << 24),
        _ => (NodeType::File, 0),
    };
    let special = SPECIAL_BITS.iter().filter(|(linux, _)| entry.mode & linux != 0);
    // restic cannot parse a year that is negative or has more than four digits.
    let seconds = attributes
        .modified
        .seconds
        .clamp(-62_000_000_000, 253_000_000_000);
    let time = Timestamp::new(seconds, attributes.modified.nanos as i32).ok();
    let mut meta = Metadata {
        mode: Some(entry.mode & 0o777 | kind_bits | special.map(|(_, go)| go).sum::<u32>()),
        mtime: time,
        atime: time,
        ctime: time,
        uid: Some(entry.owner),
        gid: Some(entry.group),
        size: entry.stamp.size,
        ..Metadata::default()
    };
    if entry.is_hard_linked() {
        (meta.inode, meta.device_id, meta.links) = (
            entry.stamp.inode.number,
            entry.stamp.inode.device,
            entry.links.into(),
        );
    }
    for Xattr { name, value } in attributes.xattrs {
        // The library does not export the type of an attribute, but it can parse one.
        let parsed = String::from_utf8(name)
            .ok()
            .and_then(|name| serde_json::from_value(json!({"name": name, "value": null})).ok());
        meta.extended_attributes
            .push(parsed.ok_or_else(|| unsupported("the name of an extended attribute is not UTF-8"))?);
        if let Some(last) = meta.extended_attributes.last_mut() {
            last.value = Some(value);
        }
    }
    Ok(Node::new_node(
        source.path.file_name().unwrap_or_default(),
        kind,
        meta,
    ))
}

fn node_kind(node: &Node) -> Kind {
    let (format, device) = match node.node_type {
        NodeType::File => (Kind::FILE, 0),
        NodeType::Dir => (Kind::DIRECTORY, 0),
        NodeType::Symlink { .. } => (Kind::SYMLINK, 0),
        NodeType::Dev { device } => (BLOCK_DEVICE, device),
        NodeType::Chardev { device } => (CHARACTER_DEVICE, device),
        NodeType::Fifo => (FIFO, 0),
        NodeType::Socket => (SOCKET, 0),
    };
    let target = match node.is_symlink() {
        true => node.node_type.to_link().as_os_str().as_bytes().to_vec(),
        false => Vec::new(),
    };
    Kind {
        format,
        target,
        device,
    }
}

fn to_attributes(meta: Metadata) -> Attributes {
    let mode = meta.mode.unwrap_or(0o600);
    let nanos = meta.mtime.unwrap_or_default().as_nanosecond();
    let special = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0);
    let time = Time {
        seconds: nanos.div_euclid(1_000_000_000) as i64,
        nanos: nanos.rem_euclid(1_000_000_000) as u32,
    };
    let xattrs = meta.extended_attributes.into_iter().map(|xattr| Xattr {
        name: xattr.name.into_bytes(),
        value: xattr.value.unwrap_or_default(),
    });
    Attributes {
        mode: mode & 0o777 | special.map(|(linux, _)| linux).sum::<u32>(),
        owner: meta.uid.unwrap_or(0),
        group: meta.gid.unwrap_or(0),
        modified: time,
        accessed: time,
        xattrs: xattrs.collect(),
    }
}

/// Restores the directory `root` recursively. The library's own restore is not used, because it only logs
/// failures to set an owner or a mode.
fn extract(
    repository: &rustic_core::Repository<IndexedFullStatus>,
    shared: &Shared,
    sink: &Sink,
    root: Node,
) -> Result<(), Error> {
    let mut pending = vec![(Vec::new(), root)];
    let mut directories = Vec::new();
    let mut linked: HashMap<(u64, u64), Vec<u8>> = HashMap::new();
    while let Some((parent, directory)) = pending.pop() {
        let tree = directory
            .subtree
            .ok_or_else(|| Error::Backup("a directory of the backup is damaged".to_string()))?;
        for node in shared.check(repository.get_tree(&tree))?.nodes {
            let path = Sink::join(&parent, node.name().as_bytes())?;
            if node.meta.links > 1 && !node.is_dir() {
                let first = linked
                    .entry((node.meta.device_id, node.meta.inode))
                    .or_insert_with(|| path.clone());
                if *first != path {
                    sink.link(&path, first)?;
                    continue;
                }
            }
            sink.create(&path, &node_kind(&node))?;
            if node.is_file() {
                sink.write_file(&path, node.meta.size, |content| {
                    shared.check(repository.dump(&node, content))
                })?;
            }
            match node.is_dir() {
                true => pending.push((path, node)),
                false => sink.set_attributes(&path, &to_attributes(node.meta))?,
            }
        }
        directories.push((parent, directory.meta));
    }
    directories
        .into_iter()
        .rev()
        .try_for_each(|(path, meta)| sink.set_attributes(&path, &to_attributes(meta)))
}
