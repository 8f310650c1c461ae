//! Writes and removes a task's files on this host. The files for secrets and configs exist only in memory.
//! The task also gets a directory on disk. `core/secret_files.rs` defines the contents, and
//! `agent/node/src/core/stale_files.rs` decides when to delete the files.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use skep_common::{FileContext, FileError, default_if_not_found, if_found};
use skep_model::TaskId;

use crate::core::secret_files::SecretFile;
use crate::core::slot_paths::{MOUNTS_SUFFIX, SLOTS_DIR};
use crate::core::userns_remap::UsernsRemap;

/// An empty file in the directory of a task that still ran when Docker was stopped.
const STOPPED_FILE: &str = "stopped-with-docker";

/// A file's path on the host, and its path in the container.
pub type FileMount = (PathBuf, String);

/// The root directories for task files: on disk, in memory, and for mounts of volumes. Each task has a subdirectory in
/// each, named after the task's id.
#[derive(Clone, Debug)]
pub struct TaskFiles {
    disk: PathBuf,
    memory: PathBuf,
    mounts: PathBuf,
}

impl TaskFiles {
    pub fn new(state_dir: &Path, run_dir: &Path) -> TaskFiles {
        let mut mounts = run_dir.components().as_path().as_os_str().to_owned();
        mounts.push(MOUNTS_SUFFIX);
        TaskFiles {
            mounts: mounts.into(),
            disk: state_dir.join("tasks"),
            memory: run_dir.join("tasks"),
        }
    }

    pub fn state_dir(&self) -> PathBuf {
        self.disk.parent().map(PathBuf::from).unwrap_or_default()
    }

    /// The task's directory on disk.
    pub fn directory(&self, task_id: &TaskId) -> PathBuf {
        self.disk.join(task_id.as_str())
    }

    /// The directory for the task's [mount points](crate::core::slot_paths::mount_point).
    pub fn mounts_directory(&self, task_id: &TaskId) -> PathBuf {
        self.mounts.join(task_id.as_str())
    }

    /// Records that a stop of Docker ends the task. The record outlasts a reboot.
    pub fn record_docker_stop(&self, task_id: &TaskId) -> Result<(), FileError> {
        let directory = self.directory(task_id);
        let path = directory.join(STOPPED_FILE);
        let written = fs::create_dir_all(&directory).and_then(|()| fs::write(&path, ""));
        written.on_file("write", &path)
    }

    /// Undoes [`Self::record_docker_stop`].
    pub fn forget_docker_stop(&self, task_id: &TaskId) -> Result<(), FileError> {
        let path = self.directory(task_id).join(STOPPED_FILE);
        default_if_not_found(fs::remove_file(&path)).on_file("remove", &path)
    }

    /// Whether [`Self::record_docker_stop`] was called for the task.
    pub fn has_docker_stop(&self, task_id: &TaskId) -> bool {
        self.directory(task_id).join(STOPPED_FILE).exists()
    }

    /// Writes the files to a new tmpfs for the task, replacing an earlier one.
    ///
    /// # Errors
    /// Returns a [`FileError`] if a step fails. The next call, or [`TaskFiles::remove`], cleans up the
    /// partial result.
    pub fn write(
        &self,
        task_id: &TaskId,
        files: &[SecretFile],
        remap: UsernsRemap,
    ) -> Result<Vec<FileMount>, FileError> {
        if files.is_empty() {
            return Ok(Vec::new());
        }
        let directory = self.memory.join(task_id.as_str());
        remove(&directory)?;
        let mounted = fs::create_dir_all(&directory).and_then(|()| mount_tmpfs(&directory));
        mounted.on_file("create the tmpfs", &directory)?;
        let mut mounts = Vec::with_capacity(files.len());
        for (number, file) in files.iter().enumerate() {
            let path = directory.join(number.to_string());
            write_file(&path, file, remap).on_file("write", &path)?;
            mounts.push((path, file.target.clone()));
        }
        Ok(mounts)
    }

    /// Removes what only a running container needs: the task's secrets, configs and mount points. Succeeds if there are
    /// none.
    pub fn remove_secrets(&self, task_id: &TaskId) -> Result<(), FileError> {
        remove(&self.memory.join(task_id.as_str()))?;
        remove_mount_points(&self.mounts_directory(task_id))
    }

    /// Removes all files of the task. Succeeds if there are none.
    pub fn remove(&self, task_id: &TaskId) -> Result<(), FileError> {
        self.remove_secrets(task_id)?;
        remove(&self.disk.join(task_id.as_str()))
    }

