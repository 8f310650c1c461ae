//! The rules of network policy that a query can violate. `lookup.rs` finds the violations.

use std::net::IpAddr;

/// A rule that refuses a query, or that would refuse it if it were enforced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    pub rule: Rule,
    /// Whether the rule is in audit mode, and so did not affect the reply.
    pub is_audited: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// The client's egress rules do not allow the name.
    Egress,
    /// The name belongs to another stack on the isolated network with the name `network`. `address` is one of
    /// the name's addresses.
    Isolation { network: String, address: IpAddr },
}
