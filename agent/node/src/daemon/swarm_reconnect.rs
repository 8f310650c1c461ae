//! `skep swarm reconnect`: gives this node a manager's current address. If this host no longer has the node's
//! stored address, `agent/host/src/core/node_addresses.rs` chooses a new one. `member/manager_discovery.rs`
//! searches for managers automatically.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use skep_api::ApiError;
use skep_common::blocking::in_place;
use skep_host::core::nat_addresses::Nat;
use skep_host::core::node_addresses::NodeAddresses;
use skep_host::error_format::chain;
use skep_host::io::system;
use skep_manager::{MemberInfo, PingError, UnlockKey, ping_manager, state_dir};
use skep_model::NodeId;
use skep_model::desired_state::DesiredState;
use skep_model::recovery_requests::{AddressOptions, ReconnectRequest};
use tokio::time::{Instant, sleep};

use super::errors::{error, not_in_a_swarm};
use super::join::{interfaces, resolve};
use super::{Daemon, MemberGuard, State, resume_after_restart};
use crate::io::assignment_cache::AssignmentCache;
use crate::io::interface_record::InterfaceFile;
use crate::io::nat;
use crate::state::{MemberChannels, add_manager};

/// How long the manager may take to respond. It may be this node's own manager, which is starting at its new
/// address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Daemon {
    /// Connects this node to the manager in the request, and returns that manager's `host:port`. Containers
    /// keep running meanwhile.
    pub(super) async fn reconnect_to(&self, request: ReconnectRequest) -> Result<String, ApiError> {
        let manager = resolve(&request.manager).await?;
        let mut slot = self.lock_member().await;
        self.refuse_if_broken()?;
        if matches!(&*self.state.borrow(), State::Locked(_)) {
            return Err(error(
                503,
                "this manager is locked: run `docker swarm unlock` first",
            ));
        }
        let member = slot.as_ref().ok_or_else(not_in_a_swarm)?;
        let unlock_key = resume_after_restart::unlock_key_of(member)?;
        let towards = system::source_address_for(manager).map_err(|failure| error(503, chain(&failure)))?;
        let (before, next) = self.own_addresses(
            member.channels(),
            unlock_key.as_ref(),
            &request.addresses,
            Some(towards),
        )?;
        // Behind NAT, the local address may have changed although the advertised addresses have not.
        let nat_changed = self.context.has_data_plane
            && nat::detect(&next).map_err(|failure| error(400, chain(&failure)))? != member.channels().nat;
        if next != before || nat_changed {
            self.move_to(next, unlock_key, &mut slot).await?;
        }
        drop(slot);
        wait_for_handshake(&self.member_channels()?, manager.to_string()).await
    }

    /// Returns this node's stored addresses, and the addresses that it should use now.
    pub(super) fn own_addresses(
        &self,
        channels: &MemberChannels,
        unlock_key: Option<&UnlockKey>,
        options: &AddressOptions,
        preferred: Option<IpAddr>,
    ) -> Result<(NodeAddresses, NodeAddresses), ApiError> {
        let member_info = self.load_member_info(unlock_key)?;
        let advertise = member_info.advertise.parse();
        let advertise: SocketAddr = advertise
            .map_err(|e| error(500, format!("the stored address {}: {e}", member_info.advertise)))?;
        // The data path address defaults to the advertised address.
        let before = NodeAddresses {
            listen: member_info.listen,
            advertise,
            data_path: channels.data_path_address.parse().unwrap_or(advertise.ip()),
        };
        let interface_records = InterfaceFile::new(&self.context.state_dir).load();
        let had_interface = interface_records.contains_key(&advertise.ip());
        let next = before.resolve(options, had_interface, channels.nat, preferred, &interfaces()?);
        Ok((before, next.map_err(|failure| error(400, failure.to_string()))?))
    }

    fn load_member_info(&self, unlock_key: Option<&UnlockKey>) -> Result<MemberInfo, ApiError> {
        let stored = in_place(|| state_dir::load(&self.context.state_dir, unlock_key));
        let stored = stored.map_err(|failure| error(500, chain(&failure)))?;
        Ok(stored.ok_or_else(not_in_a_swarm)?.0)
    }

    /// Restarts the membership with new addresses. If they cannot be stored, the membership is resumed with
    /// the old ones.
    async fn move_to(
        &self,
        next: NodeAddresses,
        unlock_key: Option<UnlockKey>,
        slot: &mut MemberGuard,
    ) -> Result<(), ApiError> {
        let member = slot.take().ok_or_else(not_in_a_swarm)?;
        let node_id = member.channels().node_id.clone();
        self.suspend(member).await;
        let backup = AddressBackup::load(&self.context.state_dir);
        let stored = self.store_addresses(&node_id, next, unlock_key.as_ref());
        if stored.is_err() {
            backup.restore(&self.context.state_dir);
        }
        resume_after_restart::resume_membership(self, unlock_key, slot).await;
        stored
    }

    fn store_addresses(
        &self,
        node_id: &NodeId,
        next: NodeAddresses,
        unlock_key: Option<&UnlockKey>,
    ) -> Result<(), ApiError> {
        let state_dir = &self.context.state_dir;
        let member_info = MemberInfo {
            listen: next.listen,
            advertise: next.advertise.to_string(),
            ..self.load_member_info(unlock_key)?
        };
        self.store_nat(&next)?;
        update_cached_address(state_dir, node_id, next.data_path)?;
        in_place(|| state_dir::store_member_info(state_dir, &member_info))
            .map_err(|failure| error(500, chain(&failure)))
    }
}

