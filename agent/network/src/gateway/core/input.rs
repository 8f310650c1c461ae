//! Combines the gateway's configuration with the deny list. Each gateway process gets the whole list once,
//! and then only its changes.

use skep_gateway::feed::{DenyUpdate, Feed};
use skep_model::{Assignments, DenyListChanges};

use crate::core::deny_list::DenyRules;

/// Everything that the agent sends to the gateway.
#[derive(Debug, Default, PartialEq)]
pub struct GatewayInput {
    feed: Feed,
    bans: DenyRules,
}

impl GatewayInput {
    /// Omits the bans if the gateway trusts no proxy. Without proxies, the data plane sees every client's
    /// address and enforces the bans itself.
    pub fn new(feed: Feed, assignments: &Assignments, bans: &DenyRules) -> GatewayInput {
        let bans = match assignments.trusted_proxies.is_empty() {
            true => DenyRules::default(),
            false => bans.clone(),
        };
        GatewayInput { feed, bans }
    }

    /// Returns the feed to send to a gateway process that has already applied `previous`.
    pub fn feed_after(&self, previous: &GatewayInput) -> Feed {
        let changes = DenyListChanges::between(&previous.bans.list, &self.bans.list);
        let bans = DenyUpdate {
            added: changes.added,
            removed: changes.removed,
            exempt: self.bans.exempt.iter().copied().collect(),
        };
        Feed {
            bans,
            ..self.feed.clone()
        }
    }
}
