//! Opens DNS sockets inside a container and redirects its queries to them. Removes the redirect when the
//! container leaves the swarm's networks. The nftables rules are in `core/redirect.rs`. Also
//! finds the ports on which a container listens only for IPv4.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use skep_common::{FileContext, FileError, default_if_not_found};
use skep_dns::{ServerError, Sockets};
use skep_host::error_format::chain;

use crate::core::ports::{Port, protocol_name};
use crate::core::proc_net_tcp::server_ports;
use crate::dns::core::redirect::{LISTEN_ADDRESS, dns_redirect_removal_script, dns_redirect_script};
use crate::io::tool_error::ToolError;
use crate::io::{namespace, nft};

#[derive(Debug, thiserror::Error)]
pub enum SandboxError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Nft(#[from] ToolError),
    #[error(transparent)]
    Bind(#[from] ServerError),
}

/// Whether the namespace exists. If the check fails, the namespace counts as missing.
pub fn exists(namespace: &Path) -> bool {
    namespace::exists(namespace).unwrap_or_else(|error| {
        tracing::debug!(error = %chain(&error), namespace = %namespace.display(), "cannot inspect a container's namespace");
        false
    })
}

/// Opens the DNS sockets inside the container.
///
/// # Errors
/// When the namespace cannot be entered, or the port is taken there.
pub fn bind(namespace: &Path) -> Result<Sockets, SandboxError> {
    Ok(namespace::run_at_path(namespace, || {
        Sockets::bind(LISTEN_ADDRESS.into())
    })??)
}

/// Redirects the container's queries from Docker's resolver to the sockets of [`bind`].
///
/// # Errors
/// When the rules cannot be applied in the namespace.
pub async fn redirect(namespace: &Path) -> Result<(), ToolError> {
    let operation = "redirect a container's DNS queries";
    nft::apply_inside(namespace, operation, &dns_redirect_script()).await
}

/// Removes the redirection, so that the container's queries go to Docker's resolver again.
///
/// # Errors
/// When the rules cannot be applied in the namespace. It is not an error if the container has exited
/// meanwhile.
pub async fn remove_redirect(namespace: &Path) -> Result<(), ToolError> {
    let operation = "remove a container's DNS redirect";
    match nft::apply_inside(namespace, operation, dns_redirect_removal_script()).await {
        Err(_) if !exists(namespace) => Ok(()),
        result => result,
    }
}

/// Returns the subset of `ports` for which the container has an IPv4 socket, but no IPv6 socket.
///
/// # Errors
/// When the namespace cannot be entered, or its socket tables cannot be read.
pub fn ipv4_only_ports(namespace: &Path, ports: &BTreeSet<Port>) -> Result<BTreeSet<Port>, FileError> {
    let read = |table: &str| {
        let path = Path::new("/proc/thread-self/net").join(table);
        // A kernel without IPv6 has no tables for it.
        let text = default_if_not_found(fs::read_to_string(&path)).on_file("read", &path)?;
        Ok::<_, FileError>(server_ports(&text))
    };
    namespace::run_at_path(namespace, || {
        let mut found = BTreeSet::new();
        for protocol in BTreeSet::from_iter(ports.iter().map(|port| port.protocol)) {
            let table = protocol_name(protocol);
            let mut numbers = read(table)?;
            numbers.retain(|&number| ports.contains(&Port { protocol, number }));
            if !numbers.is_empty() {
                let ipv6 = read(&format!("{table}6"))?;
                found.extend(numbers.difference(&ipv6).map(|&number| Port { protocol, number }));
            }
        }
        Ok(found)
    })?
}
