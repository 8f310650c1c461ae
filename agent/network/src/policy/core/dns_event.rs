//! What network policy did with a container's DNS query. `skep flows` shows it.

use std::net::IpAddr;

/// The outcome of a container's query for an external name.
#[derive(Clone, Debug)]
pub enum DnsEvent {
    Resolved { name: String, addresses: Vec<IpAddr> },
    Denied { client: IpAddr, name: String },
}
