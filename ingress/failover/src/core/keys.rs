//! The keys that sign probe packets. A node signs with the first key, but accepts all keys, so that a new key
//! can be introduced. `control/manager/src/leader/probe_key.rs` decides when the key is replaced.

use std::fmt::{self, Debug, Formatter};

use ring::hmac;

/// The keys for probe packets. The first key signs, and signatures from any of the keys are accepted.
#[derive(Clone, Default)]
pub struct Keys {
    bytes: Vec<[u8; 32]>,
    keys: Vec<hmac::Key>,
}

impl Keys {
    pub fn new(bytes: impl IntoIterator<Item = [u8; 32]>) -> Self {
        let bytes: Vec<[u8; 32]> = bytes.into_iter().collect();
        let key = |bytes: &[u8; 32]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let keys = bytes.iter().map(key).collect();
        Self { bytes, keys }
    }

    /// The signing key, if any key is known.
    pub fn signing_key(&self) -> Option<&hmac::Key> {
        self.keys.first()
    }

    /// Tries `open` with each key, and returns the first success.
    pub fn open<T>(&self, open: impl FnMut(&hmac::Key) -> Option<T>) -> Option<T> {
        self.keys.iter().find_map(open)
    }
}

impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Keys {}

/// Prints only the number of keys, because they are secret.
impl Debug for Keys {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Keys({})", self.bytes.len())
    }
}
