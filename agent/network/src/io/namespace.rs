//! Creates, enters and removes network namespaces. The namespace of encrypted networks has a bind mount, so
//! it outlives the agent. The other namespaces that the agent enters belong to containers.

use std::fs::{self, File};
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::{io, thread};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{NSFS_MAGIC, fstatfs};
use skep_common::blocking::in_place;
use skep_common::{FileContext, FileError};
use skep_host::error_format::chain;
use tokio::io::Interest;
use tokio::runtime::Handle;

use super::async_fd;

/// This file signals a priority event at each mount and unmount (proc_pid_mounts(5)).
const MOUNTS: &str = "/proc/thread-self/mounts";

#[derive(Debug)]
pub struct Namespace {
    path: PathBuf,
    file: File,
    /// Whether the namespace was just created, and is therefore still empty.
    pub is_new: bool,
}

impl Namespace {
    /// Opens the namespace that is mounted at `path`, or makes a new one there.
    ///
    /// # Errors
    /// When the namespace cannot be made, mounted or opened.
    pub fn open(path: &Path) -> Result<Self, FileError> {
        let is_mounted = exists(path).on_file("inspect the network namespace", path)?;
        if !is_mounted {
            create(path).on_file("create the network namespace", path)?;
        }
        let file = File::open(path).on_file("open the network namespace", path)?;
        Ok(Self {
            path: path.to_path_buf(),
            file,
            is_new: !is_mounted,
        })
    }

    /// The file descriptor that identifies the namespace in netlink requests. It is valid until `self` is
    /// dropped.
    pub fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    /// Runs `work` on a thread inside the namespace. `work` may create tokio sockets.
    ///
    /// # Errors
    /// When the thread cannot enter the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, FileError> {
        run_in(&self.file, work).on_file("enter the network namespace", &self.path)
    }

    /// Unmounts the namespace. The namespace ends once no process has anything open in it.
    ///
    /// # Errors
    /// When the namespace cannot be unmounted.
    pub fn remove(&self) -> Result<(), FileError> {
        let unmounted = umount2(&self.path, MntFlags::MNT_DETACH).map_err(io::Error::from);
        let removed = unmounted.and_then(|()| fs::remove_file(&self.path));
        removed.on_file("remove the network namespace", &self.path)
    }
}

/// Whether a namespace is mounted at `path`.
///
/// # Errors
/// When the path cannot be inspected.
pub fn exists(path: &Path) -> io::Result<bool> {
    match File::open(path) {
        Ok(file) => Ok(fstatfs(file)?.filesystem_type() == NSFS_MAGIC),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether a container's namespace exists. If the check fails, the namespace counts as missing.
pub fn is_mounted(namespace: &Path) -> bool {
    exists(namespace).unwrap_or_else(|error| {
        tracing::debug!(error = %chain(&error), namespace = %namespace.display(), "cannot inspect a container's namespace");
        false
    })
}

/// Waits until Docker has mounted a container's namespace.
///
/// # Errors
/// When the mounts cannot be watched, or the path cannot be inspected.
pub async fn wait_until_mounted(namespace: &Path) -> Result<(), FileError> {
    let path = Path::new(MOUNTS);
    let mounts = File::open(path).and_then(|file| async_fd::register(file, Interest::PRIORITY));
    let mounts = mounts.on_file("watch", path)?;
    while !exists(namespace).on_file("inspect the network namespace", namespace)? {
        let event = mounts.ready(Interest::PRIORITY).await;
        event.on_file("watch", path)?.clear_ready();
    }
    Ok(())
}

/// Runs `work` on a thread inside a container's namespace.
///
/// # Errors
/// When the thread cannot enter the namespace.
pub fn run_at_path<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T, FileError> {
    let file = File::open(path);
    file.and_then(|file| run_in(&file, work))
        .on_file("enter the network namespace", path)
}

/// Runs `work` on a thread in a new namespace. The namespace ends when everything that was opened there is
/// closed.
///
/// # Errors
/// When the kernel cannot create the namespace.
pub fn run_in_new<T: Send>(work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let runtime = Handle::current();
    on_thread(|| {
        let _entered = runtime.enter();
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    })
}

/// Runs `work` on a thread inside the open namespace.
///
/// # Errors
/// When the thread cannot enter the namespace.
pub fn run_in<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let runtime = Handle::current();
    on_thread(|| {
        let _entered = runtime.enter();
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(work())
    })
}

fn create(path: &Path) -> io::Result<()> {
    File::create(path)?;
    on_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        // The reverse-path filter must be off, because packets come in through either WireGuard device but
        // leave through only one.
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

/// Runs `work` on a new thread, so that no runtime thread changes its namespace. The runtime's other tasks
/// keep running meanwhile.
fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let joined = in_place(|| thread::scope(|scope| scope.spawn(work).join()));
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_wait_for_a_namespace_ends_only_when_it_is_mounted() {
        let directory = tempfile::tempdir().unwrap();
        let [path, other] = ["awaited", "other"].map(|name| directory.path().join(name));
        let mut wait = std::pin::pin!(wait_until_mounted(&path));
        let moment = Duration::from_millis(50);
        timeout(moment, &mut wait).await.unwrap_err();
        // Docker creates the file before it mounts the namespace.
        File::create(&path).unwrap();
        Namespace::open(&other).unwrap().remove().unwrap();
        timeout(moment, &mut wait).await.unwrap_err();
        let namespace = Namespace::open(&path).unwrap();
        let both = async { tokio::try_join!(wait, wait_until_mounted(&path)) };
        let result = timeout(Duration::from_secs(60), both).await;
        namespace.remove().unwrap();
        result.unwrap().unwrap();
    }
}
