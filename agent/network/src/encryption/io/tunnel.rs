//! Maintains the WireGuard devices of encrypted networks and rotates their keys. The problem "encrypted
//! networks do not work on this node" comes from here. `core/tunnel.rs` decides how long a key is used.
//!
//! There is one device for each of this node's key pairs. The task reads the desired state and the liveness
//! of other nodes. It creates and watches the devices, gives them keys and peers, and rotates the key pair
//! periodically. Even if this task fails, no packet leaves in clear text, because the devices' namespace has
//! no other way out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::FileError;
use skep_common::watch_channel::publish;
use skep_host::error_format::chain;
use skep_model::{Assignments, TunnelKey};
use skep_wireguard::device::{Device, DeviceStatus};
use skep_wireguard::key::{Bytes, PrivateKey};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::DesiredNetworkState;
use crate::encryption::core::tunnel::{self, Keys, TunnelKeyPair};
use crate::encryption::io::devices::{DeviceContext, Devices, TunnelError, device_name};
use crate::encryption::io::key_file::KeyFile;

/// How often the WireGuard devices are checked. `POLL_INTERVAL` is the normal interval, and
/// `FAST_POLL_INTERVAL` applies while sessions are being set up.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// For this long after a change, devices are checked every `FAST_POLL_INTERVAL`.
const FAST_POLL_DURATION: Duration = Duration::from_secs(10);
/// The pause between updates while there is nothing to encrypt. Updates continue, because the keys must still
/// be rotated.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The tunnel's state, as other tasks read it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// Whether the devices are up and know their peers.
    pub up: bool,
    /// The error that keeps the devices from coming up.
    pub problem: Option<String>,
    /// Each node's addresses inside the tunnel, by node index. Packets are sent to the last address.
    pub addresses: Arc<BTreeMap<u32, Vec<Ipv4Addr>>>,
    /// This node's public keys.
    pub keys: Vec<TunnelKey>,
}

impl State {
    /// The state before the devices are checked. It has the peers' addresses, because the devices of the
    /// previous agent may still carry traffic.
    pub fn initial(assignments: &Assignments) -> Self {
        let peers = tunnel::peers(assignments);
        Self {
            addresses: Arc::new(tunnel::tunnel_addresses(assignments, &peers, &BTreeSet::new())),
            ..Self::default()
        }
    }
}

/// A request to rotate the key pair. The response is `false` while a rotation is in progress, and an error if
/// the new key cannot be saved.
pub type RotationRequest = oneshot::Sender<Result<bool, FileError>>;

pub struct Setup {
    pub self_index: u32,
    pub context: DeviceContext,
    pub keys: KeyFile,
    pub desired: watch::Receiver<DesiredNetworkState>,
    /// The MTU of containers on unencrypted networks.
    pub mtu: watch::Receiver<u32>,
    pub alive: watch::Receiver<Arc<BTreeMap<u32, bool>>>,
    pub state: watch::Sender<State>,
    pub key_rotations: mpsc::Receiver<RotationRequest>,
}

struct Tunnel {
    setup: Setup,
    keys: Keys,
    devices: Devices,
    /// The configuration and MTU that were last applied to each WireGuard device, by slot.
    applied: BTreeMap<u32, (Device, u32)>,
    /// The slot of the WireGuard device that the route currently points to.
    routed_slot: Option<u32>,
    /// The keys that were last saved to disk.
    saved: Option<Keys>,
    /// When a device's configuration last changed.
    changed_at: Instant,
}

