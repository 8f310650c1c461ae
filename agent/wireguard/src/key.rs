//! Generates WireGuard key pairs (X25519). `agent/network/src/encryption/core/tunnel.rs` decides when a
//! node's keys are replaced.

use std::fmt;

use gotatun::x25519::{PublicKey, StaticSecret};

/// The raw bytes of a key.
pub type Bytes = [u8; 32];

/// A private key. `Debug` never prints it.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey(Bytes);

impl PrivateKey {
    /// Creates a key from `bytes`. Clamps them (RFC 7748, section 5), so that the key equals the one that a
    /// WireGuard device reports back.
    pub fn new(mut bytes: Bytes) -> Self {
        bytes[0] &= 248;
        bytes[31] = (bytes[31] & 127) | 64;
        Self(bytes)
    }

    pub fn generate() -> Self {
        Self::new(rand::random())
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub fn public(&self) -> Bytes {
        PublicKey::from(&StaticSecret::from(self.0)).to_bytes()
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::uapi::from_hex;

    /// RFC 7748, section 6.1: Bob's keys.
    #[test]
    fn derives_public_key() {
        let private = "5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb";
        let key = PrivateKey::new(from_hex(private).expect("a key"));
        let public = "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f";
        assert_eq!(hex::encode(key.public()), public);
        // Devices show it with the fixed bits set.
        assert_eq!(PrivateKey::new(*key.bytes()), key);
        assert!(!format!("{key:?}").contains("5d"));
    }
}
