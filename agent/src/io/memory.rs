//! Regularly returns the agent's unused memory to the kernel. Also forbids core dumps, which would contain keys and secrets.
//!
//! Reading the kernel's type information for eBPF takes 20 MB at each network start, and a large swarm's lists can take as much. By
//! default, the C library would keep most of that memory. The library gives many threads their own heap, and [`trim`] does not shrink
//! these heaps. The library itself shrinks them only above a threshold, and raises that threshold whenever a large block is freed.

use std::time::Duration;

use nix::sys::prctl::set_dumpable;

const REST: Duration = Duration::from_secs(60);
/// In bytes: larger areas are the kernel's again as soon as they are free, and so is the end of a heap.
const LARGE: libc::c_int = 1 << 20;
/// Heaps that all threads share.
const HEAPS: libc::c_int = 2;

/// Sets fixed limits for what the C library keeps. To be called before there are threads.
#[expect(unsafe_code, reason = "no crate offers this call")]
pub fn keep_little() {
    for (limit, value) in [
        (libc::M_ARENA_MAX, HEAPS),
        (libc::M_MMAP_THRESHOLD, LARGE),
        (libc::M_TRIM_THRESHOLD, LARGE),
    ] {
        // SAFETY: takes plain integers.
        let is_set = unsafe { libc::mallopt(limit, value) };
        debug_assert_eq!(is_set, 1, "the C library refuses a limit");
    }
}

/// Whatever happens, this process leaves no core dump: keys and secrets would be in it.
///
/// # Errors
/// What the kernel says.
pub fn forbid_dumps() -> nix::Result<()> {
    set_dumpable(false)
}

/// Trims every minute.
pub async fn keep_trim() {
    loop {
        tokio::time::sleep(REST).await;
        trim();
    }
}

/// Gives unused pages back to the kernel.
#[expect(unsafe_code, reason = "no crate offers this call")]
pub fn trim() {
    // SAFETY: takes a plain integer and the allocator's own locks. Whether anything was free does not matter.
    let _ = unsafe { libc::malloc_trim(0) };
}
