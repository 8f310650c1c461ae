//! Removes Skep's network when a node leaves its swarm, even if the network never came up. That covers the
//! firewall, interfaces, floating IPs, WireGuard keys and Docker's local networks.
//! `agent/node/src/daemon/leave.rs` removes containers and stored files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use skep_common::FileError;
use skep_common::blocking::in_place;
use skep_docker::engine::Engine;
use skep_ebpf_loader::Datapath;

use crate::bridges::io::aliases;
use crate::core::constants::NAMESPACE_FILE;
use crate::driver::io::local_networks::remove_local_networks;
use crate::encryption::io::devices;
use crate::encryption::io::key_file::KeyFile;
use crate::firewall::io::{firewalld, iptables, nftables};
use crate::floating_ip::core::address_plan::plan_changes;
use crate::floating_ip::core::placement::Placements;
use crate::floating_ip::io::anycast;
use crate::floating_ip::io::interface_addresses::Interfaces;
use crate::io::namespace::Namespace;
use crate::links::core::interfaces::OFFLOAD_TEST_NAME;
use crate::links::io::netlink::LinkError;
use crate::{Driver, NetworkError};

/// The handles and directories that are needed to clean up a network that is not running.
#[derive(Debug, Clone)]
pub struct NetworkCleanup {
    pub driver: Driver,
    pub engine: Engine,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub pin_dir: PathBuf,
}

impl NetworkCleanup {
    /// Removes everything that is left of the network, without loading or starting anything. Continues after
    /// errors and returns them.
    pub async fn remove(&self) -> Vec<NetworkError> {
        let mut errors: Vec<NetworkError> = Vec::new();
        let networks = remove_local_networks(&self.engine, &self.driver).await;
        errors.extend(networks.err());
        errors.extend(self.driver.disconnect_all().await.err().map(Into::into));
        errors.extend(in_place(|| Datapath::remove(&self.pin_dir)).err().map(Into::into));
        errors.extend(remove_host_objects(&self.driver).await);
        errors.extend(remove_floating_ips().await.err().map(Into::into));
        let stopped = devices::stop_all_processes(&self.run_dir).await;
        errors.extend(stopped.err().map(Into::into));
        let namespace = remove_namespace(&self.run_dir.join(NAMESPACE_FILE));
        errors.extend(namespace.err().map(Into::into));
        errors.extend(KeyFile::new(&self.state_dir).remove().err().map(Into::into));
        errors
    }
}

/// Removes Skep's firewall tables and rules, routing rules, anycast routes and node interfaces. Continues
/// after errors and returns them.
pub async fn remove_host_objects(driver: &Driver) -> Vec<NetworkError> {
    let mut errors: Vec<NetworkError> = Vec::new();
    errors.extend(anycast::remove().await.err().map(Into::into));
    errors.extend(nftables::remove().await.err().map(Into::into));
    errors.extend(iptables::remove().await.err().map(Into::into));
    errors.extend(firewalld::remove().await.err().map(Into::into));
    errors.extend(driver.links().remove_routing_rules().await.err().map(Into::into));
    errors.extend(aliases::remove(driver.links()).await.err().map(Into::into));
    errors.extend(
        driver
            .links()
            .remove(OFFLOAD_TEST_NAME)
            .await
            .err()
            .map(Into::into),
    );
    let links = driver.links().remove_node_links().await;
    errors.extend(links.err().map(Into::into));
    errors
}

/// Removes the floating IPs from the interfaces, together with the routes to their subnets.
async fn remove_floating_ips() -> Result<(), LinkError> {
    let interfaces = Interfaces::open()?;
    let current = interfaces.installed().await?;
    for change in plan_changes(&Placements::new(), &BTreeSet::new(), &current) {
        interfaces.apply(change).await?;
    }
    Ok(())
}

fn remove_namespace(path: &Path) -> Result<(), FileError> {
    if path.exists() {
        Namespace::open(path)?.remove()?;
    }
    Ok(())
}
