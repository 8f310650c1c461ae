//! Reads a container's TCP sockets through one of its processes.
//! `agent/network/src/core/proc_net_tcp.rs` decides which sockets count as listening ports or open
//! connections.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use skep_common::blocking::blocking;
use skep_common::{FileError, default_if_not_found};
use skep_network::core::proc_net_tcp;
use skep_network::io::server_sockets;
use tokio::time::{Instant, sleep};

/// The pause after a read is at least this multiple of its duration. A read of the connections takes
/// milliseconds even on a fast host, because the kernel searches those of all namespaces.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The ports that accept outside clients in the network namespace of the process.
///
/// # Errors
/// When the process is gone.
pub async fn listening_ports(pid: i64) -> Result<BTreeSet<u16>, FileError> {
    blocking(move || server_sockets::tcp_ports(Path::new(&format!("/proc/{pid}/ns/net")))).await
}

/// The number of open incoming connections in the network namespace of the process.
///
/// # Errors
/// When the tables cannot be read: the process is gone.
pub async fn open_connections(pid: i64) -> io::Result<usize> {
    blocking(move || {
        let tcp = fs::read_to_string(format!("/proc/{pid}/net/tcp"))?;
        // `net/tcp6` does not exist if the kernel has no IPv6.
        let tcp6 = default_if_not_found(fs::read_to_string(format!("/proc/{pid}/net/tcp6")))?;
        Ok(proc_net_tcp::open_connections(&tcp, &tcp6))
    })
    .await
}

/// Repeats a check that reads sockets, for as long as it returns true. Slow checks get longer pauses than
/// `min_pause`, so that they leave the CPU to the container.
pub async fn poll_while<F: Future<Output = bool>>(min_pause: Duration, check: impl Fn() -> F) {
    loop {
        let start = Instant::now();
        if !check().await {
            return;
        }
        sleep((start.elapsed() * PAUSE_FACTOR).min(MAX_PAUSE).max(min_pause)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_checks_get_longer_pauses() {
        for (check_ms, pause_ms) in [(1, 20), (100, 400), (3000, 1000)] {
            let start = Instant::now();
            let is_first = Cell::new(true);
            poll_while(Duration::from_millis(20), || async {
                sleep(Duration::from_millis(check_ms)).await;
                is_first.take()
            })
            .await;
            assert_eq!(start.elapsed(), Duration::from_millis(2 * check_ms + pause_ms));
        }
    }
}
