//! Probes an address for `skep floating-ip add`, as soon as this node's network is up.

use std::time::Duration;

use skep_api::ApiError;
use skep_host::error_format::chain;
use skep_model::Address;
use skep_model::api::ingress::AddressUse;
use tokio::time::timeout;

use super::{Daemon, errors};

/// How long a probe waits for the network, which starts shortly after `swarm init` has returned.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(daemon: &Daemon, address: Address, interface: &str) -> Result<AddressUse, ApiError> {
    // A cloud's network answers for every address. The managers may not know of this node's hook yet.
    if daemon.context.floating_ip_hook.is_some() {
        return Ok(AddressUse::Unused);
    }
    let failure = |reason: &str| {
        let ip = address.ip();
        let text = format!("cannot check whether another host uses {ip}: {reason}. --force skips the check");
        errors::error(503, text)
    };
    let channels = daemon.member_channels()?;
    let started = channels.wait_for(&channels.network, Option::is_some);
    let Ok(Some(Some(network))) = timeout(NETWORK_TIMEOUT, started).await else {
        return Err(failure("the network of this node is not up"));
    };
    let probed = network.probe_address(address, interface).await;
    probed.map_err(|error| failure(&chain(&error)))
}
