//! Maintains the WireGuard devices of encrypted networks and rotates their keys. The problem "encrypted networks do not work on this node" comes from here. `network/core/tunnel.rs` decides how long a key is used.
//!
//! There is one device for each of this node's key pairs. The task reads the desired state and the liveness of other nodes. It creates and watches the devices, gives them keys and peers, and rotates the key pair periodically. Even if this task fails, no packet leaves in clear text, because the devices' namespace has no other way out.

mod devices;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use skep_model::{Items, TunnelKey};
use skep_wireguard::device::{Device, Seen};
use skep_wireguard::key::{Bytes, PrivateKey};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use self::devices::{Devices, name};
pub use self::devices::{Site, TunnelError, end_all};
use skep_common::publish::publish;
use skep_host::causes::chain;

use crate::Feed;
use crate::core::tunnel::{self, Keys, Pair};
use crate::io::key_file::KeyFile;

/// How often the WireGuard devices are checked. `TICK` is the normal interval, and `SOON` applies while sessions are being set up.
const TICK: Duration = Duration::from_secs(1);
const SOON: Duration = Duration::from_millis(200);
/// For this long after a change, devices are checked every `SOON`.
const HURRY: Duration = Duration::from_secs(10);
/// The pause between updates while there is nothing to encrypt. Updates continue, because the keys must still be rotated.
const REST: Duration = Duration::from_secs(60);

/// The tunnel's state, as other tasks read it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// Whether the devices are up and know their peers.
    pub up: bool,
    /// The error that keeps the devices from coming up.
    pub problem: Option<String>,
    /// Each node's addresses inside the tunnel, by node index. Packets are sent to the last address.
    pub ways: Arc<BTreeMap<u32, Vec<Ipv4Addr>>>,
    /// This node's public keys.
    pub keys: Vec<TunnelKey>,
}

pub struct Setup {
    pub self_index: u32,
    pub site: Site,
    pub keys: KeyFile,
    pub desired: watch::Receiver<Feed>,
    /// The MTU of containers on unencrypted networks.
    pub mtu: watch::Receiver<u32>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    pub state: watch::Sender<State>,
    /// Requests to rotate the key pair. The response is `false` while a rotation is in progress.
    pub renewals: mpsc::Receiver<oneshot::Sender<bool>>,
}

struct Tunnel {
    setup: Setup,
    keys: Keys,
    devices: Devices,
    /// The configuration and MTU that were last applied to each WireGuard device, by slot.
    told: BTreeMap<u32, (Device, u32)>,
    /// The slot of the WireGuard device that the route currently points to.
    leads: Option<u32>,
    /// The keys that were last saved to disk.
    saved: Option<Keys>,
    /// When a device's configuration last changed.
    changed: Instant,
}

/// Maintains the WireGuard devices until this future is dropped.
pub async fn run(setup: Setup) {
    let mut tunnel = loop {
        match Tunnel::open(&setup) {
            Ok((saved, devices)) => {
                let keys = saved.clone();
                break Tunnel {
                    setup,
                    keys: keys.unwrap_or_else(|| Keys::new(&PrivateKey::generate(), now_s())),
                    devices,
                    told: BTreeMap::new(),
                    leads: None,
                    saved,
                    changed: Instant::now(),
                };
            }
            Err(error) => {
                tracing::error!(error = %chain(&error), "encrypted networks do not work");
                setup
                    .state
                    .send_modify(|state| state.problem = Some(problem(&error)));
                sleep(TICK).await;
            }
        }
    };
    let mut waiting = Vec::new();
    loop {
        let pause = tunnel.pass().await;
        for (answer, begun) in waiting.drain(..) {
            let answer: oneshot::Sender<bool> = answer;
            if answer.send(begun).is_err() {
                tracing::debug!("the caller of the key rotation is gone");
            }
        }
        let setup = &mut tunnel.setup;
        tokio::select! {
            changed = setup.desired.changed() => if changed.is_err() { break },
            Ok(()) = setup.mtu.changed() => {}
            () = tunnel.devices.ended() => {}
            Some(answer) = setup.renewals.recv() => {
                waiting.push((answer, tunnel.keys.renew(&PrivateKey::generate(), now_s())));
            }
            () = sleep(pause) => {}
        }
    }
}

impl Tunnel {
    fn open(setup: &Setup) -> Result<(Option<Keys>, Devices), TunnelError> {
        Ok((setup.keys.load()?, Devices::open(&setup.site)?))
    }

    /// Saves new keys before they are announced. If the write fails, the node keeps using the previously saved keys.
    fn save(&mut self) -> Result<(), TunnelError> {
        if self.saved.as_ref() == Some(&self.keys) {
            return Ok(());
        }
        match (self.setup.keys.save(&self.keys), &self.saved) {
            (Ok(()), _) => self.saved = Some(self.keys.clone()),
            (Err(error), Some(saved)) => {
                tracing::warn!(error = %chain(&error), "the node's WireGuard keys stay as they are");
                self.keys = saved.clone();
            }
            (Err(error), None) => return Err(error.into()),
        }
        Ok(())
    }

