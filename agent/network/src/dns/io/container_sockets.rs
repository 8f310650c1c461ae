//! Opens DNS sockets inside a container and redirects its queries to them. Removes the redirect when the
//! container leaves the swarm's networks. The nftables rules are in `core/redirect.rs`.

use std::path::Path;

use skep_common::FileError;
use skep_dns::{ServerError, Sockets};
use skep_host::error_format::chain;

use crate::dns::core::redirect::{
    LISTEN_ADDRESS, Redirect, dns_redirect_removal_script, dns_redirect_script,
};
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
    #[error("copy a DNS socket")]
    Copy(#[from] std::io::Error),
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
pub(crate) async fn redirect(namespace: &Path, kind: Redirect) -> Result<(), ToolError> {
    let operation = "redirect a container's DNS queries";
    match nft::apply_inside(namespace, operation, &dns_redirect_script(kind)).await {
        // A kernel may forbid rules that rewrite packets in a user namespace (Docker's `userns-remap`).
        Err(error @ ToolError::Refused(..)) if kind == Redirect::Stateless => {
            tracing::debug!(error = %chain(&error), "the DNS redirect falls back to NAT");
            nft::apply_inside(namespace, operation, &dns_redirect_script(Redirect::Nat)).await
        }
        result => result,
    }
}

/// Removes the redirection, so that the container's queries go to Docker's resolver again.
///
/// # Errors
/// When the rules cannot be applied in the namespace. It is not an error if the container has exited
/// meanwhile.
pub async fn remove_redirect(namespace: &Path) -> Result<(), ToolError> {
    let operation = "remove a container's DNS redirect";
    match nft::apply_inside(namespace, operation, dns_redirect_removal_script()).await {
        Err(_) if !namespace::is_mounted(namespace) => Ok(()),
        result => result,
    }
}
