//! Passes a manager's unlock key to the next agent during a restart, so that an upgrade does not lock the manager.
//!
//! The key is in root's keyring, which the kernel never writes to disk or swap (keyrings(7)). It is there only between
//! the end of one agent and the start of the next.

use linux_keyutils::{KeyError, KeyRing, KeyRingIdentifier};
use skep_manager::UnlockKey;
use skep_model::NodeId;
use zeroize::Zeroizing;

/// The kernel deletes the key after this many seconds, if no agent starts.
const LIFETIME_S: usize = 60;

pub fn keep(node_id: &NodeId, key: &UnlockKey) -> Result<(), KeyError> {
    // The thread's keyring ends with the agent, so the key never outlasts it without a timeout.
    let kept = thread_keyring()?.add_key(&description(node_id), Zeroizing::new(key.text()).as_bytes())?;
    kept.set_timeout(LIFETIME_S)?;
    KeyRing::from_special_id(KeyRingIdentifier::User, true)?.link_key(kept)
}

/// Returns the key that the previous agent has left, and deletes it.
pub fn take(node_id: &NodeId) -> Result<Option<UnlockKey>, KeyError> {
    // Only a thread that possesses a key may read it. A systemd service does not possess root's keyring.
    let own = thread_keyring()?;
    own.link_keyring_id(KeyRingIdentifier::User)?;
    let taken = own.search(&description(node_id)).and_then(|kept| {
        let text = Zeroizing::new(kept.read_to_vec()?);
        kept.invalidate()?;
        Ok(str::from_utf8(&text)
            .ok()
            .and_then(|text| UnlockKey::parse(text).ok()))
    });
    own.unlink_keyring_id(KeyRingIdentifier::User)?;
    match taken {
        // A search reports a deleted key as revoked, until the kernel's garbage collector has unlinked it.
        Err(KeyError::KeyDoesNotExist | KeyError::KeyExpired | KeyError::KeyRevoked) => Ok(None),
        taken => taken,
    }
}

fn thread_keyring() -> Result<KeyRing, KeyError> {
    KeyRing::from_special_id(KeyRingIdentifier::Thread, true)
}

fn description(node_id: &NodeId) -> String {
    format!("skep:unlock-key:{node_id}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_key_is_taken_once_and_only_by_its_node() {
        let node_id = NodeId::from(format!("test{}", std::process::id()));
        let key = UnlockKey::new([7; 32]);
        std::thread::scope(|scope| scope.spawn(|| keep(&node_id, &key).unwrap()).join().unwrap());
        assert_eq!(take(&"other".into()), Ok(None));
        assert_eq!(take(&node_id), Ok(Some(key)));
        assert_eq!(take(&node_id), Ok(None));
    }
}
