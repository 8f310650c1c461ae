//! Defines the file format and the encryption key of `skep backup`. Distinguishes a wrong key from a damaged
//! file, and refuses a backup from a newer version of Skep. `restored_state.rs` adapts the state when a
//! backup is restored.
//!
//! A file consists of a header line, a nonce, the encrypted content, and the SHA-256 of these three parts.
//! Later formats must keep `MAGIC` and the checksum. The key is stored as a swarm secret, so all managers use
//! the same key, and autolock protects it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost::Message;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use skep_cipher::Cipher;
use skep_model::{NodeId, Timestamp};
use zeroize::Zeroizing;

use crate::snapshot::{self, SnapshotError};
use crate::state::ClusterState;

/// The name of the secret that holds the backup key.
pub const KEY_SECRET: &str = "skep-backup-key";
/// Every backup begins with these bytes, whatever its format.
pub const MAGIC: &[u8] = b"skep backup ";
/// The name of a backup in a directory, with the time in UTC. The names sort by age.
pub const FILE_NAME_FORMAT: &str = "skep-%Y%m%d-%H%M%S.backup";
/// The directory of a repository that has the backups of all keys.
pub const DIRECTORY: &str = "swarm";
const HEADER: &[u8] = b"skep backup 2\n";
const KEY_PREFIX: &str = "SKEPKEY-1-";

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("this is not a backup key: a backup key is {KEY_PREFIX} followed by 43 characters")]
    InvalidKey,
    #[error("this file was not written by `skep backup`")]
    NotABackup,
    #[error("the backup is damaged or incomplete: its checksum is wrong. Use another copy")]
    Damaged,
    #[error(
        "the key does not open this backup. The file is not damaged: the key is mistyped, or belongs to another swarm"
    )]
    WrongKey,
    #[error(
        "this version of Skep cannot read the format of the backup: install the version that created the backup"
    )]
    UnsupportedFormat,
    #[error(
        "the swarm of the backup is at feature level {level}, and this version of Skep supports level {newest} at most: install a \
         newer version on this host"
    )]
    UnsupportedLevel { level: u32, newest: u32 },
    #[error("read the swarm's state in the backup")]
    State(#[from] SnapshotError),
    #[error("the backup does not contain the manager that created it")]
    NoManager,
    #[error("the swarm's state is too large to be encrypted")]
    TooLarge,
}

/// The key for all backups of one swarm. It is never logged.
pub struct BackupKey(Zeroizing<[u8; 32]>);

impl BackupKey {
    pub fn new(random: [u8; 32]) -> BackupKey {
        BackupKey(Zeroizing::new(random))
    }

    /// Parses a key from its text form. Ignores white space around the key.
    pub fn parse(text: &str) -> Result<BackupKey, BackupError> {
        let encoded = text.trim().strip_prefix(KEY_PREFIX);
        let bytes = encoded.and_then(|encoded| STANDARD_NO_PAD.decode(encoded).ok());
        let key = bytes.and_then(|bytes| bytes.try_into().ok());
        key.map(BackupKey::new).ok_or(BackupError::InvalidKey)
    }

    /// Reads the backup key from the swarm's secret. Returns `None` before the first backup. Fails if the
    /// secret holds no valid key.
    pub fn from_state(state: &ClusterState) -> Result<Option<BackupKey>, BackupError> {
        let mut secrets = state.secrets.values();
        let secret = secrets.find(|secret| secret.spec.name == KEY_SECRET);
        secret
            .map(|secret| BackupKey::parse(&String::from_utf8_lossy(&secret.spec.data)))
            .transpose()
    }

    pub fn text(&self) -> String {
        format!("{KEY_PREFIX}{}", STANDARD_NO_PAD.encode(self.0.as_slice()))
    }

    /// The directory of this key's backups in a repository. Its name does not reveal the key.
    pub fn directory(&self) -> String {
        let hash = digest(&SHA256, format!("directory {}", self.text()).as_bytes());
        let name = u64::from_be_bytes(std::array::from_fn(|index| hash.as_ref()[index]));
        format!("{DIRECTORY}/{name:016x}")
    }

    fn cipher(&self) -> Cipher {
        Cipher::new(self.0.clone())
    }
}

/// The decrypted content of a backup.
pub struct Backup {
    pub created_at: Timestamp,
    /// The manager that made the backup. The host that restores the backup replaces this manager.
    pub node_id: NodeId,
    pub state: ClusterState,
}

/// The stored form of a backup's content. The protobuf tags are part of the file format.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "skep_model::prost_shim")]
struct Content {
    #[prost(int64, tag = "1")]
    created_at: Timestamp,
    #[prost(message, required, tag = "2")]
    node_id: NodeId,
    /// The swarm's feature level. It is stored outside of `state`, because an older version may be unable to
    /// decode `state`.
    #[prost(uint32, tag = "3")]
    level: u32,
    #[prost(bytes = "vec", tag = "4")]
    state: Vec<u8>,
}

