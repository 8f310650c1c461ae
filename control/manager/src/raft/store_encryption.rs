//! Encrypts the Raft data that a manager stores. The keys are in `raft.key`, which can be locked with the
//! unlock key (`ca/unlock_key.rs`). Contains the errors for a locked or damaged key file and for damaged
//! records.
//!
//! Each record is encrypted with XChaCha20-Poly1305 under a data key of this node. Its table and index are
//! authenticated, so it cannot be decrypted at another position.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use prost::Message;
use skep_cipher::Cipher;
use skep_common::{disk, if_found};
use skep_model::NodeId;
use zeroize::Zeroizing;

use crate::ca::UnlockKey;
use crate::ca::identity::{IdentityError, write_private};

const FORMAT: u32 = 1;

#[derive(Debug, thiserror::Error)]
pub enum SealError {
    #[error("read the key file {path}")]
    ReadKeys { path: PathBuf, source: std::io::Error },
    #[error("write the key file")]
    WriteKeys(#[source] IdentityError),
    #[error("the key file {path} is damaged or of a later version")]
    MalformedKeys { path: PathBuf },
    #[error("the key file is locked, and no unlock key or a wrong one was given")]
    Locked,
    #[error("record {index} of {table} is damaged, or belongs to another place, node or swarm")]
    Damaged { table: &'static str, index: u64 },
    #[error("record {index} of {table} could not be sealed")]
    Seal { table: &'static str, index: u64 },
}

/// The key file. Each slot holds a data key. A slot's `wrapping` says how the key is stored: 0 = in plaintext
/// (no autolock), 1 = encrypted with the unlock key and `nonce`. While the unlock key is being changed, each
/// data key has two slots.
#[derive(Clone, PartialEq, Message)]
struct KeyFile {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(message, repeated, tag = "2")]
    slots: Vec<KeySlot>,
    /// Id of the key that encrypts new records.
    #[prost(uint32, tag = "3")]
    current: u32,
}

#[derive(Clone, PartialEq, Message)]
struct KeySlot {
    #[prost(uint32, tag = "1")]
    key_id: u32,
    #[prost(uint32, tag = "2")]
    wrapping: u32,
    #[prost(bytes = "vec", tag = "3")]
    nonce: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint32, tag = "2")]
    key_id: u32,
    /// The Raft term. It is not encrypted, but is authenticated as associated data.
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(bytes = "vec", tag = "4")]
    nonce: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    ciphertext: Vec<u8>,
}

/// Encrypts and decrypts the records of one node of one swarm.
pub struct Sealer {
    keys: BTreeMap<u32, Cipher>,
    current: u32,
    cluster_id: String,
    node_id: NodeId,
}

impl Sealer {
    /// Loads the key file, or creates it if it is missing (mode 0600, durable before this returns). `unlock`
    /// is needed if the file is locked.
    pub fn open(
        path: &Path,
        cluster_id: &str,
        node_id: &NodeId,
        unlock: Option<&UnlockKey>,
    ) -> Result<Sealer, SealError> {
        let file = match read_keys(path)? {
            Some(file) => file,
            None => create_key_file(path)?,
        };
        let mut keys = BTreeMap::new();
        for (key_id, (_, key)) in file.open(path, unlock)? {
            let key: [u8; 32] = key.as_slice().try_into().map_err(|_| malformed(path))?;
            keys.insert(key_id, Cipher::new(Zeroizing::new(key)));
        }
        if file.format != FORMAT || !keys.contains_key(&file.current) {
            return Err(malformed(path));
        }
        Ok(Sealer {
            keys,
            current: file.current,
            cluster_id: cluster_id.to_string(),
            node_id: node_id.clone(),
        })
    }

    /// Encrypts `plain`, with `table`, `index` and `term` as associated data.
    pub fn seal(
        &self,
        table: &'static str,
        index: u64,
        term: u64,
        plain: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        let nonce: [u8; 24] = rand::random();
        let aad = self.associated_data(table, index, term, self.current);
        let failed = || SealError::Seal { table, index };
        let ciphertext = self
            .keys
            .get(&self.current)
            .and_then(|key| key.seal(nonce, &aad, plain))
            .ok_or_else(failed)?;
        let envelope = Envelope {
            format: FORMAT,
            key_id: self.current,
            term,
            nonce: nonce.to_vec(),
            ciphertext,
        };
        Ok(envelope.encode_to_vec())
    }

