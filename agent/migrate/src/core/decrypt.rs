//! Decrypts the records in a manager's log and snapshots. Reads the decryption keys from the manager's key
//! file. If the swarm has autolock, the unlock key opens that file. Follows swarmkit (manager/deks.go and
//! manager/encryption).

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, KeyIvInit};
use crypto_secretbox::aead::Aead;
use crypto_secretbox::{KeyInit, XSalsa20Poly1305};
use ring::hmac;
use zeroize::Zeroizing;

use super::protobuf::Message;

pub const UNLOCK_PREFIX: &str = "SWMKEY-1-";
/// The PEM headers that hold the record keys. During a key rotation, a record may be encrypted with either
/// key.
const KEY_HEADERS: [&str; 2] = ["raft-dek:", "raft-dek-pending:"];
/// The values of `MaybeEncryptedRecord.Algorithm`.
const PLAIN: u64 = 0;
const SECRETBOX: u64 = 1;
const FERNET: u64 = 2;

type Key = Zeroizing<[u8; 32]>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("this swarm locks its managers: its unlock key is needed")]
    Locked,
    #[error("this is not an unlock key: an unlock key is {UNLOCK_PREFIX} followed by 43 characters")]
    InvalidUnlockKey,
    #[error(
        "the unlock key does not open these files. If the key was rotated while this manager was down, try the earlier key"
    )]
    WrongUnlockKey,
    #[error(
        "certificates/swarm-node.key has no valid key for the log: the file is damaged, or is that of a worker"
    )]
    Damaged,
}

/// The keys that decrypt one manager's records.
pub struct Keys(Vec<Key>);

impl Keys {
    /// Reads the keys from a manager's key file. `unlock_key` is ignored if the manager is not locked.
    ///
    /// # Errors
    /// No key can be read from the file.
    pub fn read(key_file: &[u8], unlock_key: Option<&str>) -> Result<Keys, KeyError> {
        let text = Zeroizing::new(String::from_utf8_lossy(key_file).into_owned());
        let mut failure = KeyError::Damaged;
        let mut keys = Vec::new();
        for line in text.lines() {
            let value = KEY_HEADERS.iter().find_map(|header| line.strip_prefix(header));
            match value.map(|value| header_key(value.trim(), unlock_key)) {
                Some(Ok(key)) => keys.push(key),
                Some(Err(error)) => failure = error,
                None => {}
            }
        }
        if keys.is_empty() {
            Err(failure)
        } else {
            Ok(Keys(keys))
        }
    }

    /// Decrypts a `MaybeEncryptedRecord`. Returns `None` if the record is corrupt, or if no key decrypts it.
    pub fn decrypt(&self, record: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let mut record = Message::parse(record)?;
        let algorithm = record.uint64(1);
        let sealed = record.bytes(2);
        let nonce = record.bytes(3);
        self.0.iter().find_map(|key| match algorithm {
            SECRETBOX => open_secretbox(key, nonce, sealed),
            FERNET => open_fernet(key, sealed),
            _ => None,
        })
    }
}

/// Formats an unlock key in the form that users see.
pub fn format_unlock_key(key: &[u8]) -> String {
    format!("{UNLOCK_PREFIX}{}", STANDARD_NO_PAD.encode(key))
}

fn header_key(value: &str, unlock_key: Option<&str>) -> Result<Key, KeyError> {
    let bytes = Zeroizing::new(STANDARD.decode(value).map_err(|_| KeyError::Damaged)?);
    let mut record = Message::parse(&bytes).ok_or(KeyError::Damaged)?;
    match record.uint64(1) {
        PLAIN => key(record.bytes(2)).ok_or(KeyError::Damaged),
        SECRETBOX | FERNET => {
            let encoded = unlock_key
                .ok_or(KeyError::Locked)?
                .trim()
                .strip_prefix(UNLOCK_PREFIX);
            let decoded = encoded.and_then(|encoded| STANDARD_NO_PAD.decode(encoded).ok());
            let unlock_key = decoded
                .and_then(|bytes| key(&bytes))
                .ok_or(KeyError::InvalidUnlockKey)?;
            let opened = Keys(vec![unlock_key]).decrypt(&bytes);
            key(&opened.ok_or(KeyError::WrongUnlockKey)?).ok_or(KeyError::Damaged)
        }
        _ => Err(KeyError::Damaged),
    }
}

fn key(bytes: &[u8]) -> Option<Key> {
    bytes.try_into().ok().map(Zeroizing::new)
}

fn open_secretbox(key: &Key, nonce: &[u8], sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let nonce: [u8; 24] = nonce.try_into().ok()?;
    let cipher = XSalsa20Poly1305::new((&**key).into());
    cipher.decrypt(&nonce.into(), sealed).ok().map(Zeroizing::new)
}

/// Decrypts a Fernet token, the record format of a swarm in FIPS mode (github.com/fernet/spec). The token is
/// the base64 of a version, a timestamp, an IV, the AES-128-CBC ciphertext, and an HMAC-SHA256 of all these.
/// The key's first half signs, and its second half encrypts.
fn open_fernet(key: &Key, token: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    const VERSION: u8 = 0x80;
    let (signing, encrypting) = key.split_at(16);
    let token = URL_SAFE.decode(token).ok()?;
    let (signed, tag) = token.split_last_chunk::<32>()?;
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, signing), signed, tag).ok()?;
    let (_time, rest) = signed.strip_prefix(&[VERSION])?.split_first_chunk::<8>()?;
    let (iv, text) = rest.split_first_chunk::<16>()?;
    let mut plain = Zeroizing::new(text.to_vec());
    let decryptor = cbc::Decryptor::<aes::Aes128>::new_from_slices(encrypting, iv).ok()?;
    let length = decryptor.decrypt_padded::<Pkcs7>(&mut plain).ok()?.len();
    plain.truncate(length);
    Some(plain)
}
