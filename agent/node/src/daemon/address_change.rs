//! Switches this node to a new address after a change, for example by DHCP. This also works if the agent was
//! off during the change. Sets how long the old address must be gone before the switch.
//! `core/replacement_address.rs` chooses the new address. A manager also announces its new address to the
//! other managers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_host::error_format::chain;
use skep_network::links::io::netlink::Links;

use super::stored_addresses::{addresses, record_interfaces};
use super::{Daemon, State, resume_after_restart};

/// Debounces netlink notifications, which come in bursts. Also the min time that an address must be missing
/// before the node switches to a new one.
const DEBOUNCE_DELAY: Duration = Duration::from_secs(1);
/// The addresses are also polled at this interval, in case a notification is missed.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Records which interfaces have this node's addresses, and restarts the membership when an address changes.
/// Runs for the agent's lifetime.
pub async fn watch(daemon: Arc<Daemon>) {
    let mut links = match Links::watch() {
        Ok(links) => links,
        Err(error) => return tracing::warn!(error = %chain(&error), "cannot watch for address changes"),
    };
    let mut state = daemon.state.subscribe();
    let mut seen = BTreeSet::new();
    let mut was_gone = false;
    loop {
        state.mark_unchanged();
        links.mark_unchanged();
        let is_gone = daemon.check_interfaces(&mut seen).await;
        if is_gone && was_gone {
            daemon.restart_at_new_address().await;
        }
        was_gone = is_gone && !was_gone;
        if !is_gone {
            tokio::select! {
                Ok(()) = links.changed() => {}
                Ok(()) = state.changed() => {}
                () = timer_grid::sleep(POLL_INTERVAL) => {}
            }
        }
        tokio::time::sleep(DEBOUNCE_DELAY).await;
    }
}

impl Daemon {
    /// Returns `true` if an address of this node is gone and its interface has a replacement. `seen` holds
    /// the addresses whose interfaces were already checked since the agent started.
    async fn check_interfaces(&self, seen: &mut BTreeSet<IpAddr>) -> bool {
        let channels = match &*self.state.borrow() {
            State::Member(channels) => channels.clone(),
            _ => return false,
        };
        let Ok(snapshot) = self.context.driver.links().snapshot().await else {
            return false;
        };
        let local_addresses = addresses(&channels.address, &channels.data_path_address, channels.nat);
        let has_moved = record_interfaces(&self.context, &local_addresses, seen, &snapshot);
        seen.extend(local_addresses);
        has_moved
    }

    /// Restarts the membership at the new address. Containers and forwarding keep running meanwhile.
    async fn restart_at_new_address(&self) {
        let mut slot = self.lock_member().await;
        let Some(member) = slot.take() else { return };
        let unlock_key = match resume_after_restart::unlock_key_of(&member) {
            Ok(key) => key,
            Err(failure) => {
                *slot = Some(member);
                return tracing::warn!(error = %chain(&failure), "switch to a new address");
            }
        };
        self.suspend(member).await;
        resume_after_restart::resume_membership(self, unlock_key, &mut slot).await;
    }
}
