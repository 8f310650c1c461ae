//! The timer of the probe loop. tokio's timer wheel wakes a thread twice for a sleep of more than 64 ms, and
//! wake-ups are most of the cost of an idle node's probes.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Shorter times are rounded up. The time 0 would stop the timer.
const MIN_TIME: Duration = Duration::from_micros(100);

pub struct Timer {
    timer: TimerFd,
    /// A copy of the timer's descriptor.
    expiry: AsyncFd<OwnedFd>,
}

impl Timer {
    pub fn new() -> io::Result<Self> {
        let timer = TimerFd::new(
            ClockId::CLOCK_MONOTONIC,
            TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK,
        )?;
        let copy = timer.as_fd().try_clone_to_owned()?;
        // SAFETY: `copy` owns its descriptor, and the descriptor never changes.
        #[expect(unsafe_code, reason = "tokio cannot verify that the descriptor stays valid")]
        let expiry = unsafe { AsyncFd::register_with_interest(copy, Interest::READABLE) }?;
        Ok(Self { timer, expiry })
    }

    /// Waits for `time`. May return early if the previous wait was cancelled.
    pub async fn sleep(&self, time: Duration) -> io::Result<()> {
        let once = Expiration::OneShot(time.max(MIN_TIME).into());
        self.timer.set(once, TimerSetTimeFlags::empty())?;
        self.expiry.readable().await?.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test]
    async fn each_sleep_ends_and_none_early() {
        let timer = Timer::new().unwrap();
        for time in [20, 0, 70, 1].map(Duration::from_millis) {
            let start = Instant::now();
            timeout(Duration::from_secs(60), timer.sleep(time))
                .await
                .unwrap()
                .unwrap();
            assert!(start.elapsed() >= time);
        }
    }
}