/// Maintains the WireGuard devices until this future is dropped.
pub async fn run(setup: Setup) {
    let (saved, devices) = loop {
        match Tunnel::open(&setup) {
            Ok(opened) => break opened,
            Err(error) => {
                tracing::error!(error = %chain(&error), "encrypted networks do not work");
                setup
                    .state
                    .send_modify(|state| state.problem = Some(problem_message(&error)));
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    let generate = || Keys::new(&PrivateKey::generate(), now_s());
    let mut tunnel = Tunnel {
        setup,
        keys: saved.clone().unwrap_or_else(generate),
        devices,
        applied: BTreeMap::new(),
        routed_slot: None,
        saved,
        changed_at: Instant::now(),
    };
    // A rotation request gets its response only after the next update, which publishes the new key.
    let mut rotation: Option<(RotationRequest, Result<bool, FileError>)> = None;
    loop {
        let pause = tunnel.reconcile().await;
        if let Some((reply, started)) = rotation.take()
            && reply.send(started).is_err()
        {
            tracing::debug!("the caller of the key rotation is gone");
        }
        let setup = &mut tunnel.setup;
        tokio::select! {
            changed = setup.desired.changed() => if changed.is_err() { break },
            Ok(()) = setup.mtu.changed() => {}
            () = tunnel.devices.wait_for_exit() => {}
            Some(reply) = setup.key_rotations.recv() => {
                rotation = Some((reply, tunnel.rotate_keys()));
            }
            () = sleep(pause) => {}
        }
    }
}

impl Tunnel {
    fn open(setup: &Setup) -> Result<(Option<Keys>, Devices), TunnelError> {
        Ok((setup.keys.load()?, Devices::open(&setup.context)?))
    }

    /// Starts a key rotation. Returns `false` if one is already in progress.
    fn rotate_keys(&mut self) -> Result<bool, FileError> {
        let started = start_and_save_rotation(&mut self.keys, &self.setup.keys)?;
        if started {
            self.saved = Some(self.keys.clone());
        }
        Ok(started)
    }

    /// Saves new keys before they are announced. If the write fails, the node keeps using the previously
    /// saved keys.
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
    async fn reconcile(&mut self) -> Duration {
        let assignments = self.setup.desired.borrow_and_update().assignments.clone();
        let before = self.setup.state.borrow().clone();
        let result = self.sync_devices(&assignments).await;
        let mut state = State {
            keys: self.keys.public(),
            ..State::default()
        };
        let mut pause = POLL_INTERVAL;
        match result {
            Ok(Some(sessions)) => {
                let peers = tunnel::peers(&assignments);
                state.up = true;
                state.addresses = Arc::new(tunnel::tunnel_addresses(&assignments, &peers, &sessions));
                if self.changed_at.elapsed() < FAST_POLL_DURATION || self.keys.pairs.len() > 1 {
                    pause = FAST_POLL_INTERVAL;
                }
            }
            Ok(None) => pause = IDLE_POLL_INTERVAL,
            Err(error) => {
                if before.problem.is_none() {
                    tracing::error!(error = %chain(&error), "encrypted networks do not work");
                }
                state.problem = Some(problem_message(&error));
                // Keep the peers' previous tunnel addresses. The data plane then keeps sending encrypted
                // networks' packets into the tunnel, even while the WireGuard device is down.
                state.addresses = before.addresses;
            }
        }
        publish(&self.setup.state, state);
        pause
    }

    /// Updates the devices, and returns the public keys of the peers that have a session. Returns `None` if
    /// nothing needs encryption.
    async fn sync_devices(
        &mut self,
        assignments: &Assignments,
    ) -> Result<Option<BTreeSet<Bytes>>, TunnelError> {
        if self.keys.is_expired(now_s()) && self.keys.start_rotation(&PrivateKey::generate(), now_s()) {
            tracing::info!("the node's WireGuard keys are replaced");
        }
        let is_needed = tunnel::is_needed(assignments);
        if !is_needed {
            self.keys.retain_newest();
        }
        self.save()?;
        if !is_needed {
            self.remove_devices_except(&[]).await?;
            return Ok(None);
        }
        let peers = tunnel::peers(assignments);
        let mtu = tunnel::device_mtu(*self.setup.mtu.borrow_and_update());
        let mut sessions = BTreeMap::new();
        for pair in self.keys.pairs.clone() {
            let desired = Device {
                private_key: Some(pair.private_key()),
                port: tunnel::port(pair.slot),
                peers: peers.clone(),
            };
            let status = self.ensure_device(&pair, desired, mtu).await?;
            let keys: BTreeSet<Bytes> = status.handshakes.into_keys().collect();
            sessions.insert(pair.slot, keys);
        }
        let alive = self.setup.alive.borrow_and_update().clone();
        let newest = self.keys.pairs.last().and_then(|pair| sessions.get(&pair.slot));
        let reached = newest.is_some_and(|newest| {
            tunnel::has_all_sessions(assignments, newest, |index| {
                alive.get(&index).copied().unwrap_or(true)
            })
        });
        self.keys.advance(reached, now_s());
        self.update_route().await?;
        let active: Vec<u32> = self.keys.pairs.iter().map(|pair| pair.slot).collect();
        self.remove_devices_except(&active).await?;
        Ok(Some(sessions.remove(&self.keys.sending).unwrap_or_default()))
    }

    /// Ensures that the key pair has a running device with the desired configuration.
    async fn ensure_device(
        &mut self,
        pair: &TunnelKeyPair,
        desired: Device,
        mtu: u32,
    ) -> Result<DeviceStatus, TunnelError> {
        let status = match self.devices.get(pair.slot).await? {
            Some(status) => status,
            None => {
                self.applied.remove(&pair.slot);
                self.routed_slot = self.routed_slot.filter(|slot| *slot != pair.slot);
                self.devices.create(pair.slot).await?
            }
        };
        let applied = self.applied.get(&pair.slot);
        if applied.is_none_or(|(_, applied_mtu)| *applied_mtu != mtu) {
            let address = tunnel::address(self.setup.self_index, pair.slot);
            let links = self.devices.links();
            links
                .set_up_wireguard(&device_name(pair.slot), address, mtu)
                .await?;
        }
        // Compare the desired configuration with the last applied one, not with the device's actual state,
        // because WireGuard changes a peer's endpoint by itself when packets arrive. Use the actual state
        // only if no configuration was applied yet, or if the device has an unexpected private key.
        let is_same = status.device.private_key == desired.private_key;
        let from = applied
            .map(|(applied, _)| applied)
            .filter(|_| is_same)
            .unwrap_or(&status.device);
        if let Some(change) = desired.diff_from(from) {
            self.devices.set(pair.slot, &change).await?;
            self.changed_at = Instant::now();
        }
        self.applied.insert(pair.slot, (desired, mtu));
        Ok(status)
    }

    /// Routes packets through the device of the key pair that is in use.
    async fn update_route(&mut self) -> Result<(), TunnelError> {
        let slot = self.keys.sending;
        if self.routed_slot != Some(slot) {
            let address = tunnel::address(self.setup.self_index, slot);
            self.devices
                .links()
                .route_through_wireguard(&device_name(slot), address)
                .await?;
            self.routed_slot = Some(slot);
        }
        Ok(())
    }

    /// Removes the WireGuard devices whose slot is not in `active`.
    async fn remove_devices_except(&mut self, active: &[u32]) -> Result<(), TunnelError> {
        for slot in [0, 1] {
            if !active.contains(&slot) {
                self.devices.remove(slot).await?;
                self.applied.remove(&slot);
                self.routed_slot = self.routed_slot.filter(|routed| *routed != slot);
            }
        }
        Ok(())
    }
}

/// Like [`Keys::start_rotation`], but changes `keys` only if the new ones are saved.
fn start_and_save_rotation(keys: &mut Keys, file: &KeyFile) -> Result<bool, FileError> {
    let mut rotated = keys.clone();
    if !rotated.start_rotation(&PrivateKey::generate(), now_s()) {
        return Ok(false);
    }
    file.save(&rotated)?;
    *keys = rotated;
    Ok(true)
}

fn now_s() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0)
}

fn problem_message(error: &TunnelError) -> String {
    format!("encrypted networks do not work on this node: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_fails_if_the_new_key_cannot_be_saved() {
        let dir = tempfile::tempdir().unwrap();
        let mut keys = Keys::new(&PrivateKey::generate(), 0);
        let not_a_directory = dir.path().join("file");
        std::fs::write(&not_a_directory, "").unwrap();
        start_and_save_rotation(&mut keys, &KeyFile::new(&not_a_directory)).unwrap_err();
        assert_eq!(keys.pairs.len(), 1);

        let file = KeyFile::new(dir.path());
        assert!(start_and_save_rotation(&mut keys, &file).unwrap());
        assert!(!start_and_save_rotation(&mut keys, &file).unwrap());
        assert_eq!(file.load().unwrap(), Some(keys));
    }
}
