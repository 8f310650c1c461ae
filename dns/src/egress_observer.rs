//! The interface through which the DNS server reports external names to the data plane and `skep flows`.

use std::error::Error;
use std::fmt::Debug;
use std::net::IpAddr;

/// An external name that was resolved for a container.
#[derive(Debug)]
pub struct ResolvedName<'a> {
    /// The name in the query, without a final dot.
    pub name: &'a str,
    /// The addresses, each with its TTL in seconds.
    pub addresses: &'a [(IpAddr, u32)],
    /// The identity (name hash) of the container's service.
    pub service: u64,
    /// The identities (hashes) of the service's egress patterns that match the name. Empty if none matches.
    pub patterns: &'a [u64],
}

/// Receives the outcome of queries for external names. The methods must not block for long.
pub trait Observer: Debug + Send + Sync {
    /// Called before the container gets the response, so that the container's first connection is already
    /// allowed.
    ///
    /// # Errors
    /// The data plane could not allow the addresses. The container then gets SERVFAIL, and retries.
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>>;

    /// Called when egress rules deny a query from the container at `client`.
    fn on_denied(&self, client: IpAddr, name: &str);
}
