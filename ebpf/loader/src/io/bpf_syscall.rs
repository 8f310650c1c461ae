//! Calls bpf(2) directly, for the commands that aya does not offer.

use std::ffi::{c_int, c_long, c_uint};
use std::io;

use nix::errno::Errno;

/// Calls bpf(2), and returns its result.
///
/// # Safety
/// `attributes` must be the beginning of `union bpf_attr` for this command, with valid addresses. The kernel
/// treats the rest of the union as zero.
pub unsafe fn bpf<T>(command: c_int, attributes: &mut T) -> io::Result<c_long> {
    let size = size_of::<T>() as c_uint;
    // SAFETY: the caller guarantees valid attributes, and the size matches them.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(attributes), size) };
    Ok(Errno::result(result)?)
}
