//! The file `interfaces.json`, which records the network interfaces that had this node's addresses. An
//! address may change while the node is off, and `core/replacement_address.rs` then needs this record to
//! choose a replacement.

use std::io;
use std::path::{Path, PathBuf};

use skep_common::checksummed_file::{self, Content};

use crate::core::replacement_address::NicsByAddress;

pub struct InterfaceFile(PathBuf);

impl InterfaceFile {
    pub fn new(state_dir: &Path) -> InterfaceFile {
        InterfaceFile(state_dir.join("interfaces.json"))
    }

    /// Returns an empty record if the file cannot be read. In that case, the node cannot choose a replacement
    /// for a lost address until it has recorded that address's interface again.
    pub fn load(&self) -> NicsByAddress {
        match checksummed_file::read(&self.0) {
            Content::Intact(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
            Content::Missing | Content::Damaged(_) => NicsByAddress::new(),
        }
    }

    /// # Errors
    /// When the file cannot be written. The old file then stays.
    pub fn store(&self, interfaces: &NicsByAddress) -> io::Result<()> {
        checksummed_file::write(&self.0, &serde_json::to_vec(interfaces)?, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::replacement_address::Nic;

    #[test]
    fn record_round_trips_or_loads_empty() {
        let dir = tempfile::tempdir().unwrap();
        let file = InterfaceFile::new(dir.path());
        assert_eq!(file.load(), NicsByAddress::new());
        let nic = Nic {
            name: "eth0".to_string(),
            mac: vec![2, 0, 0, 0, 0, 1],
            other_addresses: vec!["2001:db8::1".parse().unwrap()],
        };
        let nics = NicsByAddress::from([("192.0.2.1".parse().unwrap(), nic)]);
        file.store(&nics).unwrap();
        assert_eq!(file.load(), nics);
        std::fs::write(dir.path().join("interfaces.json"), "{}").unwrap();
        assert_eq!(file.load(), NicsByAddress::new());
    }
}
