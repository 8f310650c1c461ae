//! Regularly checks whether the router behind an interface responds. When a node would hold an address
//! without a majority, this check shows whether its own link has failed. `failover_actions.rs` sets how long
//! the router may be silent.
//!
//! The check runs continuously while an address depends on it. Starting it only after contact is lost would
//! delay the takeover.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::floating_ip::LocalFloatingIps;
use crate::floating_ip::core::announce::router_request;
use crate::floating_ip::core::placement::Interface;
use crate::floating_ip::io::raw_socket::{NeighbourSockets, RawSocketError};

/// The time of each router's last reply, by interface index and router address.
pub type LastReplies = BTreeMap<(u32, IpAddr), Instant>;

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which replies are read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After this long without a reply, the router's MAC may have changed, so requests are broadcast again.
const MAC_CACHE_TTL: Duration = Duration::from_secs(1);
/// Delay before the sockets are reopened after an error.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub async fn run(
    mut local_floating_ips: watch::Receiver<Arc<LocalFloatingIps>>,
    replies: watch::Sender<Arc<LastReplies>>,
) {
    loop {
        let needed = local_floating_ips
            .wait_for(|local_floating_ips| routers_to_check(local_floating_ips).next().is_some());
        if needed.await.is_err() {
            return;
        }
        if let Err(error) = check_routers(&mut local_floating_ips, &replies).await {
            tracing::warn!(error = %chain(&error), "cannot check the router");
            sleep(RETRY_DELAY).await;
        }
    }
}

fn routers_to_check(local_floating_ips: &LocalFloatingIps) -> impl Iterator<Item = (&Interface, IpAddr)> {
    let placements = local_floating_ips
        .placements
        .values()
        .filter(|placement| placement.is_two_node || placement.allows_minority);
    placements
        .filter_map(|placement| placement.interface.as_ref())
        .filter_map(|interface| Some((interface, interface.router?)))
}

/// Sends requests for as long as there is a router to check.
async fn check_routers(
    local_floating_ips: &mut watch::Receiver<Arc<LocalFloatingIps>>,
    replies: &watch::Sender<Arc<LastReplies>>,
) -> Result<(), RawSocketError> {
    let mut sockets = NeighbourSockets::default();
    let mut macs: BTreeMap<(u32, IpAddr), [u8; 6]> = BTreeMap::new();
    let mut tick = interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next = Instant::now();
    loop {
        let now = tick.tick().await;
        let local_floating_ips = local_floating_ips.borrow_and_update().clone();
        if routers_to_check(&local_floating_ips).next().is_none() {
            return Ok(());
        }
        receive_replies(&sockets, &local_floating_ips, replies, &mut macs)?;
        if next <= now {
            next = now + REQUEST_INTERVAL;
            expire_macs(&mut macs, &replies.borrow());
            send_requests(&mut sockets, &local_floating_ips, &macs)?;
            sockets.close_idle();
        }
    }
}

fn send_requests(
    sockets: &mut NeighbourSockets,
    local_floating_ips: &LocalFloatingIps,
    macs: &BTreeMap<(u32, IpAddr), [u8; 6]>,
) -> Result<(), RawSocketError> {
    for (interface, router) in routers_to_check(local_floating_ips) {
        let Some(device) = local_floating_ips.devices.get(&interface.index) else {
            continue;
        };
        let mac = macs.get(&(interface.index, router)).copied();
        let frame = router_request(interface.mac, interface.local_address, router, mac);
        match sockets.send(device, router, &frame) {
            Err(error @ RawSocketError::Send { .. }) => {
                tracing::debug!(error = %chain(&error), %router, "cannot send a request to the router");
            }
            result => result?,
        }
    }
    Ok(())
}

fn receive_replies(
    sockets: &NeighbourSockets,
    local_floating_ips: &LocalFloatingIps,
    replies: &watch::Sender<Arc<LastReplies>>,
    macs: &mut BTreeMap<(u32, IpAddr), [u8; 6]>,
) -> Result<(), RawSocketError> {
    for reply in sockets.replies()? {
        let key = (reply.ifindex, reply.address);
        if routers_to_check(local_floating_ips).any(|(interface, router)| (interface.index, router) == key) {
            macs.insert(key, reply.mac);
            replies.send_modify(|replies| {
                Arc::make_mut(replies).insert(key, Instant::now());
            });
        }
    }
    Ok(())
}

fn expire_macs(macs: &mut BTreeMap<(u32, IpAddr), [u8; 6]>, replies: &LastReplies) {
    macs.retain(|router, _| replies.get(router).is_some_and(|at| at.elapsed() < MAC_CACHE_TTL));
}
