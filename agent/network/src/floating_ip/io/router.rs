//! Regularly checks whether the router behind an interface answers. When the nodes of a two-node swarm lose contact, this check tells
//! each node whether its own link has failed. `sink.rs` sets how long the router may be silent.
//!
//! The check runs continuously while an address depends on it. Starting it only after contact is lost would delay the takeover.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use skep_host::causes::chain;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::core::floating_ips::Interface;
use crate::floating_ip::LocalIngress;
use crate::floating_ip::core::announce::{LENGTH, answerer, question};
use crate::floating_ip::io::raw::{RawError, RawSocket};

/// The time of each router's last ARP reply, by interface index and router address.
pub type Answers = BTreeMap<(u32, Ipv4Addr), Instant>;

const PERIOD: Duration = Duration::from_millis(200);
/// Interval at which replies are read.
const TICK: Duration = Duration::from_millis(50);
/// After this long without a reply, the router's MAC may have changed, so requests are broadcast again.
const FORGET: Duration = Duration::from_secs(1);
/// Delay before the socket is reopened after an error.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub async fn run(
    mut local_ingress: watch::Receiver<Arc<LocalIngress>>,
    answers: watch::Sender<Arc<Answers>>,
) {
    loop {
        let needed = local_ingress.wait_for(|local_ingress| asked(local_ingress).next().is_some());
        if needed.await.is_err() {
            return;
        }
        if let Err(error) = ask(&mut local_ingress, &answers).await {
            tracing::warn!(error = %chain(&error), "cannot check the router");
            sleep(PAUSE).await;
        }
    }
}

fn asked(local_ingress: &LocalIngress) -> impl Iterator<Item = (&Interface, Ipv4Addr)> {
    let homes = local_ingress.homes.values().filter(|home| home.pair);
    homes
        .filter_map(|home| home.interface.as_ref())
        .filter_map(|interface| Some((interface, interface.router?)))
}

/// Sends ARP requests for as long as there is a router to check.
async fn ask(
    local_ingress: &mut watch::Receiver<Arc<LocalIngress>>,
    answers: &watch::Sender<Arc<Answers>>,
) -> Result<(), RawError> {
    let socket = RawSocket::receiver()?;
    let mut known: BTreeMap<(u32, Ipv4Addr), [u8; 6]> = BTreeMap::new();
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut next = Instant::now();
    loop {
        let now = tick.tick().await;
        let local_ingress = local_ingress.borrow_and_update().clone();
        if asked(&local_ingress).next().is_none() {
            return Ok(());
        }
        hear(&socket, &local_ingress, answers, &mut known)?;
        if next <= now {
            next = now + PERIOD;
            forget(&mut known, &answers.borrow());
            questions(&socket, &local_ingress, &known);
        }
    }
}

fn questions(socket: &RawSocket, local_ingress: &LocalIngress, known: &BTreeMap<(u32, Ipv4Addr), [u8; 6]>) {
    for (interface, router) in asked(local_ingress) {
        let Some(device) = local_ingress.devices.get(&interface.index) else {
            continue;
        };
        let mac = known.get(&(interface.index, router)).copied();
        let own = interface.own.unwrap_or(Ipv4Addr::UNSPECIFIED);
        let frame = question(interface.mac, own, router, mac);
        if let Err(error) = socket.send(device, &frame) {
            tracing::debug!(error = %chain(&error), %router, "cannot send an ARP request to the router");
        }
    }
}

fn hear(
    socket: &RawSocket,
    local_ingress: &LocalIngress,
    answers: &watch::Sender<Arc<Answers>>,
    known: &mut BTreeMap<(u32, Ipv4Addr), [u8; 6]>,
) -> Result<(), RawError> {
    let mut buffer = [0; LENGTH];
    while let Some((length, at)) = socket.receive(&mut buffer)? {
        let Some((address, mac)) = answerer(&buffer[..length]) else {
            continue;
        };
        if asked(local_ingress).any(|(interface, router)| interface.index == at && router == address) {
            known.insert((at, address), mac);
            answers.send_modify(|answers| {
                Arc::make_mut(answers).insert((at, address), Instant::now());
            });
        }
    }
    Ok(())
}

fn forget(known: &mut BTreeMap<(u32, Ipv4Addr), [u8; 6]>, answers: &Answers) {
    known.retain(|router, _| answers.get(router).is_some_and(|at| at.elapsed() < FORGET));
}
