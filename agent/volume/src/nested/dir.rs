//! An open directory inside a volume. Containers can change the volume at any time, so no function here follows a
//! symbolic link in it. Every function blocks.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::libc::{O_DIRECTORY, O_NOFOLLOW};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use skep_common::{FileContext, FileError, if_found};

/// The owner and the mode of a directory, with the host's ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

pub struct Dir {
    file: File,
    /// The path for messages.
    pub shown: PathBuf,
}

impl Dir {
    /// Opens a volume's directory. Links are followed, because only root can have created them.
    pub fn open(root: &Path) -> Result<Dir, FileError> {
        let file = File::open(root).on_file("open", root)?;
        let shown = root.to_path_buf();
        Ok(Dir { file, shown })
    }

    /// Returns a path to an entry of exactly this directory. Child processes can use it too.
    pub fn entry(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new(&format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            self.file.as_raw_fd()
        ))
        .join(name)
    }

    fn child(&self, name: &Path) -> io::Result<Dir> {
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .custom_flags(O_DIRECTORY | O_NOFOLLOW)
            .open(self.entry(name))?;
        let shown = self.shown.join(name);
        Ok(Dir { file, shown })
    }

    /// Opens a directory below this one, if it exists.
    pub fn find(&self, path: &Path) -> Result<Option<Dir>, FileError> {
        let this = self.child(Path::new("."));
        let found = this.and_then(|this| path.iter().try_fold(this, |dir, name| dir.child(name.as_ref())));
        let shown = self.shown.join(path);
        Ok(if_found(found)
            .on_file("open", &shown)?
            .map(|dir| Dir { shown, ..dir }))
    }

    /// Opens a directory below this one. Creates it and its missing parents durably, with `access`.
    pub fn create(self, path: &Path, access: Access) -> Result<Dir, FileError> {
        path.iter().try_fold(self, |parent, name| {
            let shown = parent.shown.join(name);
            let is_new = match fs::create_dir(parent.entry(name)) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
                created => created.map(|()| true).on_file("create", &shown)?,
            };
            let dir = parent.child(name.as_ref()).on_file("open", &shown)?;
            if is_new {
                dir.set_access(access)?;
                parent.sync()?;
            }
            Ok(dir)
        })
    }

    pub fn set_access(&self, access: Access) -> Result<(), FileError> {
        fchown(&self.file, Some(access.uid), Some(access.gid)).on_file("set the owner of", &self.shown)?;
        let mode = Permissions::from_mode(access.mode);
        self.file
            .set_permissions(mode)
            .on_file("set the mode of", &self.shown)?;
        self.sync()
    }

    /// Mounts exactly this directory on `mount_point`, if [`create_mount_point`] has made that.
    pub fn mount_if_expected(&self, mount_point: &Path) -> Result<(), FileError> {
        if !mount_point.try_exists().on_file("check for", mount_point)? {
            return Ok(());
        }
        // An earlier attempt to start may have left its mount.
        while umount2(mount_point, MntFlags::MNT_DETACH).is_ok() {}
        let mounted = mount(
            Some(&self.entry(".")),
            mount_point,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        );
        mounted.on_file("mount", &self.shown)
    }

    pub fn sync(&self) -> Result<(), FileError> {
        self.file.sync_all().on_file("sync", &self.shown)
    }

    /// Syncs the whole file system.
    pub fn sync_all_files(&self) -> Result<(), FileError> {
        nix::unistd::syncfs(&self.file).on_file("sync", &self.shown)
    }

    pub fn is_empty(&self) -> Result<bool, FileError> {
        Ok(fs::read_dir(self.entry("."))
            .on_file("list", &self.shown)?
            .next()
            .is_none())
    }

    /// Whether there is an entry of any kind with this name.
    pub fn has(&self, name: &str) -> Result<bool, FileError> {
        let found = if_found(fs::symlink_metadata(self.entry(name)));
        Ok(found.on_file("check for", self.shown.join(name))?.is_some())
    }

    /// The names of the subdirectories.
    pub fn subdirs(&self) -> Result<Vec<String>, FileError> {
        let list = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(self.entry("."))? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    names.extend(entry.file_name().into_string());
                }
            }
            names.sort();
            Ok(names)
        };
        list().on_file("list", &self.shown)
    }
}

/// Creates a mount point below the task's directory `parent`, which only the containers' root user can enter.
pub fn create_mount_point(parent: &Path, mount_point: &Path, root: Access) -> Result<(), FileError> {
    let mut builder = DirBuilder::new();
    let created = builder.recursive(true).mode(0o711).create(mount_point);
    created.on_file("create", mount_point)?;
    Dir::open(parent)?.set_access(Access { mode: 0o700, ..root })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn no_link_is_followed() {
        let temp = tempfile::tempdir().unwrap();
        let (root, outside) = (temp.path().join("root"), temp.path().join("outside"));
        fs::create_dir(&root).unwrap();
        fs::create_dir(&outside).unwrap();
        symlink(&outside, root.join("link")).unwrap();
        let owner = fs::metadata(&root).unwrap();
        let access = Access {
            uid: owner.uid(),
            gid: owner.gid(),
            mode: 0o1750,
        };
        let open = || Dir::open(&root).unwrap();
        for path in ["link", "link/new"].map(Path::new) {
            assert!(open().create(path, access).is_err() && open().find(path).is_err());
        }
        assert!(Dir::open(&outside).unwrap().is_empty().unwrap());
        assert!(open().find(Path::new("a/b")).unwrap().is_none());
        open().create(Path::new("a/b"), access).unwrap();
        assert_eq!(fs::metadata(root.join("a/b")).unwrap().mode() & 0o7777, 0o1750);
        assert_eq!(open().subdirs().unwrap(), ["a"]);
    }
}
