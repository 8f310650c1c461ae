//! Reads and writes a repository in restic's format. Only this module uses `rustic_core`, whose interface
//! changes with most releases. The format is described in restic's `doc/design.rst`.
//!
//! The library skips a file that it cannot read, and stores the backup without it. Skep must never do that.
//! So [`Backend`] records the first failure, and counts the files that were read completely. The snapshot is
//! written only if all files were read.

mod backend;
mod file_reader;
mod metadata;
mod small_files;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustic_core::jiff::Timestamp;
use rustic_core::jiff::tz::TimeZone;
use rustic_core::repofile::{IndexFile, Node, SnapshotFile};
use rustic_core::{
    BackupOptions, ConfigOptions, Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus,
    PruneOptions, ReadBackend, RepositoryBackends, RepositoryOptions,
};
use serde_json::json;
use skep_storage::Error;
use skep_storage::backups::restore_writer::Sink;
use skep_storage::backups::{Activity, Backup, Identity, VolumeDir, backup_path, source_files, volume_at};

use self::backend::{Backend, storage_path};
use self::file_reader::Files;
use self::metadata::{node_kind, to_attributes};
use super::retention::expired;
use super::storage::Storage;

/// The tag that marks Skep's snapshots. Snapshots without it come from other tools.
const SWARM_TAG: &str = "skep-swarm=";
/// The prefix of the tags that store [`Backup::identities`], one tag for each volume.
const VOLUME_TAG: &str = "skep-volume=";

/// An open repository. It cannot be used again after an error.
pub struct Repository {
    inner: rustic_core::Repository<OpenStatus>,
    backend: Arc<Backend>,
}

impl Repository {
    /// Whether the storage has a repository.
    pub fn exists(storage: &dyn Storage) -> Result<bool, Error> {
        Ok(storage.read("config", None)?.is_some())
    }

    /// Creates a repository. Fails if the storage already contains one, or remnants of one.
    pub fn create(storage: Box<dyn Storage>, password: &str, activity: Arc<Activity>) -> Result<Self, Error> {
        if storage.has_files("snapshots")? {
            let location = storage.location();
            return Err(Error::Backup(format!(
                "{location} has backups already: choose an empty place"
            )));
        }
        let (closed, backend) = connect(storage, activity)?;
        let key = KeyOptions::default();
        let config = ConfigOptions::default();
        let inner = backend.check(closed.init(&Credentials::password(password), &key, &config))?;
        Ok(Self { inner, backend })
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
        let key = serde_json::from_str(key)
            .map_err(|_| Error::WrongSecret("the swarm's key is damaged".to_string()))?;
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
        let (closed, backend) = connect(storage, activity)?;
        let opened = closed.open(secret);
        // `rustic_core` returns the same error for a wrong master key as for a damaged `config` file. So with
        // a master key, every error counts as a wrong key, unless the storage itself has failed.
        let is_key = matches!(secret, Credentials::Masterkey(_));
        if let Err(error) = &opened
            && backend.failure.get().is_none()
            && (is_key || error.is_incorrect_password())
        {
            return Err(Error::WrongSecret(format!(
                "the {secret_name} does not open the repository in {location}"
            )));
        }
        let inner = backend.check(opened)?;
        Ok(Self { inner, backend })
    }

    /// The key that encrypts everything in the repository. It opens the repository without a password.
    pub fn master_key(&self) -> String {
        json!(self.inner.key()).to_string()
    }

    /// Adds a password. Earlier passwords stay valid.
    pub fn add_password(&self, password: &str) -> Result<(), Error> {
        self.backend
            .check(self.inner.add_key(password, &KeyOptions::default()))
            .map(drop)
    }

    pub fn may_remove(&self) -> Result<bool, Error> {
        self.backend.storage.may_remove()
    }

    /// The backups that a swarm has made, oldest first.
    pub fn backups(&self) -> Result<Vec<Backup>, Error> {
        let snapshots = self.backend.check(self.inner.get_all_snapshots())?;
        let mut backups: Vec<Backup> = snapshots.iter().filter_map(parse_snapshot).collect();
        backups.sort_by_key(|backup| backup.at);
        Ok(backups)
    }

