//! Replaces the program of a pinned cgroup link through bpf(2), because aya can do so only for tcx and XDP
//! links.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use aya::programs::ProgramFd;
use skep_common::{FileContext, FileError};

use crate::io::bpf_syscall::bpf;

/// Numbers of `enum bpf_cmd` (linux/bpf.h).
const BPF_OBJ_GET: libc::c_int = 7;
const BPF_LINK_UPDATE: libc::c_int = 29;

/// The leading fields of `union bpf_attr` for BPF_OBJ_GET.
#[repr(C)]
#[derive(Default)]
struct Get {
    path: u64,
    fd: u32,
    flags: u32,
}

/// The leading fields of `union bpf_attr` for BPF_LINK_UPDATE.
#[repr(C)]
#[derive(Default)]
struct Update {
    link: u32,
    new_program: u32,
    flags: u32,
    old_program: u32,
}

/// Atomically replaces the program of the link pinned at `path`. Returns `false` if the pin or the link's
/// cgroup no longer exists (ENOLINK).
///
/// # Errors
/// When the kernel refuses the update. The old program keeps running.
pub fn update(path: &Path, program: &ProgramFd) -> Result<bool, FileError> {
    let opening = "open pinned link";
    let name = CString::new(path.as_os_str().as_bytes()).on_file(opening, path)?;
    let mut get = Get {
        path: name.as_ptr() as u64,
        ..Get::default()
    };
    // SAFETY: `get` matches the command, and `name` outlives the call.
    let link = match unsafe { bpf(BPF_OBJ_GET, &mut get) } {
        // SAFETY: the kernel just made this descriptor for us.
        Ok(number) => unsafe { OwnedFd::from_raw_fd(number as libc::c_int) },
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error).on_file(opening, path),
    };
    let mut update = Update {
        link: link.as_raw_fd() as u32,
        new_program: program.as_fd().as_raw_fd() as u32,
        ..Update::default()
    };
    // SAFETY: `update` matches the command, and contains no addresses.
    match unsafe { bpf(BPF_LINK_UPDATE, &mut update) } {
        Ok(_) => Ok(true),
        Err(error) if error.raw_os_error() == Some(libc::ENOLINK) => Ok(false),
        Err(error) => Err(error).on_file("replace the program of pinned link", path),
    }
}
