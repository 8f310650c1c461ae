//! The facts that the conditions need in addition to the swarm's state. `agent/monitoring/src/health.rs`
//! gathers them.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{SECOND, Timestamp};

#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The current time in Unix seconds.
    pub now: i64,
    /// Whether the state may be out of date, because this manager has no leader.
    pub is_stale: bool,
    /// The Raft ids of the managers that respond.
    pub reachable_managers: BTreeSet<u64>,
    /// The holder of each floating IP, by the index of the address. An address that no node holds is absent.
    /// `None` while this node's network is not up.
    pub floating_ip_holders: Option<BTreeMap<u32, Holder>>,
    /// The indexes of the floating IPs that have no known holder, and for which another host answers.
    pub floating_ip_conflicts: BTreeSet<u32>,
    /// The certificates that the gateway uses, keyed by the names that they cover.
    pub certificates: BTreeMap<String, Certificate>,
    /// The orders for names that have no certificate yet, each with the error of its last attempt.
    pub first_orders: BTreeMap<String, Option<String>>,
    /// The services that have a route, each with the errors in its routes.
    pub routes: BTreeMap<String, Vec<String>>,
    /// `None` while alerts are off.
    pub alert_channel: Option<AlertChannel>,
}

impl Evidence {
    /// The current time as a timestamp.
    pub fn time(&self) -> Timestamp {
        self.now.saturating_mul(SECOND)
    }
}

/// The node that holds a floating IP.
#[derive(Clone, Copy, Debug, Default)]
pub struct Holder {
    /// The node's index.
    pub node: u32,
    /// Whether the node has taken the address without a majority of the observers.
    pub lacks_majority: bool,
}

/// A certificate of the gateway. Times are Unix seconds.
#[derive(Clone, Debug, Default)]
pub struct Certificate {
    /// The name under which the certificate is stored.
    pub name: String,
    pub not_before: i64,
    pub not_after: i64,
    /// True if Skep orders the next certificate itself. False if the user must provide the next certificate.
    pub is_auto_renewed: bool,
    /// The error from ordering the replacement certificate.
    pub order_error: Option<String>,
}

/// The webhook that gets the alerts.
#[derive(Clone, Debug, Default)]
pub struct AlertChannel {
    /// The webhook's host name. The rest of its address is secret.
    pub server: String,
    /// When the webhook last accepted a message from the leader, in Unix seconds.
    pub delivered_at: Option<i64>,
    /// Why the last delivery failed.
    pub error: Option<String>,
}
