//! Stops a manager that must no longer take part in its swarm, or that cannot write to its disk. Keeps the
//! reason for users ("the manager of this node has stopped: ..."). Disk errors are defined here. Most other
//! reasons are in `request_validation.rs`, `rollback_detection.rs`, `state_hash.rs` and `state_machine.rs`.
//!
//! Only the manager stops. The node's containers, DNS and published ports keep working, and the applied state
//! can still be read.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// Records why this manager has halted, in words for users. Empty while the manager runs. Clones share the
/// same reason.
#[derive(Clone, Default)]
pub struct Halt(Arc<Inner>);

#[derive(Default)]
struct Inner {
    reason: watch::Sender<Option<String>>,
    is_transient: AtomicBool,
}

impl Halt {
    /// Halts the manager. Only the first reason is kept, because later ones follow from it.
    pub fn permanently(&self, reason: String) {
        self.set(reason, false);
    }

    /// Like [`Self::permanently`], but the agent restarts the manager once its disk is writable.
    pub fn temporarily(&self, reason: String) {
        self.set(reason, true);
    }

    fn set(&self, reason: String, is_transient: bool) {
        self.0.reason.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(%reason, "this manager stops");
            self.0.is_transient.store(is_transient, Ordering::Release);
            *current = Some(reason);
            true
        });
    }

    /// Whether this manager stopped and can be started again.
    pub fn is_transient(&self) -> bool {
        self.0.is_transient.load(Ordering::Acquire)
    }

    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.reason.subscribe()
    }
}

/// Describes a failed disk write for users.
pub fn write_error_reason(error: &io::Error) -> String {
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
    fn keeps_first_halt_reason() {
        let halt = Halt::default();
        assert_eq!(
            (halt.subscribe().borrow().clone(), halt.is_transient()),
            (None, false)
        );
        halt.permanently("first".into());
        halt.temporarily("second".into());
        assert_eq!(
            (halt.subscribe().borrow().clone().as_deref(), halt.is_transient()),
            (Some("first"), false)
        );
    }

    #[test]
    fn full_disk_is_transient() {
        let halt = Halt::default();
        halt.temporarily(write_error_reason(&io::Error::from_raw_os_error(28)));
        assert_eq!(
            (halt.subscribe().borrow().clone().as_deref(), halt.is_transient()),
            (Some("the disk is full"), true)
        );
    }
}