    /// Backs up all files of the volumes, or stores no backup at all. `metadata` supplies the timestamp, the
    /// node and the swarm.
    pub fn save(self, metadata: &Backup, dirs: &[VolumeDir]) -> Result<Backup, Error> {
        let source_files = source_files::list(dirs)?;
        let damaged_packs = self.hide_damaged_packs()?;
        let backend = self.backend;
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
        // Read all files, even those that look unchanged since the previous backup. Size and timestamp do not
        // reveal every change of a database file.
        options.parent_opts.force = true;
        options.no_scan = true;
        let paths: Vec<PathBuf> = dirs.iter().map(|dir| backup_path(&dir.volume)).collect();
        let mut repository = self.inner;
        // A checked index would drop the draft's packs, because the backend does not show them.
        let drafted_size =
            small_files::size_limit(repository.config(), &source_files).filter(|_| damaged_packs.is_empty());
        if let Some(size) = drafted_size {
            backend.is_drafting.store(true, Ordering::SeqCst);
            let large = source_files.iter().filter(|file| file.entry.stamp.size >= size);
            let large = Vec::from_iter(large.cloned());
            if !large.is_empty() {
                let files = Files::new(large, backend.clone(), None);
                let indexed = backend.check(repository.to_indexed_ids())?;
                let draft =
                    backend.check(indexed.archive(&options, &files, SnapshotFile::default(), &paths))?;
                options.parent_opts.force = false;
                options.parent_opts.parents = vec![draft.id.to_hex().to_string()];
                let added = draft.summary.map_or(0, |summary| summary.data_added_packed);
                snapshot.summary.get_or_insert_default().data_added_packed = added;
                repository = indexed.drop_index();
            }
            backend.check(repository.apply_config(&small_files::fixed_size_chunker()))?;
            backend.is_drafting.store(false, Ordering::SeqCst);
        }
        let files = Files::new(source_files, backend.clone(), drafted_size);
        let indexed = backend.check(match damaged_packs.is_empty() {
            true => repository.to_indexed_ids(),
            false => repository.to_indexed_ids_checked(),
        })?;
        let stored = backend.check(indexed.archive(&options, &files, snapshot, &paths))?;
        parse_snapshot(&stored).ok_or_else(|| Error::Backup("the backup has no volume".to_string()))
    }

    /// Restores volumes of a backup into empty directories, and syncs them. Fails if fewer than `keep_free`
    /// bytes would stay free.
    pub fn restore(self, id: &str, dirs: &[VolumeDir], keep_free: u64) -> Result<(), Error> {
        let damaged_packs = self.hide_damaged_packs()?;
        let backend = self.backend;
        let snapshot = backend.check(self.inner.get_snapshot_from_str(id, |_| true))?;
        // If a pack is damaged, a later backup stores its blobs again, so they appear in the index twice.
        // Only the library's checked index is guaranteed to choose the intact pack.
        let repository = backend.check(match damaged_packs.is_empty() {
            true => self.inner.to_indexed(),
            false => self.inner.to_indexed_checked(),
        })?;
        for dir in dirs {
            let root = backend.check(repository.node_from_path(snapshot.tree, &backup_path(&dir.volume)))?;
            let sink = Sink::open(&dir.dir, keep_free, &backend.activity)?;
            extract(&repository, &backend, &sink, root)?;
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
                self.backend.storage.location()
            )));
        }
        let snapshots = self.backend.check(self.inner.get_all_snapshots())?;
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
        self.backend.check(self.inner.delete_snapshots(&ids))?;
        let options = PruneOptions::default();
        let plan = self.backend.check(self.inner.prune_plan(&options))?;
        self.backend.check(self.inner.prune(&options, plan))?;
        Ok(ids.len())
    }

    /// Returns the damaged pack files: those that are in the repository's index, but are missing or have the
    /// wrong size. If there are any, the backend from now on shows `rustic_core` only the packs that are both
    /// intact and indexed.
    ///
    /// When the library checks the index, it drops every pack that the backend does not show. The next backup
    /// therefore stores that pack's data again. Truncated packs are hidden because they would make the index
    /// check fail. Packs without an index entry are hidden because the check would add them to the index,
    /// although a prune would delete them.
    fn hide_damaged_packs(&self) -> Result<BTreeSet<Id>, Error> {
        let backend = &self.backend;
        // Read the index before listing the packs. A concurrent backup writes its packs before its index, so
        // in this order none of its packs can appear to be missing.
        let mut indexed = HashSet::new();
        for file in backend.check(self.inner.stream_files::<IndexFile>())? {
            let (_, index) = backend.check(file)?;
            indexed.extend(index.packs.iter().map(|pack| (*pack.id, pack.pack_size())));
        }
        let mut intact = backend.check(backend.list_with_size(FileType::Pack))?;
        intact.retain(|pack| indexed.remove(pack));
        let damaged: BTreeSet<Id> = indexed.into_iter().map(|(id, _)| id).collect();
        if !damaged.is_empty() {
            backend.intact_packs.get_or_init(|| intact);
        }
        Ok(damaged)
    }
}