    /// Updates the WireGuard devices, and returns how long to wait before the next update.
    async fn pass(&mut self) -> Duration {
        let items = self.setup.desired.borrow_and_update().items.clone();
        let before = self.setup.state.borrow().clone();
        let result = self.keep(&items).await;
        let mut state = State {
            keys: self.keys.public(),
            ..State::default()
        };
        let mut pause = TICK;
        match result {
            Ok(Some(sessions)) => {
                let known = tunnel::peers(&items);
                state.up = true;
                state.ways = Arc::new(tunnel::ways(&items, &known, &sessions));
                if self.changed.elapsed() < HURRY || self.keys.pairs.len() > 1 {
                    pause = SOON;
                }
            }
            Ok(None) => pause = REST,
            Err(error) => {
                if before.problem.is_none() {
                    tracing::error!(error = %chain(&error), "encrypted networks do not work");
                }
                state.problem = Some(problem(&error));
                // Keep the peers' previous tunnel addresses, so that packets wait for the device and take no other path.
                state.ways = before.ways;
            }
        }
        publish(&self.setup.state, state);
        pause
    }

    /// Updates the devices, and returns the public keys of the peers that have a session. Returns `None` if nothing needs encryption.
    async fn keep(&mut self, items: &Items) -> Result<Option<BTreeSet<Bytes>>, TunnelError> {
        if self.keys.is_old(now_s()) && self.keys.renew(&PrivateKey::generate(), now_s()) {
            tracing::info!("the node's WireGuard keys are replaced");
        }
        let is_needed = tunnel::is_needed(items);
        if !is_needed {
            self.keys.settle();
        }
        self.save()?;
        if !is_needed {
            self.take_down(&[]).await?;
            return Ok(None);
        }
        let peers = tunnel::peers(items);
        let mtu = tunnel::device_mtu(*self.setup.mtu.borrow_and_update());
        let mut sessions = BTreeMap::new();
        for pair in self.keys.pairs.clone() {
            let wanted = Device {
                private_key: Some(pair.private_key()),
                port: tunnel::port(pair.slot),
                peers: peers.clone(),
            };
            let seen = self.ensure(&pair, wanted, mtu).await?;
            let keys: BTreeSet<Bytes> = seen.handshakes.into_keys().collect();
            sessions.insert(pair.slot, keys);
        }
        let alive = self.setup.alive.borrow_and_update().clone();
        let newest = self.keys.pairs.last().and_then(|pair| sessions.get(&pair.slot));
        let reached = newest.is_some_and(|newest| {
            tunnel::reached(items, newest, |index| alive.get(&index).copied().unwrap_or(true))
        });
        self.keys.advance(reached, now_s());
        self.lead().await?;
        let kept: Vec<u32> = self.keys.pairs.iter().map(|pair| pair.slot).collect();
        self.take_down(&kept).await?;
        Ok(Some(sessions.remove(&self.keys.sending).unwrap_or_default()))
    }

    /// Ensures that the key pair has a running device with the desired configuration.
    async fn ensure(&mut self, pair: &Pair, wanted: Device, mtu: u32) -> Result<Seen, TunnelError> {
        let seen = match self.devices.get(&self.setup.site, pair.slot).await? {
            Some(seen) => seen,
            None => {
                self.told.remove(&pair.slot);
                self.leads = self.leads.filter(|leads| *leads != pair.slot);
                self.devices.make(&self.setup.site, pair.slot).await?
            }
        };
        let told = self.told.get(&pair.slot);
        if told.is_none_or(|(_, told_mtu)| *told_mtu != mtu) {
            let address = tunnel::address(self.setup.self_index, pair.slot);
            let links = self.devices.links();
            links.set_up_wireguard(&name(pair.slot), address, mtu).await?;
        }
        // WireGuard changes a peer's endpoint by itself when packets arrive. So the desired configuration is compared with the last applied one, not with the device's actual state. The actual state is used only if the device has an unexpected private key.
        let is_same = seen.device.private_key == wanted.private_key;
        let from = told
            .map(|(told, _)| told)
            .filter(|_| is_same)
            .unwrap_or(&seen.device);
        if let Some(change) = wanted.change(from) {
            self.devices.set(&self.setup.site, pair.slot, &change).await?;
            self.changed = Instant::now();
        }
        self.told.insert(pair.slot, (wanted, mtu));
        Ok(seen)
    }

    /// Routes packets through the device of the key pair that is in use.
    async fn lead(&mut self) -> Result<(), TunnelError> {
        let slot = self.keys.sending;
        if self.leads != Some(slot) {
            let address = tunnel::address(self.setup.self_index, slot);
            self.devices.links().lead_through(&name(slot), address).await?;
            self.leads = Some(slot);
        }
        Ok(())
    }

    /// Removes the WireGuard devices whose slot is not in `kept`.
    async fn take_down(&mut self, kept: &[u32]) -> Result<(), TunnelError> {
        for slot in [0, 1] {
            if !kept.contains(&slot) {
                self.devices.end(&self.setup.site, slot).await?;
                self.told.remove(&slot);
                self.leads = self.leads.filter(|leads| *leads != slot);
            }
        }
        Ok(())
    }
}

fn now_s() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
}

fn problem(error: &TunnelError) -> String {
    format!("encrypted networks do not work on this node: {error}")
}
