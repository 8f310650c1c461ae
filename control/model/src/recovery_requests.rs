//! The requests of `skep restore` and `skep swarm reconnect`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::volume_record::BackupRef;
use crate::{NodeId, VolumeId};

/// The options `--listen-addr`, `--advertise-addr` and `--data-path-addr`. A field is empty if its option is
/// not given.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AddressOptions {
    pub listen: String,
    pub advertise: String,
    pub data_path: String,
}

/// The body of `POST /skep/restore`, without the backup. Must never be logged.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    pub key: String,
    pub addresses: AddressOptions,
    /// Set if the backup comes from a repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<Losses>,
    /// Whether to use the volumes that an earlier restore has left on this host.
    #[serde(default)]
    pub keeps_volumes: bool,
}

/// What a restored swarm gives up, and the backups that replace it. Must never be logged.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Losses {
    /// The nodes that are lost for good, with their disks.
    pub nodes: BTreeSet<NodeId>,
    /// The newest backup of each volume in the repository.
    pub backups: BTreeMap<VolumeId, BackupRef>,
    /// An encoded [`crate::RepositoryAssignment`], if the stored one no longer reaches the repository.
    pub repository: Option<Vec<u8>>,
}

/// The body of `POST /skep/reconnect`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReconnectRequest {
    /// A manager's current address: a host, with or without a port.
    pub manager: String,
    pub addresses: AddressOptions,
}
