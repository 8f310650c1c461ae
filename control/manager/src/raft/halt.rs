//! Stops a manager that must no longer take part in its swarm, or that cannot write to its disk. Keeps the reason for users ("the
//! manager of this node has stopped: ..."). Disk errors are defined here. Most other reasons are in `admit.rs`, `recall.rs`,
//! `audit.rs` and `machine.rs`.
//!
//! Only the manager stops. The node's containers, DNS and published ports keep working, and the applied state can still be read.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// The user-facing reason why this manager stopped, or none while it runs. Clones share it.
#[derive(Clone, Default)]
pub struct Halt(Arc<Inner>);

#[derive(Default)]
struct Inner {
    reason: watch::Sender<Option<String>>,
    is_passing: AtomicBool,
}

impl Halt {
    /// Halts the manager. Only the first reason is kept, because later ones follow from it.
    pub fn because(&self, reason: String) {
        self.set(reason, false);
    }

    /// Like [`Self::because`], but the agent restarts the manager once its disk is writable.
    pub fn for_now(&self, reason: String) {
        self.set(reason, true);
    }

    fn set(&self, reason: String, is_passing: bool) {
        self.0.reason.send_if_modified(|known| {
            if known.is_some() {
                return false;
            }
            tracing::error!(%reason, "this manager stops");
            self.0.is_passing.store(is_passing, Ordering::Release);
            *known = Some(reason);
            true
        });
    }

    /// Whether this manager stopped and can be started again.
    pub fn is_passing(&self) -> bool {
        self.0.is_passing.load(Ordering::Acquire)
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.reason.subscribe()
    }
}

/// Describes a failed disk write for users.
pub fn unwritable(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "the disk is full".to_string(),
        ErrorKind::ReadOnlyFilesystem => "the disk is read-only".to_string(),
        _ => format!("the disk does not work: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reason_stays() {
        let halt = Halt::default();
        assert_eq!(
            (halt.subscribe().borrow().clone(), halt.is_passing()),
            (None, false)
        );
        halt.because("first".into());
        halt.for_now("second".into());
        assert_eq!(
            (halt.subscribe().borrow().clone().as_deref(), halt.is_passing()),
            (Some("first"), false)
        );
    }

    #[test]
    fn a_full_disk_passes() {
        let halt = Halt::default();
        halt.for_now(unwritable(&io::Error::from_raw_os_error(28)));
        assert_eq!(
            (halt.subscribe().borrow().clone().as_deref(), halt.is_passing()),
            (Some("the disk is full"), true)
        );
    }
}
