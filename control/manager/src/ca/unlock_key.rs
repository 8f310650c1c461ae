//! Parses the managers' unlock key (`docker swarm unlock-key`, `SWMKEY-1-...`) and encrypts data with it, as
//! swarmkit does (manager/encryption). Returns the error "invalid key string". `run/autolock.rs` locks a
//! manager's files with the key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use ring::digest::{Context, SHA256};
use skep_cipher::Cipher;
use zeroize::Zeroizing;

const PREFIX: &str = "SWMKEY-1-";
/// A domain separator, so that the encryption key differs from any other use of the unlock key.
const DOMAIN: &[u8] = b"skep manager lock 1";

/// A malformed unlock key. The message is Swarm's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid key string")]
pub struct InvalidKey;

/// The key that `docker swarm unlock` prompts for. It is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey(Zeroizing<Vec<u8>>);

impl std::fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UnlockKey")
    }
}

impl UnlockKey {
    pub fn new(random: [u8; 32]) -> UnlockKey {
        UnlockKey(Zeroizing::new(random.to_vec()))
    }

    /// Parses a key: `SWMKEY-1-`, followed by base64 without padding.
    pub fn parse(text: &str) -> Result<UnlockKey, InvalidKey> {
        let rest = text.strip_prefix(PREFIX).ok_or(InvalidKey)?;
        let bytes = STANDARD_NO_PAD.decode(rest).map_err(|_| InvalidKey)?;
        Ok(UnlockKey(Zeroizing::new(bytes)))
    }

    /// Parses the unlock key as stored in the swarm's state. Returns `None` for an empty text, which means
    /// that autolock is off. Fails if the text is damaged.
    pub fn from_state(text: &str) -> Result<Option<UnlockKey>, InvalidKey> {
        if text.is_empty() {
            return Ok(None);
        }
        Self::parse(text).map(Some)
    }

    pub fn text(&self) -> String {
        format!("{PREFIX}{}", STANDARD_NO_PAD.encode(&*self.0))
    }

    /// Encrypts `plain`, bound to the associated data `aad`. Returns `None` if encryption fails.
    pub fn seal(&self, aad: &[u8], plain: &[u8], nonce: [u8; 24]) -> Option<Vec<u8>> {
        self.cipher().seal(nonce, aad, plain)
    }

    /// Decrypts `sealed`. Returns `None` if the key or the associated data is wrong, or the data is damaged.
    pub fn open(&self, aad: &[u8], sealed: &[u8], nonce: [u8; 24]) -> Option<Zeroizing<Vec<u8>>> {
        self.cipher().open(nonce, aad, sealed).map(Zeroizing::new)
    }

    fn cipher(&self) -> Cipher {
        let mut context = Context::new(&SHA256);
        context.update(DOMAIN);
        context.update(&self.0);
        let mut key = Zeroizing::new([0u8; 32]);
        key.copy_from_slice(context.finish().as_ref());
        Cipher::new(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_as_text() {
        let key = UnlockKey::new([7; 32]);
        assert!(key.text().starts_with("SWMKEY-1-") && key.text().len() == 9 + 43);
        assert_eq!(UnlockKey::parse(&key.text()), Ok(key));
        for bad in ["", "SWMKEY-2-AAAA", "SWMKEY-1-=", "SWMTKN-1-x"] {
            assert_eq!(UnlockKey::parse(bad), Err(InvalidKey), "{bad}");
        }
    }

    #[test]
    fn malformed_key_is_an_error() {
        let key = UnlockKey::new([7; 32]);
        assert_eq!(UnlockKey::from_state(""), Ok(None));
        assert_eq!(UnlockKey::from_state(&key.text()), Ok(Some(key)));
        assert_eq!(UnlockKey::from_state("SWMKEY-1-="), Err(InvalidKey));
    }

    #[test]
    fn open_requires_same_key_and_context() {
        let key = UnlockKey::new([7; 32]);
        let sealed = key.seal(b"here", b"secret", [1; 24]).unwrap();
        assert_eq!(key.open(b"here", &sealed, [1; 24]).unwrap().as_slice(), b"secret");
        assert!(key.open(b"there", &sealed, [1; 24]).is_none());
        assert!(UnlockKey::new([8; 32]).open(b"here", &sealed, [1; 24]).is_none());
    }
}