impl Backup {
    /// Encrypts the backup and returns the bytes of the file. `nonce` must be random.
    pub fn seal(&self, key: &BackupKey, nonce: [u8; 24]) -> Result<Vec<u8>, BackupError> {
        let content = Content {
            created_at: self.created_at,
            node_id: self.node_id.clone(),
            level: self.state.level(),
            state: snapshot::encode(&self.state),
        };
        let sealed = key.cipher().seal(nonce, HEADER, &content.encode_to_vec());
        let sealed = sealed.ok_or(BackupError::TooLarge)?;
        Ok(with_checksum([HEADER, &nonce, &sealed].concat()))
    }

    /// Decrypts and parses a backup file. `max_level` is the highest feature level that this version of Skep
    /// supports.
    pub fn open(file: &[u8], key: &BackupKey, max_level: u32) -> Result<Backup, BackupError> {
        let (nonce, sealed) = check(file)?.split_first_chunk().ok_or(BackupError::Damaged)?;
        let plain = key.cipher().open(*nonce, HEADER, sealed);
        let plain = plain.ok_or(BackupError::WrongKey)?;
        let content = Content::decode(plain.as_slice()).map_err(SnapshotError::from)?;
        let level = content.level;
        if level > max_level {
            return Err(BackupError::UnsupportedLevel {
                level,
                newest: max_level,
            });
        }
        Ok(Backup {
            created_at: content.created_at,
            node_id: content.node_id,
            state: snapshot::decode(&content.state)?,
        })
    }
}

/// Checks the header and checksum of a backup file. This check needs no key. Returns the nonce followed by
/// the encrypted content.
pub fn check(file: &[u8]) -> Result<&[u8], BackupError> {
    if !file.starts_with(MAGIC) {
        return Err(BackupError::NotABackup);
    }
    let parts = file.split_last_chunk::<SHA256_OUTPUT_LEN>();
    let verified = parts.filter(|(body, sum)| digest(&SHA256, body).as_ref() == sum.as_slice());
    let (body, _) = verified.ok_or(BackupError::Damaged)?;
    body.strip_prefix(HEADER).ok_or(BackupError::UnsupportedFormat)
}

fn with_checksum(mut body: Vec<u8>) -> Vec<u8> {
    let sum = digest(&SHA256, &body);
    body.extend_from_slice(sum.as_ref());
    body
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::Cluster;

    use super::*;

    fn key() -> BackupKey {
        BackupKey::new([7; 32])
    }

    fn file() -> Vec<u8> {
        let cluster = Cluster {
            level: 3,
            root_ca_key: "the root's key".to_string(),
            ..Cluster::default()
        };
        let backup = Backup {
            created_at: 5,
            node_id: "n1".into(),
            state: ClusterState {
                cluster: Some(Arc::new(cluster)),
                ..ClusterState::default()
            },
        };
        backup.seal(&key(), [1; 24]).unwrap()
    }

    fn refusal(file: &[u8], key: &BackupKey, newest: u32) -> BackupError {
        Backup::open(file, key, newest).err().unwrap()
    }

    #[test]
    fn backup_opens_only_with_its_key() {
        assert!(!String::from_utf8_lossy(&file()).contains("root's key"));
        let typed = BackupKey::parse(&format!(" {}\r\n", key().text())).unwrap();
        let backup = Backup::open(&file(), &typed, 3).unwrap();
        assert_eq!((backup.created_at, backup.node_id.as_str()), (5, "n1"));
        assert_eq!(backup.state.cluster.unwrap().root_ca_key, "the root's key");
        let other = BackupKey::new([8; 32]);
        assert!(matches!(refusal(&file(), &other, 3), BackupError::WrongKey));
        for text in ["", "SKEPKEY-1-AAAA", &key().text().replace("SKEP", "SWM")] {
            assert!(
                matches!(BackupKey::parse(text), Err(BackupError::InvalidKey)),
                "{text}"
            );
        }
    }

    #[test]
    fn corruption_is_not_reported_as_wrong_key() {
        let intact = file();
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &intact[..at]] {
                match refusal(damaged, &key(), 3) {
                    BackupError::NotABackup if at < MAGIC.len() => {}
                    BackupError::Damaged => {}
                    other => panic!("byte {at}: {other}"),
                }
            }
        }
    }

    #[test]
    fn a_backup_of_a_newer_version_is_refused() {
        let refused = refusal(&file(), &key(), 2);
        assert!(matches!(
            refused,
            BackupError::UnsupportedLevel { level: 3, newest: 2 }
        ));
        let later = with_checksum(b"skep backup 3\nanything".to_vec());
        assert!(matches!(
            refusal(&later, &key(), 3),
            BackupError::UnsupportedFormat
        ));
    }

    #[test]
    fn a_backup_of_a_development_build_is_refused() {
        let file = with_checksum(b"skep backup 1\nanything".to_vec());
        assert!(matches!(
            refusal(&file, &key(), 3),
            BackupError::UnsupportedFormat
        ));
    }
}
