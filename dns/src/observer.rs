//! The interface through which the DNS server tells the data plane and `skep flows` about external names.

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
    /// The identity of the container's service, and of its egress patterns that match the name. `patterns` is
    /// empty if the container has no such rule.
    pub service: u64,
    pub patterns: &'a [u64],
}

/// Receives the outcome of queries for external names. The methods must not block for long.
pub trait Observer: Debug + Send + Sync {
    /// Is called before the container gets the response, so that its first connection is already allowed.
    ///
    /// # Errors
    /// The addresses could not be admitted. The container then gets SERVFAIL, and retries.
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>>;

    /// Is called when egress rules keep a query of the container at `client` from being forwarded.
    fn on_denied(&self, client: IpAddr, name: &str);
}
