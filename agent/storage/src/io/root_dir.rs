//! Opens files inside a root directory without ever escaping it, even if another program modifies the
//! directory concurrently.
//!
//! Every path is resolved with `openat2`, which rejects symbolic links and mount points along the way. The
//! result is an `O_PATH` handle, which neither opens a device nor blocks on a FIFO. Only a handle that is
//! known to be a regular file or a directory is actually opened.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, ResolveFlags, StatxFlags, StatxTimestamp};
use rustix::io::Errno;

use crate::core::entry::{Entry, Inode, Kind, Stamp, Time};
use crate::core::path;
use crate::error::Error;

type Result<T, E = Errno> = std::result::Result<T, E>;

/// The longest path that one system call takes, in bytes.
const PATH_MAX: usize = 4095;
const EXT4: u32 = 0xEF53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683E;

pub struct RootDir {
    root: OwnedFd,
    /// The side of the transfer that this directory is on, such as "source" or "target". It appears in error
    /// messages.
    side: &'static str,
}

impl RootDir {
    /// Opens the directory. Fails if `location` contains a symbolic link, because anyone who can write to a
    /// parent could use one to redirect access to any directory of the host.
    pub fn open(location: &Path, side: &'static str) -> Result<Self, Error> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = fs::openat2(fs::CWD, location, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
        let root = opened.map_err(|errno| Error::File {
            action: "open",
            path: path::display(location.as_os_str().as_bytes()),
            side,
            errno,
        })?;
        Ok(Self { root, side })
    }

    pub fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Resolves a valid path to a handle. Fails with `EXDEV` at a mount point.
    pub fn resolve(&self, path: &[u8]) -> Result<Handle> {
        resolve_beneath(self.root(), path)
    }

    /// Returns a function that describes a failed action on a path.
    pub fn error<'a>(&'a self, action: &'static str, path: &'a [u8]) -> impl Fn(Errno) -> Error + 'a {
        move |errno| Error::File {
            action,
            path: path::display(path),
            side: self.side,
            errno,
        }
    }

    /// Whether the kernel's tracer can report all writes to this file system (`core/write_trace.rs`).
    pub fn can_be_traced(&self) -> bool {
        fs::fstatfs(&self.root).is_ok_and(|system| matches!(system.f_type as u32, EXT4 | XFS))
    }

    /// Whether every write to a clean page updates the file's ctime, even a write through `mmap`. ext4, XFS
    /// and Btrfs do that in `page_mkwrite`. tmpfs does not, and ZFS, NFS and FUSE update the ctime later or
    /// never.
    pub fn has_reliable_stamps(&self) -> bool {
        fs::fstatfs(&self.root).is_ok_and(|system| matches!(system.f_type as u32, EXT4 | XFS | BTRFS))
    }
}

/// Resolves a valid path beneath a directory.
pub fn resolve_beneath(directory: BorrowedFd<'_>, path: &[u8]) -> Result<Handle> {
    if path.len() > PATH_MAX {
        let (first, _) = path::split(&path[..=PATH_MAX]);
        if first.is_empty() {
            return Err(Errno::NAMETOOLONG);
        }
        return resolve_beneath(
            resolve_beneath(directory, first)?.as_fd(),
            &path[first.len() + 1..],
        );
    }
    let path = if path.is_empty() { b"." } else { path };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    fs::openat2(directory, path, flags, Mode::empty(), resolve).map(Handle)
}

/// Returns `None` for errors that a concurrent change to the directory causes. That includes `EAGAIN`, which
/// means that another program holds a file lease (fcntl(2)).
pub fn none_if_changed<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::STALE | Errno::AGAIN) => {
            Ok(None)
        }
        Err(errno) => Err(errno),
    }
}

/// Creates a file of any kind. Only root can access it until its attributes are set.
pub fn create_file(parent: &Handle, name: &[u8], kind: &Kind) -> Result<()> {
    match FileType::from_raw_mode(kind.format) {
        FileType::Directory => fs::mkdirat(parent, name, Mode::RWXU),
        FileType::Symlink => fs::symlinkat(&kind.target, parent, name),
        FileType::Unknown => Err(Errno::INVAL),
        other => fs::mknodat(parent, name, other, Mode::RUSR | Mode::WUSR, kind.device),
    }
}

/// An `O_PATH` handle to a file of any kind. For a symbolic link, it refers to the link itself.
pub struct Handle(OwnedFd);

impl AsFd for Handle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Handle {
    /// Returns a path for system calls that do not accept an `O_PATH` handle. The path refers to exactly this
    /// file, even if it is a symbolic link.
    pub fn proc_path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }

    /// Returns the file's metadata. The target of a symbolic link is left empty.
    pub fn stat(&self) -> Result<Entry> {
        self.stat_child(b"")
    }

    /// Returns the metadata of a file in this directory. `name` must be a single component of a valid path,
    /// or empty.
    pub fn stat_child(&self, name: &[u8]) -> Result<Entry> {
        let stat = fs::statx(
            self,
            name,
            AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT,
            StatxFlags::BASIC_STATS | StatxFlags::BTIME,
        )?;
        let time = |stamp: StatxTimestamp| Time {
            seconds: stamp.tv_sec,
            nanos: stamp.tv_nsec,
        };
        let kind = Kind {
            device: fs::makedev(stat.stx_rdev_major, stat.stx_rdev_minor),
            ..Kind::new(u32::from(stat.stx_mode) & Kind::FORMAT)
        };
        let inode = Inode {
            device: fs::makedev(stat.stx_dev_major, stat.stx_dev_minor),
            number: stat.stx_ino,
            created: time(stat.stx_btime),
        };
        Ok(Entry {
            stamp: Stamp {
                inode,
                size: if kind.is_file() { stat.stx_size } else { 0 },
                modified: time(stat.stx_mtime),
                changed: time(stat.stx_ctime),
            },
            kind,
            accessed: time(stat.stx_atime),
            mode: u32::from(stat.stx_mode) & !Kind::FORMAT,
            owner: stat.stx_uid,
            group: stat.stx_gid,
            links: stat.stx_nlink,
            bytes_on_disk: stat.stx_blocks.saturating_mul(512),
        })
    }

    /// Fails with `ESTALE` unless this is the same file as the scanned entry.
    pub fn ensure_same(self, scanned: &Entry) -> Result<Self> {
        let current = self.stat()?;
        let is_same =
            current.stamp.inode == scanned.stamp.inode && current.kind.format == scanned.kind.format;
        if is_same { Ok(self) } else { Err(Errno::STALE) }
    }

    /// Opens a regular file or a directory. Fails with `EINVAL` for other kinds. Reading does not update the
    /// access time.
    pub fn open(&self, access: OFlags) -> Result<File> {
        let kind = self.stat()?.kind;
        if !kind.is_file() && !kind.is_directory() {
            return Err(Errno::INVAL);
        }
        let flags = access | OFlags::NOATIME | OFlags::NONBLOCK | OFlags::CLOEXEC;
        fs::open(self.proc_path(), flags, Mode::empty()).map(File::from)
    }
}
