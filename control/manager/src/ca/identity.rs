//! Stores a node's certificate, its key and the root certificate in `node.crt` and `root.crt`. Detects
//! damaged files, and keys that need the unlock key. `agent/node/src/core/role.rs` decides when to renew the
//! certificate.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skep_common::{FileContext, FileError, disk, if_found};
use skep_model::{CertClaims, ClusterId, NodeId, Role};

use super::UnlockKey;
use super::subject::parse_claims;

/// A node's certificate. Cheap to clone; the key is PEM text and is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The certificate's common name (CN).
    pub node_id: NodeId,
    /// The certificate's organization (O).
    pub cluster_id: ClusterId,
    /// The certificate's organizational unit (OU): `swarm-manager` or `swarm-worker`.
    pub role: Role,
    /// The Raft id that the certificate names; 0 for a worker.
    pub raft_id: u64,
    pub cert_pem: String,
    pub key_pem: String,
    pub root_pem: String,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity")
            .field("node_id", &self.node_id)
            .field("cluster_id", &self.cluster_id)
            .field("role", &self.role)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error(transparent)]
    Read(#[from] FileError),
    #[error("write {path}")]
    Write { path: PathBuf, source: std::io::Error },
    #[error("{path} is damaged: its checksum is wrong")]
    Damaged { path: PathBuf },
    #[error("the certificate in {path} is not a node certificate: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error("the key of the certificate in {path} is locked, and no unlock key or a wrong one was given")]
    Locked { path: PathBuf },
}

pub(crate) const CERT_FILE: &str = "node.crt";
pub(crate) const ROOT_FILE: &str = "root.crt";
/// The text that precedes the checksum at the end of `node.crt` and `root.crt`. PEM parsers skip text outside
/// of blocks (RFC 7468, section 2).
const CHECKSUM_MARKER: &str = "\nSHA-256 of what stands above: ";
const KEY_MARKER: &str = "-----BEGIN PRIVATE KEY-----";
/// Marks an encrypted private key. The key is stored encrypted while autolock is on.
const LOCKED_KEY_MARKER: &str = "LOCKED PRIVATE KEY";

impl Identity {
    /// Parses the certificate's subject. Returns `None` if it is not a node certificate.
    pub fn from_pem(cert_pem: String, key_pem: String, root_pem: String) -> Option<Identity> {
        let subject = read_claims(&cert_pem)?.subject;
        Some(Identity {
            role: subject.role(),
            node_id: subject.node_id,
            cluster_id: subject.cluster_id,
            raft_id: subject.raft_id,
            cert_pem,
            key_pem,
            root_pem,
        })
    }

    /// The node id of the identity in a directory. Works even while the key is locked.
    pub fn stored_node_id(directory: &Path) -> Result<Option<NodeId>, IdentityError> {
        let claims = Identity::stored_claims(directory)?;
        Ok(claims.map(|claims| claims.subject.node_id))
    }

    /// The fields of the certificate in a directory. Works even while the key is locked.
    pub fn stored_claims(directory: &Path) -> Result<Option<CertClaims>, IdentityError> {
        let bundle = read(&directory.join(CERT_FILE))?;
        Ok(bundle.and_then(|bundle| read_claims(&bundle)))
    }

    /// Loads the identity in a directory, or returns `None` if there is none. `unlock` decrypts a locked key.
    /// Fails if the key cannot be unlocked, or if a file is damaged.
    pub fn load(directory: &Path, unlock: Option<&UnlockKey>) -> Result<Option<Identity>, IdentityError> {
        let path = directory.join(CERT_FILE);
        let Some(bundle) = read(&path)? else {
            return Ok(None);
        };
        let malformed = |reason: &str| IdentityError::Malformed {
            path: path.clone(),
            reason: reason.to_string(),
        };
        // The certificate and its key are in one file, so that a renewal replaces both at once.
        let split_at_marker = |mark: &str| bundle.find(mark).map(|at| bundle.split_at(at));
        let (cert_pem, key_pem) = match (split_at_marker(KEY_MARKER), split_at_marker(LOCKED_KEY_MARKER)) {
            (Some((cert, key)), _) => (cert, key.to_string()),
            (None, Some((cert, locked))) => {
                let opened = unlock.and_then(|unlock| open_key(unlock, cert, locked));
                let key = opened.ok_or_else(|| IdentityError::Locked { path: path.clone() })?;
                (cert, key)
            }
            (None, None) => return Err(malformed("it holds no private key")),
        };
        let root_pem =
            read(&directory.join(ROOT_FILE))?.ok_or_else(|| malformed("root.crt is missing beside it"))?;
        Identity::from_pem(cert_pem.to_string(), key_pem, root_pem)
            .map(Some)
            .ok_or_else(|| malformed("its names are not a node's"))
    }

