//! Advertises this node's anycast addresses while the node can serve. Like the data plane, the routes outlive
//! the agent, so an agent restart does not reroute traffic. `core/anycast.rs` decides when to withdraw them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_network::Network;
use skep_network::floating_ip::io::anycast::AnycastRoutes;
use skep_network::links::io::netlink::LinkError;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::anycast::reason_to_withdraw;
use crate::core::self_report::Component;
use crate::state::{MemberChannels, SelfReporter};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The poll interval while the host has no anycast address. Most hosts have none.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The channels that this task uses.
pub struct Channels {
    desired: watch::Receiver<DesiredState>,
    network: watch::Receiver<Option<Arc<Network>>>,
    applied: watch::Receiver<u64>,
    reporter: SelfReporter,
}

impl Channels {
    pub fn new(all: &MemberChannels) -> Channels {
        Channels {
            desired: all.desired.subscribe(),
            network: all.network.subscribe(),
            applied: all.applied.subscribe(),
            reporter: all.reporter(),
        }
    }
}

/// Runs until it is dropped.
pub async fn run(channels: Channels) {
    loop {
        if let Err(error) = reconcile(&channels).await {
            channels
                .reporter
                .set_problem(Component::Anycast, Some(chain(&error)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the anycast routes up to date. Returns only on an error.
async fn reconcile(channels: &Channels) -> Result<(), LinkError> {
    let routes = AnycastRoutes::open()?;
    let mut self_report = channels.reporter.subscribe();
    let mut advertised: Option<BTreeSet<Ipv4Addr>> = None;
    loop {
        let addresses = routes.addresses().await?;
        let interval = if addresses.is_empty() {
            IDLE_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let reason = reason(channels);
        // After an agent restart, leave the existing routes alone until the network is up or has failed.
        if reason.is_some() || *channels.applied.borrow() != 0 {
            let desired = if reason.is_some() {
                BTreeSet::new()
            } else {
                addresses.clone()
            };
            let has_changed = advertised.as_ref() != Some(&desired);
            if has_changed && !addresses.is_empty() {
                tracing::info!(advertised = ?desired, reason, "anycast routes changed");
            }
            if has_changed || !desired.is_empty() {
                routes.sync(&desired).await?;
            }
            if advertised.replace(desired).is_none() {
                channels.reporter.set_problem(Component::Anycast, None);
            }
        }
        tokio::select! {
            Ok(()) = self_report.changed() => {}
            () = timer_grid::sleep(interval) => {}
        }
    }
}

fn reason(channels: &Channels) -> Option<&'static str> {
    let network = channels.network.borrow().clone();
    if network.as_ref().is_some_and(|network| network.is_mesh_closed()) {
        return Some("the routing mesh is closed");
    }
    let is_isolated = network.is_some_and(|network| {
        let has_probed = !network.alive().borrow().is_empty();
        has_probed && network.is_isolated()
    });
    let assignments = channels.desired.borrow().assignments.clone();
    reason_to_withdraw(&assignments, &channels.reporter.subscribe().borrow(), is_isolated)
}
