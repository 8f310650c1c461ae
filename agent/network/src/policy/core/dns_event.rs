//! What network policy did with a container's DNS query. `skep flows` shows it.

/// The outcome of a container's query for an external or a refused name.
pub type DnsEvent = skep_dns::AnsweredQuery;
