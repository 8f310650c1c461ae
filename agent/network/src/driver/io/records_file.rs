//! Stores the network driver's records (`core/records.rs`), so that the driver knows its networks and
//! containers after a restart. There are two copies of `driver.json`, one on disk and one in memory. This
//! module handles a full disk and damaged files.
//!
//! The copy in memory can be written even when the disk is full or broken. Containers can then still join and
//! leave networks, and a restarted agent knows them. The copy on disk has only the networks, because
//! containers do not survive a reboot. Networks seldom change, so each write to disk is synced, and a power
//! cut cannot damage the file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use skep_common::blocking::in_place;
use skep_common::checksummed_file::{self, Content};
use skep_common::{FileContext, FileError, disk};
use skep_host::error_format::chain;

use crate::bridges::core::gwbridge::Bridges;
use crate::driver::core::records::DriverRecords;

/// The two copies of the driver's records, one in memory and one on disk.
#[derive(Debug)]
pub struct RecordsFile {
    memory: PathBuf,
    disk: PathBuf,
    /// The records that `driver.json` on disk currently holds. `None` if that file is missing or damaged, or
    /// if its last write failed.
    on_disk: Option<DriverRecords>,
    /// Whether the last write reached the file in memory, but not the disk.
    is_behind: bool,
}

impl RecordsFile {
    /// Uses `driver.json` in `run_dir` (which is in memory) and `network/driver.json` in `state_dir`.
    ///
    /// # Errors
    /// When the directory in memory cannot be made.
    pub fn open(state_dir: &Path, run_dir: &Path) -> Result<Self, FileError> {
        let memory = run_dir.join("driver.json");
        fs::create_dir_all(run_dir)
            .on_file("create the directory of the network driver's records", &memory)?;
        Ok(Self {
            memory,
            disk: state_dir.join("network").join("driver.json"),
            on_disk: None,
            is_behind: false,
        })
    }

    /// Reads the newest undamaged records, or returns empty records. A damaged file is renamed. If
    /// networks are lost that way, the driver later reads them from the Engine.
    pub fn load(&mut self) -> DriverRecords {
        let memory = read(&self.memory);
        self.on_disk = read(&self.disk);
        self.is_behind = memory.is_some() && memory.as_ref().map(persistent_part) != self.on_disk;
        memory.or(self.on_disk.clone()).unwrap_or_default()
    }

    /// Writes the records to the file in memory. If the networks have changed, they are synced to disk before
    /// this returns. A failed write to the disk is repeated later: see [`RecordsFile::is_behind`].
    ///
    /// # Errors
    /// When the file in memory cannot be written. Its old content then stays.
    pub fn save(&mut self, records: &DriverRecords) -> Result<(), FileError> {
        let operation = "write the network driver's records";
        let bytes = serde_json::to_vec(records).on_file(operation, &self.memory)?;
        checksummed_file::write(&self.memory, &bytes, false).on_file(operation, &self.memory)?;
        let networks = persistent_part(records);
        let written = match self.on_disk.as_ref() == Some(&networks) {
            true => Ok(()),
            false => self.write_to_disk(&networks),
        };
        if let Err(error) = &written
            && !self.is_behind
        {
            tracing::warn!(
                path = %self.disk.display(), error = %chain(error),
                "the network driver's records are in memory only"
            );
        }
        self.is_behind = written.is_err();
        self.on_disk = written.is_ok().then_some(networks);
        Ok(())
    }

    fn write_to_disk(&self, networks: &DriverRecords) -> io::Result<()> {
        in_place(|| disk::create_dir_all(self.disk.parent().unwrap_or(Path::new("/"))))?;
        checksummed_file::write(&self.disk, &serde_json::to_vec(networks)?, true)
    }

    /// Whether the file on disk is older than the one in memory, so that the records should be saved again.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }
}

/// The part of the records that outlives a reboot.
fn persistent_part(records: &DriverRecords) -> DriverRecords {
    DriverRecords {
        local_networks: records.local_networks.clone(),
        external_networks: records.external_networks.clone(),
        replaced_gwbridge: records.replaced_gwbridge.clone(),
        // Docker starts the containers that have a restart policy before it serves its API.
        bridges: Bridges {
            ports: records.bridges.ports,
            enables_ip6tables: records.bridges.enables_ip6tables,
            ..Bridges::default()
        },
        ..DriverRecords::default()
    }
}

