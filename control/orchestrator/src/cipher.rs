//! Encrypts the data that a manager stores, with XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha). `control/src/raft/seal.rs` uses this
//! cipher for the Raft store, and `control/src/ca/lock.rs` uses it with the unlock key.
//!
//! The crate `ring` does the slow part in assembly, so the cipher is fast even in a debug build. The nonces of `ring` are too short to
//! be chosen at random, so this module takes long nonces and derives a key for each one.

use chacha20::{R20, hchacha};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

/// An encryption key. It is safe to use with random nonces.
pub struct Cipher(Zeroizing<[u8; 32]>);

impl Cipher {
    pub fn new(key: Zeroizing<[u8; 32]>) -> Cipher {
        Cipher(key)
    }

    /// Encrypts `plain`, and authenticates `associated` along with it. Returns `None` if `plain` is too long for the cipher.
    pub fn seal(&self, nonce: [u8; 24], associated: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let (key, nonce) = self.derive(nonce)?;
        let mut sealed = Vec::with_capacity(plain.len() + CHACHA20_POLY1305.tag_len());
        sealed.extend_from_slice(plain);
        key.seal_in_place_append_tag(nonce, Aad::from(associated), &mut sealed)
            .ok()?;
        Some(sealed)
    }

    /// Decrypts `sealed`. Returns `None` if the key, the nonce or `associated` is wrong, or if the data is damaged.
    pub fn open(&self, nonce: [u8; 24], associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (key, nonce) = self.derive(nonce)?;
        let mut opened = sealed.to_vec();
        let length = key
            .open_in_place(nonce, Aad::from(associated), &mut opened)
            .ok()?
            .len();
        opened.truncate(length);
        Some(opened)
    }

    /// Derives a key from the first 16 bytes of `nonce`, and a 12-byte nonce from its last 8 bytes (XChaCha draft, 2.3).
    fn derive(&self, nonce: [u8; 24]) -> Option<(LessSafeKey, Nonce)> {
        let (of_key, rest) = nonce.split_at(16);
        let key = hchacha::<R20>(&(*self.0).into(), of_key.try_into().ok()?);
        let mut short = [0; 12];
        short[4..].copy_from_slice(rest);
        let key = UnboundKey::new(&CHACHA20_POLY1305, &key).ok()?;
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key(short)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the test vector in appendix A.3.1 of draft-irtf-cfrg-xchacha.
    #[test]
    fn it_is_the_cipher_that_it_says() {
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
