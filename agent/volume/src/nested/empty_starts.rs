//! Keeps a database server from starting on an empty directory while a nested volume or an unmounted disk has its data.
//! Each slot has its own directory, so the rule of one server for each directory does not see these cases.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};

use bollard::models::ContainerInspectResponse;
use skep_common::blocking::in_place;
use skep_common::{FileContext, FileError, if_found};
use skep_docker::core::slot_paths::SLOTS_DIR;
use skep_docker::engine::Engine;
use skep_docker::engine::nested_volumes::{self, NestedMount};
use skep_model::Assignments;
use skep_model::database::{Database, Server, Storage};

use super::dir::Dir;
use super::images::Images;
use super::renames::{follow_link, live_slots, number};
use crate::error::VolumeError;
use crate::local::unmounted_disks;

/// The search for slots ends after this many directories, nearest to the volume's root first.
const MAX_DIRS: usize = 200;

/// `mounts` are the kept nested volumes of `container`, which belongs to `slot`.
///
/// # Errors
/// A transient error if another service still uses the data, and a permanent one if the task cannot see it.
pub async fn check(
    images: &Images,
    assignments: &Assignments,
    container: &ContainerInspectResponse,
    mounts: &[NestedMount],
    slot: &str,
) -> Result<(), VolumeError> {
    for database in databases(images, container, mounts).await? {
        if database.storage == Storage::HostDirectory {
            in_place(|| check_disk(&database))?;
        }
        if database.storage != Storage::LocalVolume || in_place(|| has_files(database.directory.as_ref()))? {
            continue;
        }
        let Database { server, source, .. } = &database;
        let live = live_slots(assignments);
        if let Some(other) = other_service(&images.engine, &database, slot, &live).await? {
            return Err(VolumeError::transient(format!(
                "waiting for the service of {other} to be removed, because it runs {server} at the same path in volume {source}. \
                 For two databases, give each its own volume"
            )));
        }
        for volume in container
            .mounts
            .iter()
            .flatten()
            .filter_map(|mount| mount.name.as_ref())
        {
            let Some(root) = nested_volumes::volume_root(container, volume) else {
                continue;
            };
            let own = mounts.iter().find(|mount| {
                mount.root == root
                    && database
                        .directory
                        .contains(&*mount.nested.slots_dir.to_string_lossy())
            });
            let used = own.map(|mount| mount.nested.slots_dir.as_path());
            // In the database's own volume, the data may be that of the service's earlier name.
            let is_free = |name: &str| volume == source && !live.iter().any(|live| live == name);
            if let Some(dir) = in_place(|| find_hidden(root, *server, slot, used, is_free))? {
                return Err(VolumeError::permanent(format!(
                    "{server} would start empty, because the image or the mounts no longer lead to its data in {}. \
                     Go back to the earlier ones, and dump the data. To start empty, add .old to that directory's name",
                    dir.display()
                )));
            }
        }
    }
    Ok(())
}

/// A database that already has files below the mount point starts, because the entry in `/etc/fstab` may be stale. Blocks.
fn check_disk(database: &Database) -> Result<(), VolumeError> {
    let directory = Path::new(&database.directory);
    match unmounted_disks::above(directory)? {
        Some(point) if !has_files(directory)? => Err(VolumeError::transient(format!(
            "waiting for the disk that /etc/fstab lists at {}, because {} would start empty in {}. \
             Mount the disk, or remove its entry",
            point.display(),
            database.server,
            database.source
        ))),
        _ => Ok(()),
    }
}

/// The Engine reads no script of a container while a mount's source is missing. So this creates the slot's directories,
/// but only for a moment: a slot that has one never continues with another slot's data.
async fn databases(
    images: &Images,
    container: &ContainerInspectResponse,
    mounts: &[NestedMount],
) -> Result<Vec<Database>, VolumeError> {
    let mut created = Vec::new();
    for mount in mounts {
        in_place(|| {
            let slots = Dir::open(&mount.root)?.create(&mount.nested.slots_dir, images.root_access())?;
            if !slots.has(&mount.slot)? {
                fs::create_dir(slots.entry(&mount.slot)).on_file("create", mount.dir())?;
                created.push((slots, mount));
            }
            Ok::<(), FileError>(())
        })?;
    }
    let databases = images.engine.databases(container).await;
    for (slots, mount) in created {
        in_place(|| fs::remove_dir(slots.entry(&mount.slot))).on_file("remove", mount.dir())?;
    }
    Ok(databases?)
}