    /// Decrypts the record stored at `index` of `table`. Returns its term and content.
    pub fn unseal(&self, table: &'static str, index: u64, bytes: &[u8]) -> Result<(u64, Vec<u8>), SealError> {
        let damaged = || SealError::Damaged { table, index };
        let envelope = Envelope::decode(bytes).map_err(|_| damaged())?;
        let nonce: [u8; 24] = envelope.nonce.as_slice().try_into().map_err(|_| damaged())?;
        if envelope.format != FORMAT {
            return Err(damaged());
        }
        let aad = self.associated_data(table, index, envelope.term, envelope.key_id);
        let plain = self
            .keys
            .get(&envelope.key_id)
            .and_then(|key| key.open(nonce, &aad, &envelope.ciphertext))
            .ok_or_else(damaged)?;
        Ok((envelope.term, plain))
    }

    fn associated_data(&self, table: &str, index: u64, term: u64, key_id: u32) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(96);
        for text in [self.cluster_id.as_str(), self.node_id.as_str(), table] {
            bytes.extend_from_slice(&(text.len() as u32).to_be_bytes());
            bytes.extend_from_slice(text.as_bytes());
        }
        bytes.extend_from_slice(&index.to_be_bytes());
        bytes.extend_from_slice(&term.to_be_bytes());
        bytes.extend_from_slice(&FORMAT.to_be_bytes());
        bytes.extend_from_slice(&key_id.to_be_bytes());
        bytes
    }
}

/// The data keys by their ids, each with the slot that holds it.
type OpenSlots<'a> = BTreeMap<u32, (&'a KeySlot, Zeroizing<Vec<u8>>)>;

impl KeyFile {
    /// Decrypts every data key. If a key has both a locked and an unlocked slot, prefers the locked one.
    fn open(&self, path: &Path, unlock: Option<&UnlockKey>) -> Result<OpenSlots<'_>, SealError> {
        let mut opened = OpenSlots::new();
        for slot in &self.slots {
            match slot.open(path, unlock) {
                Ok(key) if slot.wrapping != 0 || !opened.contains_key(&slot.key_id) => {
                    opened.insert(slot.key_id, (slot, key));
                }
                Ok(_) | Err(SealError::Locked) => {}
                Err(error) => return Err(error),
            }
        }
        let is_complete = self.slots.iter().all(|slot| opened.contains_key(&slot.key_id));
        is_complete.then_some(opened).ok_or(SealError::Locked)
    }
}

impl KeySlot {
    /// Returns the associated data for encrypting this slot's key.
    fn associated_data(&self) -> [u8; 4] {
        self.key_id.to_be_bytes()
    }

    fn open(&self, path: &Path, unlock: Option<&UnlockKey>) -> Result<Zeroizing<Vec<u8>>, SealError> {
        match self.wrapping {
            0 => Ok(Zeroizing::new(self.key.clone())),
            1 => {
                let nonce: [u8; 24] = self.nonce.as_slice().try_into().map_err(|_| malformed(path))?;
                unlock
                    .and_then(|unlock| unlock.open(&self.associated_data(), &self.key, nonce))
                    .ok_or(SealError::Locked)
            }
            _ => Err(malformed(path)),
        }
    }

    fn rewrap(&self, plain: &[u8], unlock: Option<&UnlockKey>) -> Option<KeySlot> {
        let Some(unlock) = unlock else {
            return Some(KeySlot {
                key_id: self.key_id,
                wrapping: 0,
                nonce: Vec::new(),
                key: plain.to_vec(),
            });
        };
        let nonce: [u8; 24] = rand::random();
        Some(KeySlot {
            key_id: self.key_id,
            wrapping: 1,
            nonce: nonce.to_vec(),
            key: unlock.seal(&self.associated_data(), plain, nonce)?,
        })
    }
}

/// Held while a key file is read, changed and written.
static REWRITE_LOCK: Mutex<()> = Mutex::new(());

/// Rewrites the key file so that each key in `locks` can unlock it. If `locks` contains `None`, the file can
/// be opened without a key. `unlock` must open the current file. The data keys do not change.
pub fn relock(
    path: &Path,
    unlock: Option<&UnlockKey>,
    locks: &[Option<&UnlockKey>],
) -> Result<(), SealError> {
    let _rewriting = REWRITE_LOCK.lock();
    let Some(file) = read_keys(path)? else {
        return Ok(());
    };
    let mut slots = Vec::new();
    for (slot, plain) in file.open(path, unlock)?.values() {
        for lock in locks {
            slots.push(slot.rewrap(plain, *lock).ok_or(SealError::Locked)?);
        }
    }
    write_keys(path, &KeyFile { slots, ..file })
}

