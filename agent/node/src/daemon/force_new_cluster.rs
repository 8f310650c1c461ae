//! `docker swarm init --force-new-cluster`: lets a manager continue alone after it lost the other managers.
//! Refuses if the swarm still works. `agent/host/src/core/node_addresses.rs` chooses the node's addresses,
//! and `control/manager/src/run/force_new_cluster.rs` changes the stored swarm.

use skep_api::{ApiError, InitRequest};
use skep_common::blocking::in_place;
use skep_host::core::node_addresses::NodeAddresses;
use skep_host::error_format::chain;
use skep_manager::{UnlockKey, state_dir};
use skep_model::recovery_requests::AddressOptions;
use skep_orchestrator::authorization;

use super::errors::{error, not_in_a_swarm};
use super::swarm_reconnect::{AddressBackup, update_cached_address};
use super::{Daemon, MemberGuard, State, resume_after_restart};
use crate::member::StartParams;
use crate::state::MemberChannels;

impl Daemon {
    /// Restarts this node as the only manager. Containers and the network keep running meanwhile. On error,
    /// the stored membership is resumed with its old addresses.
    pub(super) async fn force_new_cluster(
        &self,
        request: InitRequest,
        mut slot: MemberGuard,
    ) -> Result<String, ApiError> {
        if let Some(member) = slot.as_ref()
            && let Some(address) = find_manager_with_leader(member.channels()).await
        {
            return Err(error(
                409,
                format!(
                    "the swarm works: the manager at {address} has a leader. `--force-new-cluster` is for a swarm that lost most of its \
                     managers. To take this one out, run `docker swarm leave --force`. To continue with the data of this one, have the others \
                     leave first"
                ),
            ));
        }
        let member = slot.as_ref().ok_or_else(not_in_a_swarm)?;
        let unlock_key = resume_after_restart::unlock_key_of(member)?;
        let options = AddressOptions {
            listen: request.listen_addr,
            advertise: request.advertise_addr,
            data_path: request.data_path_addr,
        };
        let (_, addresses) = self.own_addresses(member.channels(), unlock_key.as_ref(), &options, None)?;
        let member = slot.take().ok_or_else(not_in_a_swarm)?;
        let network = member.stop_except_network().await;
        self.state.send_replace(State::Pending);
        let backup = AddressBackup::load(&self.context.state_dir);
        match self.restart_as_sole_manager(addresses, unlock_key.clone()).await {
            Ok(mut start) => {
                if let Some(network) = network {
                    start.network = network.reuse(&start.desired, &self.context.state_dir).await;
                }
                let node_id = start.identity.node_id.clone();
                self.start_member_and_wait(start, slot).await;
                Ok(node_id.into())
            }
            Err(failure) => {
                backup.restore(&self.context.state_dir);
                resume_after_restart::resume_with_network(self, unlock_key, network, &mut slot).await;
                Err(failure)
            }
        }
    }

    async fn restart_as_sole_manager(
        &self,
        addresses: NodeAddresses,
        unlock_key: Option<UnlockKey>,
    ) -> Result<StartParams, ApiError> {
        self.store_nat(&addresses)?;
        let state_dir = &self.context.state_dir;
        let failed = |failure: skep_manager::RunError| error(500, chain(&failure));
        let after = in_place(|| state_dir::restore_retained(state_dir)).map_err(failed)?;
        let stored = in_place(|| state_dir::load(state_dir, unlock_key.as_ref())).map_err(failed)?;
        let (_, identity) = stored.ok_or_else(not_in_a_swarm)?;
        let listen = Some(addresses.listen);
        let advertise = Some(addresses.advertise.to_string());
        let desired = update_cached_address(state_dir, &identity.node_id, addresses.data_path)?;
        let running = skep_manager::force_new_cluster(
            state_dir,
            &identity,
            unlock_key.clone(),
            listen,
            advertise,
            after,
            self.context.newest_level,
        )
        .await
        .map_err(failed)?;
        let stored = in_place(|| state_dir::load(state_dir, unlock_key.as_ref())).map_err(failed)?;
        let (member_info, identity) = stored.ok_or_else(not_in_a_swarm)?;
        let roster = authorization::roster(&running.manager.state().borrow());
        let mut start =
            resume_after_restart::start_params(member_info, identity, Some(running), unlock_key, desired);
        // Take the list of managers from the Raft state, not from the cached assignments. If the swarm
        // continued without this manager, the cached list may omit it, and the node would distrust its own
        // manager.
        start.managers.roster = roster;
        // Set the data path address explicitly. It normally comes from the assignment cache, which may have
        // been lost.
        start.data_path_address = addresses.data_path.to_string();
        Ok(start)
    }
}

/// Returns the address of another manager that still has a leader, if this node knows of one.
async fn find_manager_with_leader(channels: &MemberChannels) -> Option<String> {
    match channels.manager() {
        Some(manager) => manager.find_peer_with_leader().await,
        // This node was a manager, but the swarm continued without it and demoted it. Return the manager that
        // its session is connected to.
        None => channels.session_status.borrow().manager.clone(),
    }
}
