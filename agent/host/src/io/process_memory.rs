//! Regularly returns the agent's unused memory to the kernel. Also forbids core dumps, which would contain
//! keys and secrets.
//!
//! Reading the kernel's type information for eBPF takes 20 MB whenever the network starts, and listing the
//! objects of a large swarm can take as much. By default, the allocator releases freed memory only during
//! later allocations, and an idle agent rarely allocates.

use std::time::Duration;

use nix::sys::prctl::set_dumpable;

const TRIM_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the allocator release each empty page immediately. Otherwise an agent holds an extra 25 MB for a
/// minute after a volume move.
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

/// Returns unused memory to the kernel every minute.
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
