//! The requests of `skep restore` and `skep swarm reconnect`.

use serde::{Deserialize, Serialize};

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
}

/// The body of `POST /skep/reconnect`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReconnectRequest {
    /// A manager's current address: a host, with or without a port.
    pub manager: String,
    pub addresses: AddressOptions,
}
