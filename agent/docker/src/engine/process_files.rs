//! Reads a file of a running container without the Engine, which cannot do that once the container's nested volume has
//! been adopted.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};

/// Returns up to `limit` bytes of a regular file, as the process sees it. Blocks.
pub fn read(pid: i64, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let root = File::open(format!("/proc/{pid}/root"))?;
    // `O_PATH` neither opens a device nor blocks on a FIFO.
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let handle = File::from(openat2(&root, path, how)?);
    if !handle.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    let file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?;
    file.take(limit as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}