fn connect(
    storage: Box<dyn Storage>,
    activity: Arc<Activity>,
) -> Result<(rustic_core::Repository<()>, Arc<Backend>), Error> {
    let backend = Arc::new(Backend::new(storage, activity));
    let options = RepositoryOptions::default().no_cache(true);
    let backends = RepositoryBackends::new(backend.clone(), None);
    Ok((
        backend.check(rustic_core::Repository::new(&options, &backends))?,
        backend,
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

/// Restores the directory `root` recursively. The library's own restore is not used, because it only logs
/// failures to set an owner or a mode.
fn extract(
    repository: &rustic_core::Repository<IndexedFullStatus>,
    backend: &Backend,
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
        for node in backend.check(repository.get_tree(&tree))?.nodes {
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
                    backend.check(repository.dump(&node, content))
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
    use std::path::Path;

    use super::*;
    use crate::storage::DirStorage;

    fn storage(dir: &Path) -> Box<dyn Storage> {
        Box::new(DirStorage(dir.to_path_buf()))
    }

    #[test]
    fn create_fails_if_backups_cannot_be_listed() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(storage(&dir.path().join("new")).has_files("snapshots"), Ok(false));
        // Listing a regular file fails with ENOTDIR.
        fs::write(dir.path().join("snapshots"), "").unwrap();
        assert!(Repository::create(storage(dir.path()), "password", Arc::default()).is_err());
        assert!(!dir.path().join("config").exists());
    }

    /// The first backup has too few files for a draft, and the second has enough.
    #[test]
    fn many_small_files_change_no_chunk_and_no_setting() {
        let dir = tempfile::tempdir().unwrap();
        let [location, data, restored] = ["repository", "data", "restored"].map(|name| dir.path().join(name));
        for path in [&location, &data.join("deep/er"), &restored] {
            fs::create_dir_all(path).unwrap();
        }
        let key = Repository::create(storage(&location), "password", Arc::default())
            .unwrap()
            .master_key();
        let open = || Repository::with_key(storage(&location), &key, Arc::default()).unwrap();
        let dirs = |dir: &Path| {
            [VolumeDir {
                volume: "data".into(),
                dir: dir.into(),
            }]
        };
        let save = || open().save(&Backup::default(), &dirs(&data)).unwrap();
        let config = fs::read(location.join("config")).unwrap();
        let mut random = (1_u64..).flat_map(|n| {
            BuildHasherDefault::<DefaultHasher>::new()
                .hash_one(n)
                .to_le_bytes()
        });
        let mut files = Vec::new();
        let mut add = |name: String, size: usize| {
            let content = Vec::from_iter(random.by_ref().take(size));
            fs::write(data.join(&name), &content).unwrap();
            files.push((name, content));
        };
        for size in [(512 << 10) - 1, 512 << 10, 3 << 20] {
            add(format!("deep/er/{size}"), size);
        }
        assert!(save().added_bytes > 4 << 20);
        (0..600).for_each(|size| add(format!("deep/{size}"), size % 7));
        assert!(save().added_bytes < 200_000);
        add("new".into(), 1 << 20);
        let last = save();
        assert!((1 << 20..1_200_000).contains(&last.added_bytes), "{last:?}");

        assert_eq!(fs::read(location.join("config")).unwrap(), config);
        assert_eq!(fs::read_dir(location.join("snapshots")).unwrap().count(), 3);
        open().restore(&last.id, &dirs(&restored), 0).unwrap();
        for (name, content) in files {
            assert!(fs::read(restored.join(&name)).unwrap() == content, "{name}");
        }
    }

    #[test]
    fn damaged_key_file_is_not_a_wrong_password() {
        let dir = tempfile::tempdir().unwrap();
        let keys = dir.path().join("keys");
        fs::create_dir(&keys).unwrap();
        fs::write(keys.join("a".repeat(64)), "damaged").unwrap();
        fs::write(dir.path().join("config"), "config").unwrap();
        let opened = Repository::with_password(storage(dir.path()), "password", Arc::default());
        let error = opened.map(drop).unwrap_err().to_string();
        assert!(error.starts_with("the repository in"), "{error}");
    }
}