/// Returns the live slot of another service that has this database, but for the slot's name. That service is probably
/// this one before a rename.
async fn other_service(
    engine: &Engine,
    database: &Database,
    slot: &str,
    live: &[String],
) -> Result<Option<String>, VolumeError> {
    let Some((parent, inside)) = database.directory.split_once(&format!("/{SLOTS_DIR}/{slot}")) else {
        return Ok(None);
    };
    let service = |slot: &str| slot.rsplit_once('.').map(|(service, _)| service.to_string());
    let is_first = |slot: &str| matches!(number(slot), Some(0 | 1));
    for row in engine.task_summaries().await? {
        let Some(other) = row.labels.as_ref().and_then(nested_volumes::slot_of) else {
            continue;
        };
        let is_same_slot = number(&other) == number(slot) || is_first(&other) && is_first(slot);
        if !is_same_slot || service(&other) == service(slot) || !live.contains(&other) {
            continue;
        }
        // The other slot may be a link, after an earlier rename.
        let directory = PathBuf::from(format!("{parent}/{SLOTS_DIR}/{other}{inside}"));
        let Some(directory) =
            in_place(|| if_found(directory.canonicalize())).on_file("resolve", &directory)?
        else {
            continue;
        };
        let container = match engine.inspect(row.id.as_deref().unwrap_or_default()).await {
            Err(error) if error.status() == Some(404) => continue,
            inspected => inspected?,
        };
        let same = Database {
            directory: directory.to_string_lossy().into_owned(),
            ..database.clone()
        };
        if engine
            .databases(&container)
            .await?
            .iter()
            .any(|one| one.conflicts_with(&same))
        {
            return Ok(Some(other));
        }
    }
    Ok(None)
}

/// Whether a server has written to its directory. Directories do not count, because mount points leave them. Blocks.
fn has_files(dir: &Path) -> Result<bool, FileError> {
    let entries = if_found(fs::read_dir(dir)).on_file("list", dir)?;
    for entry in entries.into_iter().flatten() {
        let entry = entry.on_file("list", dir)?;
        if !entry.file_type().on_file("inspect", dir)?.is_dir() || entry.file_name() == "appendonlydir" {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a directory with the server's files that belongs to `slot`, or to a free slot. `used` is the parent of the
/// directory that the server would start on. Blocks.
fn find_hidden(
    root: &Path,
    server: Server,
    slot: &str,
    used: Option<&Path>,
    is_free: impl Fn(&str) -> bool,
) -> Result<Option<PathBuf>, VolumeError> {
    let root = Dir::open(root)?;
    let mut queue = VecDeque::from([PathBuf::new()]);
    for _ in 0..MAX_DIRS {
        let Some(path) = queue.pop_front() else { break };
        let Some(dir) = root.find(&path)? else { continue };
        if !path.ends_with(SLOTS_DIR) {
            queue.extend(dir.subdirs()?.iter().map(|name| path.join(name)));
        } else if used != Some(&path) {
            let own = if dir.has(slot)? {
                follow_link(&dir, slot)?
            } else {
                slot.to_string()
            };
            for name in dir.subdirs()? {
                if number(&name).is_some()
                    && (name == own || is_free(&name))
                    && let Some(slot) = dir.find(name.as_ref())?
                    && holds(&slot, server)?
                {
                    return Ok(Some(slot.shown));
                }
            }
        }
    }
    Ok(None)
}

/// Whether the directory or one of its children has the server's files.
fn holds(slot: &Dir, server: Server) -> Result<bool, FileError> {
    let markers: &[&str] = match server {
        Server::PostgreSql => &["PG_VERSION"],
        Server::Redis => &["dump.rdb", "appendonly.aof", "appendonlydir"],
        Server::MySql => &["ibdata1"],
        Server::MongoDb => &["WiredTiger"],
    };
    let children = slot.subdirs()?.into_iter().take(MAX_DIRS);
    for name in std::iter::once(String::new()).chain(children) {
        let Some(dir) = slot.find(name.as_ref())? else {
            continue;
        };
        for marker in markers {
            if dir.has(marker)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unmounted_data_of_the_same_server_is_hidden() {
        let hidden = |file: &str, server| {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
            let used = Some(Path::new("mounted/.skep-slots"));
            let found = find_hidden(root.path(), server, "db.1", used, |name| !name.ends_with(".1"));
            found.unwrap().is_some()
        };
        assert!(hidden("data/.skep-slots/db.1/PG_VERSION", Server::PostgreSql));
        assert!(hidden(
            "a/b/.skep-slots/db.0/pgdata/PG_VERSION",
            Server::PostgreSql
        ));
        assert!(hidden("data/.skep-slots/db.1/dump.rdb", Server::Redis));
        for file in [
            "data/.skep-slots/db.1/dump.rdb",
            "data/.skep-slots/db.1.old/PG_VERSION",
            "data/.skep-slots/live.1/PG_VERSION",
            "mounted/.skep-slots/db.2/PG_VERSION",
            "uploads/.skep-slots/web.1/photo.jpg",
            "17/data/PG_VERSION",
        ] {
            assert!(!hidden(file, Server::PostgreSql), "{file}");
        }
    }
}
