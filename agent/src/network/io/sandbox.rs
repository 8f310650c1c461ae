//! Opens DNS sockets inside a container and redirects its queries to them. Undoes that when the container leaves the swarm's networks.
//! The nftables rules are in `network/core/sandbox.rs`.

use std::path::Path;

use skep_dns::{ServerError, Sockets};
use skep_plumbing::FileError;

use crate::core::causes::chain;
use crate::network::core::sandbox::{LISTEN_ADDRESS, names_table, no_names_table};
use crate::network::io::tool::ToolError;
use crate::network::io::{namespace, nft};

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
pub fn is_there(namespace: &Path) -> bool {
    match namespace::is_there(namespace) {
        Ok(there) => there,
        Err(error) => {
            tracing::debug!(error = %chain(&error), namespace = %namespace.display(), "look at a container's namespace");
            false
        }
    }
}

/// Opens the DNS sockets inside the container.
///
/// # Errors
/// When the namespace cannot be entered, or the port is taken there.
pub fn bind(namespace: &Path) -> Result<Sockets, SandboxError> {
    Ok(namespace::inside(namespace, || {
        Sockets::bind(LISTEN_ADDRESS.into())
    })??)
}

/// Redirects the container's queries from Docker's resolver to the sockets of [`bind`].
///
/// # Errors
/// When the rules cannot be applied in the namespace.
pub async fn redirect(namespace: &Path) -> Result<(), SandboxError> {
    Ok(nft::apply_inside(namespace, "redirect a container's DNS queries", &names_table()).await?)
}

/// Removes the redirection, so that Docker's resolver answers the container again.
///
/// # Errors
/// When the rules cannot be applied in the namespace. It is no error if the container has ended meanwhile.
pub async fn release_names(namespace: &Path) -> Result<(), SandboxError> {
    match release(namespace).await {
        Err(_) if !is_there(namespace) => Ok(()),
        released => released,
    }
}

async fn release(namespace: &Path) -> Result<(), SandboxError> {
    Ok(nft::apply_inside(namespace, "let go of a container's names", no_names_table()).await?)
}
