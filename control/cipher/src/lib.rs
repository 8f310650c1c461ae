//! Encrypts a manager's Raft store, keys and backups with XChaCha20-Poly1305.
//!
//! This is a crate of its own so that debug builds can optimize it. The cipher library's code is generic, so
//! it is compiled as part of the crate that calls it. Without optimization, that code is 250 times slower.

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};
use zeroize::Zeroizing;

/// An encryption key. It is safe to use with random nonces.
pub struct Cipher(XChaCha20Poly1305);

impl Cipher {
    pub fn new(key: Zeroizing<[u8; 32]>) -> Cipher {
        Cipher(XChaCha20Poly1305::new((&*key).into()))
    }

    /// Encrypts `msg`, and authenticates `aad` along with it. Returns `None` if `msg` is too long.
    pub fn seal(&self, nonce: [u8; 24], aad: &[u8], msg: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(&nonce.into(), Payload { msg, aad }).ok()
    }

    /// Decrypts `msg`. Returns `None` if the key, the nonce or `aad` is wrong, or if the data is damaged.
    pub fn open(&self, nonce: [u8; 24], aad: &[u8], msg: &[u8]) -> Option<Vec<u8>> {
        self.0.decrypt(&nonce.into(), Payload { msg, aad }).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the test vector in appendix A.3.1 of draft-irtf-cfrg-xchacha.
    #[test]
    fn matches_test_vector() {
        let plain = b"Ladies and Gentlemen of the class of '99: If I could offer you only one tip for the future, sunscreen \
            would be it.";
        let associated = [
            0x50, 0x51, 0x52, 0x53, 0xc0, 0xc1, 0xc2, 0xc3, 0xc4, 0xc5, 0xc6, 0xc7,
        ];
        let key: [u8; 32] = std::array::from_fn(|at| 0x80 + at as u8);
        let nonce: [u8; 24] = std::array::from_fn(|at| 0x40 + at as u8);
        let cipher = Cipher::new(Zeroizing::new(key));
        let mut sealed = cipher.seal(nonce, &associated, plain).unwrap();
        assert_eq!(sealed[..8], [0xbd, 0x6d, 0x17, 0x9d, 0x3e, 0x83, 0xd4, 0x3b]);
        let tag = [
            0xc0, 0x87, 0x59, 0x24, 0xc1, 0xc7, 0x98, 0x79, 0x47, 0xde, 0xaf, 0xd8, 0x78, 0x0a, 0xcf, 0x49,
        ];
        assert_eq!(sealed[plain.len()..], tag);
        assert_eq!(cipher.open(nonce, &associated, &sealed).unwrap(), plain);
        assert_eq!(cipher.open(nonce, b"elsewhere", &sealed), None);
        sealed[3] ^= 1;
        assert_eq!(cipher.open(nonce, &associated, &sealed), None);
    }
}
