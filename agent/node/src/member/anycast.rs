//! Advertises this node's anycast addresses while the node can serve. The routes outlive the agent, as the
//! data plane does, so a restart moves no traffic. `core/anycast.rs` decides when to withdraw them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use skep_host::error_format::chain;
use skep_network::floating_ip::io::anycast::AnycastRoutes;
use skep_network::io::links::LinkError;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::anycast::reason_to_withdraw;
use crate::core::condition::Component;
use crate::state::View;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Most hosts have no anycast address.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub async fn run(view: View, mut is_going_down: watch::Receiver<bool>) {
    loop {
        if let Err(error) = reconcile(&view, &mut is_going_down).await {
            view.set_problem(Component::Anycast, Some(chain(&error)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns only on an error.
async fn reconcile(view: &View, is_going_down: &mut watch::Receiver<bool>) -> Result<(), LinkError> {
    let routes = AnycastRoutes::open()?;
    let mut advertised: Option<BTreeSet<Ipv4Addr>> = None;
    loop {
        let addresses = routes.addresses().await?;
        let interval = if addresses.is_empty() {
            IDLE_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let reason = reason(view, *is_going_down.borrow_and_update());
        // The routes of the previous agent stay until the network is up or has failed.
        if reason.is_some() || *view.applied.borrow() != 0 {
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
                view.set_problem(Component::Anycast, None);
            }
        }
        tokio::select! {
            Ok(()) = is_going_down.changed() => {}
            () = sleep(interval) => {}
        }
    }
}

fn reason(view: &View, is_going_down: bool) -> Option<&'static str> {
    if is_going_down {
        return Some("the host is shutting down");
    }
    let is_isolated = view.network().is_some_and(|network| {
        let has_probed = !network.alive().borrow().is_empty();
        has_probed && network.is_isolated()
    });
    let items = view.desired.borrow().items.clone();
    reason_to_withdraw(&items, &view.condition.borrow(), is_isolated)
}
