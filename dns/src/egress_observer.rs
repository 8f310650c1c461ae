//! The interface through which the DNS server reports external names to the data plane and `skep flows`.

use std::error::Error;
use std::fmt::Debug;
use std::net::IpAddr;

use crate::core::violation::Violation;

/// An external name that was resolved for a container.
#[derive(Debug)]
pub struct ResolvedName<'a> {
    /// The name in the query, without a final dot.
    pub name: &'a str,
    /// The addresses, each with its TTL in seconds.
    pub addresses: &'a [(IpAddr, u32)],
    /// The identity (name hash) of the container's service. 0 if the service is unknown, or if the
    /// container could have forged the addresses. A later rule must not open such addresses.
    pub service: u64,
    /// The identities (hashes) of the service's egress patterns that match the name. Empty if none matches,
    /// or if the container could have forged the addresses.
    pub patterns: &'a [u64],
}

/// A container's query that was forwarded, or that violates network policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AnsweredQuery {
    pub client: IpAddr,
    /// The name in the query, in lower case and without a final dot.
    pub name: String,
    /// The addresses that an upstream server returned. `None` unless such a server knows the name.
    pub addresses: Option<Vec<IpAddr>>,
    pub violations: Vec<Violation>,
}

/// Receives the outcome of queries for external names. The methods must not block for long.
pub trait Observer: Debug + Send + Sync {
    /// Called before the container gets the response, so that the container's first connection is already
    /// allowed.
    ///
    /// # Errors
    /// The data plane could not allow the addresses. The container then gets SERVFAIL, and retries.
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>>;

    /// Called before the container gets the reply. `query` builds the report, which costs time.
    fn on_answered(&self, query: &dyn Fn() -> AnsweredQuery);
}
