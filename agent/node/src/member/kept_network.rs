//! Carries a running network from one membership to the next. A restart of the network would end this node's
//! floating IP leases, and a node without a majority could not take them again.

use std::path::Path;
use std::sync::Arc;

use skep_host::core::nat_addresses::Nat;
use skep_host::error_format::chain;
use skep_model::NodeId;
use skep_model::desired_state::DesiredState;
use skep_network::Network;

use super::network::Feeds;
use crate::io::nat;
use crate::state::MemberChannels;

/// A network that runs without a membership. It must be stopped if no membership takes it.
pub struct KeptNetwork {
    pub(super) network: Arc<Network>,
    pub(super) feeds: Feeds,
    node_id: NodeId,
    /// The advertised data path address and the NAT, which determine the address that the network uses.
    underlay: Option<String>,
    nat: Option<Nat>,
}

impl KeptNetwork {
    /// Returns `None` if the membership's network has not started.
    pub(super) fn new(channels: &MemberChannels, feeds: Feeds) -> Option<Self> {
        let desired = channels.desired.borrow().clone();
        Some(Self {
            network: channels.network()?,
            feeds,
            node_id: channels.node_id.clone(),
            underlay: desired.underlay_of(&channels.node_id).map(String::from),
            nat: channels.nat,
        })
    }

    /// Returns the network for a membership that starts with `desired`. Stops it instead if this node's
    /// address has changed.
    pub async fn reuse(self, desired: &DesiredState, state_dir: &Path) -> Option<Self> {
        let underlay = desired.underlay_of(&self.node_id);
        let has_same_underlay = underlay.is_some() && underlay == self.underlay.as_deref();
        if has_same_underlay && nat::load_current(state_dir) == self.nat {
            return Some(self);
        }
        self.stop().await;
        None
    }

    /// Stops the network. The kernel keeps forwarding.
    pub async fn stop(self) {
        if let Err(error) = self.network.stop(false).await {
            tracing::warn!(error = %chain(&error), "stop the network in order to start it again");
        }
    }
}