/// Keeps only one slot for each data key: the slot that `unlock` opens. Writes nothing if there is no other
/// slot, or no file.
///
/// # Errors
/// [`SealError::Locked`] if `unlock` does not open the file.
pub fn drop_other_locks(path: &Path, unlock: Option<&UnlockKey>) -> Result<(), SealError> {
    let _rewriting = REWRITE_LOCK.lock();
    let Some(file) = read_keys(path)? else {
        return Ok(());
    };
    let opened = file.open(path, unlock)?.into_values();
    let slots: Vec<KeySlot> = opened.map(|(slot, _)| slot.clone()).collect();
    if slots.len() == file.slots.len() {
        return Ok(());
    }
    write_keys(path, &KeyFile { slots, ..file })
}

fn write_keys(path: &Path, file: &KeyFile) -> Result<(), SealError> {
    let bytes = Zeroizing::new(file.encode_to_vec());
    write_private(path, &bytes).map_err(SealError::WriteKeys)
}

fn read_keys(path: &Path) -> Result<Option<KeyFile>, SealError> {
    let bytes = if_found(disk::read(path)).map_err(|source| SealError::ReadKeys {
        path: path.to_path_buf(),
        source,
    })?;
    let Some(bytes) = bytes.map(Zeroizing::new) else {
        return Ok(None);
    };
    KeyFile::decode(bytes.as_slice())
        .map(Some)
        .map_err(|_| malformed(path))
}

fn malformed(path: &Path) -> SealError {
    SealError::MalformedKeys {
        path: path.to_path_buf(),
    }
}

fn create_key_file(path: &Path) -> Result<KeyFile, SealError> {
    let key: [u8; 32] = rand::random();
    let file = KeyFile {
        format: FORMAT,
        slots: vec![KeySlot {
            key_id: 1,
            wrapping: 0,
            nonce: Vec::new(),
            key: key.to_vec(),
        }],
        current: 1,
    };
    write_keys(path, &file)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_is_bound_to_its_position() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("raft.key");
        let sealer = Sealer::open(&path, "swarm", &"node".into(), None).unwrap();
        let sealed = sealer.seal("log", 7, 3, b"secret").unwrap();
        assert!(!sealed.windows(6).any(|window| window == b"secret"));
        let again = Sealer::open(&path, "swarm", &"node".into(), None).unwrap();
        assert_eq!(again.unseal("log", 7, &sealed).unwrap(), (3, b"secret".to_vec()));
        assert!(again.unseal("log", 8, &sealed).is_err());
        assert!(again.unseal("meta", 7, &sealed).is_err());
        assert!(
            Sealer::open(&path, "other", &"node".into(), None)
                .unwrap()
                .unseal("log", 7, &sealed)
                .is_err()
        );
        assert!(
            Sealer::open(&path, "swarm", &"other".into(), None)
                .unwrap()
                .unseal("log", 7, &sealed)
                .is_err()
        );
    }

    #[test]
    fn locked_file_needs_its_key_and_keeps_data_keys() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("raft.key");
        let sealed = Sealer::open(&path, "swarm", &"node".into(), None)
            .unwrap()
            .seal("log", 7, 3, b"secret")
            .unwrap();
        let key = UnlockKey::new([1; 32]);
        let next = UnlockKey::new([2; 32]);
        relock(&path, None, &[Some(&key)]).unwrap();
        let opened = |key: Option<&UnlockKey>| Sealer::open(&path, "swarm", &"node".into(), key);
        assert!(matches!(opened(None), Err(SealError::Locked)));
        assert!(matches!(opened(Some(&next)), Err(SealError::Locked)));
        assert!(matches!(drop_other_locks(&path, None), Err(SealError::Locked)));
        let sealer = opened(Some(&key)).unwrap();
        assert_eq!(sealer.unseal("log", 7, &sealed).unwrap().1, b"secret");
        relock(&path, Some(&key), &[Some(&next)]).unwrap();
        assert!(matches!(opened(Some(&key)), Err(SealError::Locked)));
        relock(&path, Some(&next), &[None]).unwrap();
        assert_eq!(
            opened(None).unwrap().unseal("log", 7, &sealed).unwrap().1,
            b"secret"
        );
    }

    #[test]
    fn detects_every_flipped_byte() {
        let directory = tempfile::tempdir().unwrap();
        let sealer = Sealer::open(&directory.path().join("raft.key"), "swarm", &"node".into(), None).unwrap();
        let sealed = sealer.seal("log", 7, 3, b"secret").unwrap();
        for position in 0..sealed.len() {
            let mut bytes = sealed.clone();
            bytes[position] ^= 0x40;
            assert!(sealer.unseal("log", 7, &bytes).is_err(), "byte {position}");
        }
    }
}
