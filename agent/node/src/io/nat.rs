//! Detects one-to-one NAT when the user chooses a node's addresses, and stores the result in `nat.json`.
//! Detection is not repeated at each start, because a missing address, such as that of a stopped VPN, looks
//! like NAT. The node would then send private traffic through a public interface.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use skep_common::checksummed_file::{self, Content};
use skep_common::disk;
use skep_host::core::address::DEFAULT_PORT;
use skep_host::core::nat_addresses::Nat;
use skep_host::core::node_addresses::{NodeAddresses, is_local_address};
use skep_host::error_format::chain;
use skep_host::io::system::{self, SystemError};

const FILE: &str = "nat.json";

/// Detects one-to-one NAT. Returns `None` if an interface of this host has the data path address. As in
/// Swarm, `--listen-addr` selects the local address behind the NAT.
///
/// # Errors
/// When the host has no route to the data path address.
pub fn detect(addresses: &NodeAddresses) -> Result<Option<Nat>, SystemError> {
    let public = addresses.data_path;
    if is_local_address(public, &system::interfaces()?) {
        return Ok(None);
    }
    let listen = addresses.listen.ip();
    let local = if addresses.advertise.ip() == public && listen.is_ipv4() && !listen.is_unspecified() {
        listen
    } else {
        system::source_address_for(SocketAddr::new(public, DEFAULT_PORT))?
    };
    // If `public` is on the loopback interface, the check for a local address above misses it, because
    // `system::interfaces` omits that interface. `local` then equals `public`, so there is no NAT.
    Ok((local != public).then_some(Nat {
        public,
        local,
        listen_port: addresses.listen.port(),
    }))
}

/// Like [`load`], but removes the record if an interface now has the public address. This happens with the
/// address of a VPN that was down during the join.
pub fn load_current(state_dir: &Path) -> Option<Nat> {
    let nat = load(state_dir)?;
    if !is_obsolete(nat) {
        return Some(nat);
    }
    tracing::info!(address = %nat.public, "an interface has the advertised address: no longer assuming NAT");
    if let Err(error) = store(state_dir, None) {
        tracing::warn!(error = %chain(&error), "cannot remove {FILE}");
    }
    None
}

/// Whether an interface now has the address that was assumed to be behind NAT.
pub fn is_obsolete(nat: Nat) -> bool {
    system::interfaces().is_ok_and(|interfaces| is_local_address(nat.public, &interfaces))
}

/// Reads the stored NAT record. A damaged file counts as missing. The network then stays down, and reports
/// that no interface has the address.
pub fn load(state_dir: &Path) -> Option<Nat> {
    let path = state_dir.join(FILE);
    let nat = match checksummed_file::read(&path) {
        Content::Missing => return None,
        Content::Intact(bytes) => serde_json::from_slice(&bytes).ok(),
        Content::Damaged(_) => None,
    };
    if nat.is_none() {
        tracing::error!(path = %path.display(), "the file is damaged: run skep swarm reconnect with --advertise-addr");
    }
    nat
}

/// # Errors
/// When the file cannot be written or removed. The old file then stays.
pub fn store(state_dir: &Path, nat: Option<Nat>) -> io::Result<()> {
    let path = state_dir.join(FILE);
    match nat {
        Some(nat) => checksummed_file::write(&path, &serde_json::to_vec(&nat)?, true),
        None if disk::exists(&path) => disk::remove(&path),
        None => Ok(()),
    }
}