fn read(path: &Path) -> Option<DriverRecords> {
    let reason = match checksummed_file::read(path) {
        Content::Missing => return None,
        Content::Intact(bytes) => match serde_json::from_slice(&bytes) {
            Ok(records) => return Some(records),
            Err(error) => error.to_string(),
        },
        Content::Damaged(reason) => reason,
    };
    let retained = checksummed_file::retain_damaged(path);
    tracing::error!(path = %path.display(), reason, ?retained, "the network driver's records are damaged");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records with this many networks.
    fn records(count: u32) -> DriverRecords {
        DriverRecords {
            external_networks: (0..count)
                .map(|number| (number.to_string(), Default::default()))
                .collect(),
            ..DriverRecords::default()
        }
    }

    #[test]
    fn full_or_damaged_disk_loses_no_endpoint() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("disk");
        let memory = dir.path().join("memory");
        // A file at this path prevents creating the directory.
        fs::write(&disk, "").unwrap();
        let mut file = RecordsFile::open(&disk, &memory).unwrap();
        file.save(&records(1)).unwrap();
        assert!(file.is_behind());
        assert_eq!(RecordsFile::open(&disk, &memory).unwrap().load(), records(1));
        fs::remove_file(&disk).unwrap();
        file.save(&records(2)).unwrap();
        assert!(!file.is_behind());
        // This simulates a reboot.
        fs::remove_dir_all(&memory).unwrap();
        assert_eq!(RecordsFile::open(&disk, &memory).unwrap().load(), records(2));
        let damage = || fs::write(disk.join("network/driver.json"), "{}").unwrap();
        damage();
        assert_eq!(file.load(), records(0));
        assert_eq!(checksummed_file::list_damaged(&disk.join("network")).len(), 1);
        // Only the file on disk is damaged. It must be marked for rewriting, because a reboot would remove
        // the copy in memory.
        file.save(&records(3)).unwrap();
        damage();
        assert_eq!(file.load(), records(3));
        assert!(file.is_behind());
    }

    #[test]
    fn container_change_does_not_rewrite_synced_file() {
        let dir = tempfile::tempdir().unwrap();
        let disk = dir.path().join("disk");
        let memory = dir.path().join("memory");
        let mut file = RecordsFile::open(&disk, &memory).unwrap();
        file.save(&records(1)).unwrap();
        // A directory at this path makes each further write to the disk fail.
        fs::create_dir(disk::temp_path(&file.disk)).unwrap();
        let with_container = DriverRecords {
            last_container: 7,
            ..records(1)
        };
        file.save(&with_container).unwrap();
        assert!(!file.is_behind());
        let mut restarted = RecordsFile::open(&disk, &memory).unwrap();
        assert_eq!((restarted.load(), restarted.is_behind()), (with_container, false));
        file.save(&records(2)).unwrap();
        assert!(file.is_behind());
    }

    /// A file that does not parse counts as missing, so a new field needs a default.
    #[test]
    fn the_records_of_the_baseline_are_read() {
        let text = r#"{
            "local_networks": {"n": {"network_id": "1dov5im7avjq327jdz5za2hfy", "vni": 4097,
                "subnet": "10.0.0.0/24", "gateway": "10.0.0.1", "internal": false,
                "more_subnets": ["fd00::/64"], "mtu": "1400", "gateway_v6": "fd00::1"}},
            "external_networks": {"m": "8qsray8po36oknmv0m2eop5mq"},
            "endpoints": {"e": {"engine_network_id": "n", "address": "10.0.0.2", "address_v6": "fd00::2",
                "routes_via_other_network": false, "routed_namespace": "/run/docker/netns/a",
                "joined": {"sandbox_key": "/run/docker/netns/a", "container": 1, "host_name": "skep1",
                    "ifindex": 7, "resolver_prefix": 32, "alias_index": 3},
                "ports": [{"protocol": 6, "host_ip": "0.0.0.0", "host_port": 8080, "container_port": 80}]}},
            "last_container": 1, "bridges": {}
        }"#;
        let records: DriverRecords = serde_json::from_str(text).unwrap();
        let joined = records.endpoints["e"].joined.as_ref().unwrap();
        assert_eq!((joined.ifindex, joined.alias_index), (Some(7), Some(3)));
    }
}
