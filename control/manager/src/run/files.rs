//! Reads, writes and removes a node's swarm files: `node.json`, certificates and `raft/`. `integrity.rs`
//! checks that they are complete, and `ca/identity.rs` handles the certificate files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};
use serde::de::Error;
use serde::{Deserialize, Serialize};
use skep_common::{FileContext, disk, if_found};

use super::error::RunError;
use crate::ca::Identity;
use crate::ca::identity::write_private;
use crate::raft::high_water_mark;

pub(super) const NODE_FILE: &str = "node.json";
pub(super) const RAFT_DIR: &str = "raft";
/// The format version of the entire state directory.
const FORMAT: u32 = 1;

/// What a swarm member persists about itself across restarts, apart from its identity (`node.json` in the
/// state directory).
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct MemberInfo {
    /// The node's Raft id, or 0 for a worker.
    pub raft_id: u64,
    pub listen: SocketAddr,
    pub advertise: String,
    /// The managers' `host:port` addresses at the time of the join. Later changes arrive with the
    /// assignments.
    pub managers: Vec<String>,
}

pub(super) fn raft_dir(state_dir: &Path) -> PathBuf {
    state_dir.join(RAFT_DIR)
}

pub(super) fn make_dir(path: &Path) -> Result<(), RunError> {
    Ok(disk::create_dir_all(path).on_file("create the directory", path)?)
}

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    #[serde(flatten)]
    info: MemberInfo,
    /// The JSON fields that later builds add. The checksum covers them in sorted order, so they must be
    /// written through this map. Otherwise the file counts as damaged after a downgrade.
    #[serde(flatten)]
    added: BTreeMap<String, serde_json::Value>,
}

/// The stored form of `node.json`: the member info and a checksum. The checksum reveals a flipped bit in an
/// address or a Raft id.
#[derive(Serialize, Deserialize)]
struct Checksummed {
    #[serde(flatten)]
    content: Content,
    /// The SHA-256 of the member info as compact JSON, in base64.
    sha256: String,
}

impl Checksummed {
    fn new(content: Content) -> serde_json::Result<Checksummed> {
        let sum = digest(&SHA256, &serde_json::to_vec(&content)?);
        let sha256 = STANDARD.encode(sum);
        Ok(Checksummed { content, sha256 })
    }

    fn read(bytes: &[u8]) -> serde_json::Result<Content> {
        let stored: Checksummed = serde_json::from_slice(bytes)?;
        let recomputed = Checksummed::new(stored.content)?;
        if recomputed.sha256 == stored.sha256 {
            Ok(recomputed.content)
        } else {
            Err(serde_json::Error::custom("its checksum is wrong"))
        }
    }
}

pub(super) fn load_member_info(state_dir: &Path) -> Result<Option<MemberInfo>, RunError> {
    let path = state_dir.join(NODE_FILE);
    let Some(bytes) = if_found(disk::read(&path)).on_file("read", &path)? else {
        return Ok(None);
    };
    match Checksummed::read(&bytes) {
        Ok(content) if content.format == FORMAT => Ok(Some(content.info)),
        Ok(_) => Err(RunError::Incompatible { path }),
        Err(source) => Err(RunError::Decode { path, source }),
    }
}

/// Checks that this build may use the state directory. Writes nothing.
///
/// # Errors
/// Fails if the directory has another format. A damaged or unreadable file is not an error here, because the
/// agent starts anyway and reports the damage.
pub fn check_format(state_dir: &Path) -> Result<(), RunError> {
    match load_member_info(state_dir) {
        Err(error @ RunError::Incompatible { .. }) => Err(error),
        _ => Ok(()),
    }
}

/// Persists the identity and `node.json`, which makes this node a member from its next start on.
pub(super) fn store(state_dir: &Path, identity: &Identity, info: &MemberInfo) -> Result<(), RunError> {
    identity.store(state_dir, None)?;
    store_member_info(state_dir, info)
}

pub fn store_member_info(state_dir: &Path, info: &MemberInfo) -> Result<(), RunError> {
    let path = state_dir.join(NODE_FILE);
    let content = Content {
        format: FORMAT,
        info: info.clone(),
        added: BTreeMap::new(),
    };
    let checked = Checksummed::new(content).and_then(|checked| serde_json::to_vec_pretty(&checked));
    let bytes = checked.map_err(|source| RunError::Decode {
        path: path.clone(),
        source,
    })?;
    write_private(&path, &bytes)?;
    Ok(())
}

/// Removes the Raft store, for a node that is no longer a manager, or not yet one.
pub(super) fn clear_raft(state_dir: &Path) -> Result<(), RunError> {
    let path = raft_dir(state_dir);
    remove(&high_water_mark::file_path(&path))?;
    Ok(disk::remove_dir_all(&path).on_file("remove", &path)?)
}

/// Removes a file durably, if it is there.
pub(super) fn remove(path: &Path) -> Result<(), RunError> {
    Ok(disk::remove(path).on_file("remove", path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_never_alters_member_info() {
        let directory = tempfile::tempdir().unwrap();
        let member_info = MemberInfo {
            raft_id: 2,
            listen: "0.0.0.0:2377".parse().unwrap(),
            advertise: "10.0.0.1:2377".to_string(),
            managers: vec!["10.0.0.2:2377".to_string()],
        };
        store_member_info(directory.path(), &member_info).unwrap();
        assert_eq!(
            load_member_info(directory.path()).unwrap(),
            Some(member_info.clone())
        );
        let path = directory.path().join(NODE_FILE);
        let intact = std::fs::read(&path).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &flipped).unwrap();
            assert!(check_format(directory.path()).is_ok(), "bit {bit}");
            // A space may turn into another whitespace character.
            assert!(
                !matches!(load_member_info(directory.path()), Ok(found) if found != Some(member_info.clone())),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn a_member_of_a_later_build_is_no_damage() {
        let directory = tempfile::tempdir().unwrap();
        let load = |text: &str| {
            std::fs::write(directory.path().join(NODE_FILE), text).unwrap();
            load_member_info(directory.path())
        };
        let same_format = r#"{"format":1,"raft_id":2,"listen":"0.0.0.0:2377",
            "advertise":"a:1","managers":[],"zone":"b",
            "sha256":"/iGgQj5eegJ+p9z+83AlFIYE//pZPvAbs6d//ixf7hA="}"#;
        assert_eq!(load(same_format).unwrap().unwrap().raft_id, 2);
        let later_format = r#"{"format":2,"raft_id":2,"listen":"0.0.0.0:2377",
            "advertise":"a:1","managers":[],"zone":"b",
            "sha256":"TUMdpZ9e+2LK+ih2lEcz4EBwt7BhqsBmOmoi+Xt34W0="}"#;
        assert!(matches!(load(later_format), Err(RunError::Incompatible { .. })));
    }
}