    /// Ids of the tasks that have files.
    pub fn task_ids(&self) -> Result<BTreeSet<TaskId>, FileError> {
        let mut ids = BTreeSet::new();
        for root in [&self.disk, &self.memory, &self.mounts] {
            let entries = if_found(fs::read_dir(root)).on_file("list", root)?;
            let entries = entries.into_iter().flatten().flatten();
            ids.extend(entries.map(|e| TaskId::from(&*e.file_name().to_string_lossy())));
        }
        Ok(ids)
    }

    /// Removes the files of all tasks. Continues after errors, and returns them.
    pub fn clear(&self) -> Vec<FileError> {
        match self.task_ids() {
            Ok(ids) => ids.iter().filter_map(|id| self.remove(id).err()).collect(),
            Err(error) => vec![error],
        }
    }
}

/// Mounts a tmpfs that only root can enter. Containers mount individual files from it. Uses `noswap` where
/// available (Linux 6.4 and later), so that secrets never reach a disk. Does not use `noexec`, because
/// configs are used for scripts.
fn mount_tmpfs(directory: &Path) -> std::io::Result<()> {
    let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID;
    let with = |options: &str| mount(Some("tmpfs"), directory, Some("tmpfs"), flags, Some(options));
    match with("mode=0700,noswap") {
        Err(Errno::EINVAL) => with("mode=0700")?,
        done => done?,
    }
    Ok(())
}

fn write_file(path: &Path, file: &SecretFile, remap: UsernsRemap) -> std::io::Result<()> {
    let owner = remap.to_host_ids(file.uid, file.gid);
    let (uid, gid) =
        owner.ok_or_else(|| std::io::Error::other("its uid or gid is too large for userns-remap"))?;
    File::create(path)?.write_all(&file.data)?;
    chown(path, Some(uid), Some(gid))?;
    fs::set_permissions(path, Permissions::from_mode(file.mode))
}

fn remove(directory: &Path) -> Result<(), FileError> {
    // The unmount is lazy, so running containers keep their open files.
    while umount2(directory, MntFlags::MNT_DETACH).is_ok() {}
    default_if_not_found(fs::remove_dir_all(directory)).on_file("remove", directory)
}

/// Unmounts and removes a tree of empty directories. Deletes no file, because the mounts hold users' data.
fn remove_mount_points(directory: &Path) -> Result<(), FileError> {
    while umount2(directory, MntFlags::MNT_DETACH).is_ok() {}
    // A mount point is inside `SLOTS_DIR`. If it is still mounted, its contents must stay.
    if !directory
        .parent()
        .is_some_and(|parent| parent.ends_with(SLOTS_DIR))
    {
        let entries = if_found(fs::read_dir(directory)).on_file("list", directory)?;
        for entry in entries.into_iter().flatten() {
            remove_mount_points(&entry.on_file("list", directory)?.path())?;
        }
    }
    default_if_not_found(fs::remove_dir(directory)).on_file("remove", directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contents_of_a_mount_point_are_never_removed() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::new(&dir.path().join("state"), &dir.path().join("run/"));
        let data = dir.path().join("run-mounts/t1/0/.skep-slots/db.1/empty");
        fs::create_dir_all(&data).unwrap();
        assert_eq!(files.clear().len(), 1);
        fs::remove_dir(&data).unwrap();
        assert!(files.clear().is_empty() && files.task_ids().unwrap().is_empty());
    }

    #[test]
    fn task_files_are_listed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let files = TaskFiles::new(&dir.path().join("state"), &dir.path().join("run"));
        assert_eq!(files.task_ids().unwrap(), BTreeSet::new());
        fs::create_dir_all(files.directory(&"t1".into())).unwrap();
        fs::create_dir_all(dir.path().join("run/tasks/t2")).unwrap();
        assert_eq!(
            files.task_ids().unwrap(),
            BTreeSet::from(["t1".into(), "t2".into()])
        );
        files.remove(&"t1".into()).unwrap();
        files.remove(&"t1".into()).unwrap();
        assert_eq!(files.task_ids().unwrap(), BTreeSet::from(["t2".into()]));
        assert!(files.clear().is_empty());
        assert_eq!(files.task_ids().unwrap(), BTreeSet::new());
        assert_eq!(
            files.write(&"t3".into(), &[], UsernsRemap::default()).unwrap(),
            []
        );
    }
}
