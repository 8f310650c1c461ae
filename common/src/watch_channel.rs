//! Writes to a `watch` channel only if the value has changed, so that readers are not woken needlessly.

use tokio::sync::watch;

/// Replaces the channel's value if `value` differs from it, and returns whether it did.
pub fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) -> bool {
    channel.send_if_modified(|current| {
        let is_new = *current != value;
        if is_new {
            *current = value;
        }
        is_new
    })
}
