//! Sends a backup to the agent, which restores a swarm from it.

use skep_model::recovery_requests::{AddressOptions, Losses, RestoreRequest};
use skep_orchestrator::backup_file::BackupKey;

use crate::{decode, post_long_running};

#[derive(Debug, clap::Args)]
pub struct AddressArgs {
    /// Address or interface by which other nodes reach this host, if it has several
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface at which the manager of this host listens
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    listen_addr: Option<String>,
    /// Address or interface for the traffic of containers
    #[arg(long, value_name = "ADDRESS")]
    data_path_addr: Option<String>,
}

impl From<AddressArgs> for AddressOptions {
    fn from(addresses: AddressArgs) -> AddressOptions {
        AddressOptions {
            listen: addresses.listen_addr.unwrap_or_default(),
            advertise: addresses.advertise_addr.unwrap_or_default(),
            data_path: addresses.data_path_addr.unwrap_or_default(),
        }
    }
}

/// Makes the agent restore a backup. Returns the new manager's `host:port`.
pub async fn send(
    file: Vec<u8>,
    key: &BackupKey,
    addresses: AddressOptions,
    losses: Option<Losses>,
    keeps_volumes: bool,
) -> anyhow::Result<String> {
    let request = RestoreRequest {
        key: key.text(),
        addresses,
        losses,
        keeps_volumes,
    };
    let body = [serde_json::to_vec(&request)?, vec![b'\n'], file].concat();
    decode(&post_long_running("/skep/restore", body.into()).await?)
}