    /// Writes the identity with mode 0600, and encrypts its key with `lock` if given. A crash leaves either
    /// the old or the new identity.
    pub fn store(&self, directory: &Path, lock: Option<&UnlockKey>) -> Result<(), IdentityError> {
        let path = directory.join(CERT_FILE);
        let key = match lock {
            None => self.key_pem.clone(),
            Some(lock) => {
                lock_key(lock, &self.cert_pem, &self.key_pem).ok_or_else(|| IdentityError::Malformed {
                    path: path.clone(),
                    reason: "its key could not be locked".to_string(),
                })?
            }
        };
        write(&directory.join(ROOT_FILE), self.root_pem.clone())?;
        write(&path, format!("{}{key}", self.cert_pem))
    }

    /// The certificate's fields. `None` if it cannot be parsed, which [`Identity::from_pem`] rules out.
    pub fn claims(&self) -> Option<CertClaims> {
        read_claims(&self.cert_pem)
    }
}

/// Parses the claims of the first certificate in a PEM text.
fn read_claims(pem: &str) -> Option<CertClaims> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    parse_claims(&der)
}

/// Encrypts a private key, with its certificate as associated data. Returns the nonce and the ciphertext in
/// base64.
fn lock_key(lock: &UnlockKey, cert_pem: &str, key_pem: &str) -> Option<String> {
    let nonce: [u8; 24] = rand::random();
    let mut sealed = nonce.to_vec();
    sealed.extend(lock.seal(cert_pem.as_bytes(), key_pem.as_bytes(), nonce)?);
    Some(format!("{LOCKED_KEY_MARKER}\n{}\n", STANDARD.encode(sealed)))
}

fn open_key(unlock: &UnlockKey, cert_pem: &str, locked: &str) -> Option<String> {
    let text = locked.strip_prefix(LOCKED_KEY_MARKER)?.trim();
    let sealed = STANDARD.decode(text).ok()?;
    let (nonce, sealed) = sealed.split_at_checked(24)?;
    let plain = unlock.open(cert_pem.as_bytes(), sealed, nonce.try_into().ok()?)?;
    String::from_utf8(plain.to_vec()).ok()
}

fn checksum(text: &str) -> String {
    STANDARD.encode(digest(&SHA256, text.as_bytes()))
}

/// Writes text followed by a checksum. Without the checksum, a flipped bit in a certificate would show only
/// as a failed handshake, far from its cause.
fn write(path: &Path, text: String) -> Result<(), IdentityError> {
    let end = format!("{CHECKSUM_MARKER}{}\n", checksum(&text));
    write_private(path, (text + &end).as_bytes())
}

/// Reads a file and verifies its checksum. Returns `None` if the file does not exist.
fn read(path: &Path) -> Result<Option<String>, IdentityError> {
    let Some(bytes) = if_found(disk::read(path)).on_file("read", path)? else {
        return Ok(None);
    };
    let verified = String::from_utf8(bytes).ok().and_then(|text| {
        let (text, end) = text.split_at(text.rfind(CHECKSUM_MARKER)?);
        let is_intact = end.strip_prefix(CHECKSUM_MARKER)?.strip_suffix('\n')? == checksum(text);
        is_intact.then(|| text.to_string())
    });
    let damaged = || IdentityError::Damaged {
        path: path.to_path_buf(),
    };
    verified.map(Some).ok_or_else(damaged)
}

/// Replaces a file with mode 0600. After a crash, the file has the old or the new content.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> Result<(), IdentityError> {
    disk::replace(path, content).map_err(|source| IdentityError::Write {
        path: path.to_path_buf(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use skep_model::{LogPosition, Subject};

    use super::*;
    use crate::ca::authority::Authority;
    use crate::ca::authority::{DEFAULT_NODE_CERT_LIFETIME, SigningRequest, generate_csr};

    #[test]
    fn identity_round_trips_in_private_file() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Identity::load(directory.path(), None).unwrap(), None);
        let authority = Authority::generate().unwrap();
        let (key, csr) = generate_csr().unwrap();
        let subject = Subject {
            node_id: "n1".into(),
            cluster_id: "c1".into(),
            raft_id: 1,
            since: LogPosition::default(),
        };
        let request = SigningRequest::from_pem(&csr).unwrap();
        let cert = authority
            .sign(&request, &subject, 1_800_000_000, DEFAULT_NODE_CERT_LIFETIME)
            .unwrap();
        let identity = Identity::from_pem(cert, key, authority.root_pem).unwrap();
        identity.store(directory.path(), None).unwrap();
        assert_eq!(
            Identity::load(directory.path(), None).unwrap(),
            Some(identity.clone())
        );
        let mode = std::fs::metadata(directory.path().join(CERT_FILE))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(identity.claims().unwrap().subject, subject);
        for name in [CERT_FILE, ROOT_FILE] {
            let path = directory.path().join(name);
            let intact = std::fs::read(&path).unwrap();
            for bit in 0..intact.len() * 8 {
                let mut flipped = intact.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                std::fs::write(&path, &flipped).unwrap();
                let loaded = Identity::load(directory.path(), None);
                assert!(
                    matches!(loaded, Err(IdentityError::Damaged { .. })),
                    "{name}, bit {bit}"
                );
            }
            std::fs::write(&path, &intact).unwrap();
        }
    }
}