/// A copy of the two files that hold this node's data path address: the NAT record and the assignment cache.
/// An address change writes them before `node.json`. If the change fails partway, this copy restores them.
pub(super) struct AddressBackup {
    nat: Option<Nat>,
    cached: Option<DesiredState>,
}

impl AddressBackup {
    /// Reads both files. The membership must be suspended, so that the assignments cannot change before
    /// [`Self::restore`] writes them back.
    pub(super) fn load(state_dir: &Path) -> AddressBackup {
        in_place(|| AddressBackup {
            nat: nat::load(state_dir),
            cached: AssignmentCache::new(state_dir).load_any(),
        })
    }

    /// Errors are only logged, because the caller returns the error that made the restore necessary.
    pub(super) fn restore(&self, state_dir: &Path) {
        if let Err(failure) = in_place(|| nat::store(state_dir, self.nat)) {
            tracing::warn!(error = %chain(&failure), "cannot restore the NAT record");
        }
        if let Some(cached) = &self.cached
            && let Err(failure) = in_place(|| AssignmentCache::new(state_dir).store(cached))
        {
            tracing::warn!(error = %chain(&failure), "cannot restore the data path address");
        }
    }
}

/// Writes this node's new data path address to the assignment cache, and returns the cached assignments.
pub(super) fn update_cached_address(
    state_dir: &Path,
    node_id: &NodeId,
    address: IpAddr,
) -> Result<DesiredState, ApiError> {
    let cache = AssignmentCache::new(state_dir);
    let mut desired = cache.load(node_id);
    desired.set_own_address(address.to_string());
    cache
        .store(&desired)
        .map_err(|failure| error(500, chain(&failure)))?;
    Ok(desired)
}

/// Waits for a handshake with the manager at `address`. The address is added to this node's list of managers
/// even if nothing responds there yet, because the manager may be about to be restored.
async fn wait_for_handshake(channels: &MemberChannels, address: String) -> Result<String, ApiError> {
    let end = Instant::now() + CONNECT_TIMEOUT;
    loop {
        let handshake = ping_manager(&channels.credentials, &address).await;
        add_manager(&channels.managers, channels.manager().as_deref(), &address);
        match handshake {
            Ok(()) => return Ok(address),
            Err(PingError::Unreachable { .. }) if Instant::now() < end => sleep(RETRY_DELAY).await,
            Err(failure @ PingError::Unreachable { .. }) => {
                let text = format!("{failure}. This node keeps trying that address until its agent restarts");
                return Err(error(503, text));
            }
            Err(failure @ PingError::Refused { .. }) => return Err(error(403, failure.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::{Assignments, PeerAssignment};

    use super::*;

    #[test]
    fn backup_undoes_a_change_of_address() {
        let dir = tempfile::tempdir().unwrap();
        let node_id: NodeId = "n1".into();
        let cache = AssignmentCache::new(dir.path());
        let desired = DesiredState {
            node_id: node_id.clone(),
            assignments: Arc::new(Assignments::single(PeerAssignment {
                node_id: node_id.clone(),
                underlay: "10.0.0.1".into(),
                ..PeerAssignment::default()
            })),
            ..DesiredState::default()
        };
        cache.store(&desired).unwrap();
        let backup = AddressBackup::load(dir.path());
        let next = Nat {
            public: IpAddr::from([192, 0, 2, 1]),
            local: IpAddr::from([10, 0, 0, 1]),
            listen_port: 2377,
        };
        nat::store(dir.path(), Some(next)).unwrap();
        assert!(update_cached_address(dir.path(), &node_id, next.public).is_ok());
        backup.restore(dir.path());
        assert_eq!(nat::load(dir.path()), None);
        assert_eq!(cache.load(&node_id).underlay_of(&node_id), Some("10.0.0.1"));
    }
}
