//! `docker swarm init --force-new-cluster`: a manager that lost the others continues alone. Also decides when the command is refused
//! ("the swarm works"). Which addresses the node has afterwards: `core/own_addresses.rs`. What changes in the stored swarm:
//! `control/src/run/alone.rs`.

use skep_control::ca::UnlockKey;
use skep_control::daemon::{AddressOptions, ApiError, InitRequest};
use skep_control::run;

use super::errors::{error, not_in_a_swarm};
use super::{Daemon, Slot, State, first_assignments, restart};
use crate::common::View;
use crate::core::causes::chain;
use crate::core::own_addresses::OwnAddresses;
use crate::io::ledger::Ledger;
use crate::member::Member;

impl Daemon {
    /// Containers and forwarding go on meanwhile. On an error the membership is taken up again as it is stored.
    pub(super) async fn go_on_alone(&self, request: InitRequest, mut slot: Slot) -> Result<String, ApiError> {
        if let Some(member) = slot.as_ref()
            && let Some(address) = led_by(member.view()).await
        {
            return Err(error(
                409,
                format!(
                    "the swarm works: the manager at {address} has a leader. `--force-new-cluster` is for a swarm that lost most of its \
                     managers. To take this one out, run `docker swarm leave --force`. To go on with the data of this one, have the others \
                     leave first"
                ),
            ));
        }
        let member = slot.as_ref().ok_or_else(not_in_a_swarm)?;
        let lock = lock_of(member)?;
        let options = AddressOptions {
            listen: request.listen_addr,
            advertise: request.advertise_addr,
            data_path: request.data_path_addr,
        };
        let (_, own) = self.own_addresses(member.view(), lock.as_ref(), &options, None)?;
        let member = slot.take().ok_or_else(not_in_a_swarm)?;
        for failure in member.stop(false).await {
            tracing::warn!(error = %failure, "force a new cluster");
        }
        self.state.send_replace(State::Pending(String::new()));
        match self.restart_alone(own, lock.clone()).await {
            Ok(member) => {
                let node_id = member.view().node_id.clone();
                let view = self.take_up(member, &mut slot);
                drop(slot);
                first_assignments(&view).await;
                Ok(node_id)
            }
            Err(failure) => {
                restart::take_up(self, lock, &mut slot).await;
                Err(failure)
            }
        }
    }

    async fn restart_alone(&self, own: OwnAddresses, lock: Option<UnlockKey>) -> Result<Member, ApiError> {
        let state_dir = &self.common.state_dir;
        let failed = |failure: run::RunError| error(500, chain(&failure));
        let after = run::take_back(state_dir).map_err(failed)?;
        let stored = run::stored(state_dir, lock.as_ref()).map_err(failed)?;
        let (_, identity) = stored.ok_or_else(not_in_a_swarm)?;
        let (listen, advertise) = (Some(own.listen), Some(own.advertise.to_string()));
        let ledger = Ledger::new(state_dir);
        let mut desired = ledger.load(&identity.node_id);
        desired.move_to(own.data_path.to_string());
        ledger
            .store(&desired)
            .map_err(|failure| error(500, chain(&failure)))?;
        let running = run::force_new_cluster(state_dir, &identity, lock.clone(), listen, advertise, after)
            .await
            .map_err(failed)?;
        let stored = run::stored(state_dir, lock.as_ref()).map_err(failed)?;
        let (facts, identity) = stored.ok_or_else(not_in_a_swarm)?;
        let mut start = restart::start(facts, identity, Some(running), lock, desired);
        // A ledger that was lost does not have the address.
        start.data_path_address = own.data_path.to_string();
        Ok(Member::start(&self.common, start))
    }
}

/// The address of another manager whose swarm works, as far as this node can tell.
async fn led_by(view: &View) -> Option<String> {
    match view.manager() {
        Some(manager) => manager.led_elsewhere().await,
        // A worker that was a manager before the swarm went on without it.
        None => view.link.borrow().manager.clone(),
    }
}

/// What the stored keys of a manager are locked with.
pub(super) fn lock_of(member: &Member) -> Result<Option<UnlockKey>, ApiError> {
    let Some(manager) = member.view().manager() else {
        let is_starting = member.view().duty.borrow().is_starting;
        return Ok(member.first_lock().filter(|_| is_starting));
    };
    let state = manager.state().borrow().clone();
    let key = state.cluster.as_ref().map_or("", |cluster| &cluster.unlock_key);
    UnlockKey::stored(key).map_err(|failure| error(500, format!("the swarm's unlock key: {failure}")))
}
