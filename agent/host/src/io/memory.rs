//! Regularly returns the agent's unused memory to the kernel. Also forbids core dumps, which would contain
//! keys and secrets.
//!
//! Reading the kernel's type information for eBPF takes 20 MB at each network start, and a large swarm's
//! lists can take as much. By default, the allocator returns freed memory only during later allocations, and
//! an idle agent makes few.

use std::time::Duration;

use nix::sys::prctl::set_dumpable;

const TRIM_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the allocator return each empty page at once. Without this, an agent keeps 25 MB more for a minute
/// after it has moved a volume.
pub fn purge_eagerly() {
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
}

/// Disables core dumps, which would contain keys and secrets.
///
/// # Errors
/// The kernel refuses the `prctl` call.
pub fn disable_core_dumps() -> nix::Result<()> {
    set_dumpable(false)
}

/// Trims every minute.
pub async fn trim_periodically() {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        trim();
    }
}

/// Gives unused pages back to the kernel.
pub fn trim() {
    mimalloc::collect(true);
}
