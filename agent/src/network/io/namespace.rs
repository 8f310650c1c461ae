//! Makes, enters and removes network namespaces: one for encrypted networks, which outlives the agent, and those of containers.
//! They are held by bind mounts.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::thread;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{NSFS_MAGIC, fstatfs};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

#[derive(Debug, thiserror::Error)]
#[error("{operation} the network namespace {path}: {source}")]
pub struct NamespaceError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

#[derive(Debug)]
pub struct Namespace {
    path: PathBuf,
    file: File,
    /// Nothing is in it yet.
    pub is_new: bool,
}

impl Namespace {
    /// The one that is mounted at `path`, or a new one.
    ///
    /// # Errors
    /// When the kernel gives none, or it cannot be mounted.
    pub fn open(path: &Path) -> Result<Self, NamespaceError> {
        let failed = |operation| {
            move |source| NamespaceError {
                operation,
                path: path.to_path_buf(),
                source,
            }
        };
        let is_there = is_there(path).map_err(failed("look at"))?;
        if !is_there {
            make(path).map_err(failed("make"))?;
        }
        let file = File::open(path).map_err(failed("open"))?;
        Ok(Self {
            path: path.to_path_buf(),
            file,
            is_new: !is_there,
        })
    }

    /// Names it to netlink, as long as it is not dropped.
    pub fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Does something on a thread inside the namespace, where tokio's sockets can be made, too.
    ///
    /// # Errors
    /// When the thread cannot enter.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, NamespaceError> {
        run_in(&self.file, work).map_err(|source| NamespaceError {
            operation: "enter",
            path: self.path.clone(),
            source,
        })
    }

    /// Lets go of it for good: it ends with the last process that has something in it.
    ///
    /// # Errors
    /// When it cannot be unmounted.
    pub fn remove(&self) -> Result<(), NamespaceError> {
        let unmounted = umount2(&self.path, MntFlags::MNT_DETACH).map_err(io::Error::from);
        let removed = unmounted.and_then(|()| fs::remove_file(&self.path));
        removed.map_err(|source| NamespaceError {
            operation: "remove",
            path: self.path.clone(),
            source,
        })
    }
}

/// Whether a namespace is mounted there.
///
/// # Errors
/// When the path cannot be looked at.
pub fn is_there(path: &Path) -> io::Result<bool> {
    match File::open(path) {
        Ok(file) => Ok(fstatfs(file)?.filesystem_type() == NSFS_MAGIC),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Does something on a thread inside a container's namespace.
///
/// # Errors
/// When the thread cannot enter.
pub fn inside<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T, NamespaceError> {
    let file = File::open(path);
    file.and_then(|file| run_in(&file, work))
        .map_err(|source| NamespaceError {
            operation: "enter",
            path: path.to_path_buf(),
            source,
        })
}

/// Does something on a thread in a new namespace, which ends with what was opened there.
///
/// # Errors
/// When the kernel gives none.
pub fn in_new<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let runtime = Handle::current();
    on_thread(|| {
        let _entered = runtime.enter();
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    })
}

fn run_in<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let runtime = Handle::current();
    on_thread(|| {
        let _entered = runtime.enter();
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    })
}

fn make(path: &Path) -> io::Result<()> {
    File::create(path)?;
    on_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        // Packets come in by any of the tunnel's devices and leave by one.
        for scope in ["all", "default"] {
            fs::write(format!("/proc/sys/net/ipv4/conf/{scope}/rp_filter"), "0")?;
        }
        let none = None::<&str>;
        mount(
            Some("/proc/thread-self/ns/net"),
            path,
            none,
            MsFlags::MS_BIND,
            none,
        )?;
        Ok(())
    })
}

/// Runs `work` on a thread of its own, which ends in whatever namespace it went to. The runtime's other tasks go on meanwhile.
fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let run = || thread::scope(|scope| scope.spawn(work).join());
    let ended = match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(run),
        _ => run(),
    };
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
