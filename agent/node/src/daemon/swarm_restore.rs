//! The agent's side of `skep restore`: decides whether to refuse the restore, and chooses the node's
//! addresses. `control/manager/src/run/restore.rs` writes the files, and `agent/cli/src/commands/restore.rs`
//! defines the command.

use std::collections::BTreeSet;

use bytes::Bytes;
use skep_api::ApiError;
use skep_common::blocking::blocking;
use skep_host::error_format::chain;
use skep_manager::RunError;
use skep_model::desired_state::DesiredState;
use skep_model::recovery_requests::{AddressOptions, Losses, RestoreRequest};
use skep_orchestrator::backup_file::{Backup, BackupKey};
use skep_orchestrator::restored_state::{Host, is_from_other_restore};
use skep_volume::identity::removal;

use super::errors::error;
use super::join::{addresses, describe, interfaces};
use super::{Daemon, State};
use crate::member::StartParams;

fn already_member_error() -> ApiError {
    let text = "this host is in a swarm already. To give that swarm up on this host, with its containers, run \
                `docker swarm leave --force` first";
    error(409, text)
}

impl Daemon {
    /// Restores a swarm from a backup, and returns the manager's `host:port`. On error, this node ends up in
    /// its previous swarm or in no swarm.
    pub(super) async fn restore_swarm(
        &self,
        request: RestoreRequest,
        file: Bytes,
    ) -> Result<String, ApiError> {
        let slot = self.lock_member().await;
        self.refuse_if_broken()?;
        if slot.is_some() || matches!(&*self.state.borrow(), State::Locked(_)) {
            return Err(already_member_error());
        }
        let backup = open_backup(file, &request.key, self.context.newest_level).await?;
        if !request.keeps_volumes {
            self.refuse_restored_volumes(&backup, request.losses.as_ref())
                .await?;
        }
        let (listen, host) = self.describe_host(&request.addresses).await?;
        let slot = self.prepare_for_new_swarm(slot).await?;
        let state_dir = &self.context.state_dir;
        let clock = self.context.clock.clone();
        let restored =
            skep_manager::restore(state_dir, backup, request.losses.as_ref(), listen, &host, clock).await;
        let (running, unlock_key) = restored.map_err(|failure| match failure {
            RunError::AlreadyMember => already_member_error(),
            RunError::ManagerStillRunning { .. } => error(409, chain(&failure)),
            _ => error(500, chain(&failure)),
        })?;
        let start = StartParams {
            identity: running.identity.clone(),
            managers: vec![host.manager_address.clone()].into(),
            advertise: host.manager_address.clone(),
            running: Some(running),
            stored_raft_id: None,
            unlock_key,
            address: host.address,
            data_path_address: host.data_path_address,
            description: Some(host.description),
            desired: DesiredState::default(),
            network: None,
        };
        self.start_member_and_wait(start, slot).await;
        Ok(host.manager_address)
    }

    /// Only the user knows whether an earlier restore on this host was a rehearsal, or has the newest data.
    async fn refuse_restored_volumes(
        &self,
        backup: &Backup,
        losses: Option<&Losses>,
    ) -> Result<(), ApiError> {
        let store = self.volume_store();
        let mut names = BTreeSet::new();
        for record in backup.state.volumes.values() {
            let marker = removal::marker_of(&store, &record.name).await;
            if marker.is_some_and(|marker| is_from_other_restore(record, losses, &marker)) {
                names.insert(record.name.as_str());
            }
        }
        if names.is_empty() {
            return Ok(());
        }
        let text = format!(
            "an earlier restore has left these volumes on this host, and they may be older than the backups: {}. If that was \
             a rehearsal, remove them with `docker volume rm`. To use them instead of the backups, add --keep-volumes",
            Vec::from_iter(names).join(", ")
        );
        Err(error(409, text))
    }

    /// Chooses addresses as `docker swarm init` does. Also returns where the manager listens.
    async fn describe_host(
        &self,
        options: &AddressOptions,
    ) -> Result<(std::net::SocketAddr, Host), ApiError> {
        let interfaces = interfaces()?;
        let found = addresses(
            &options.listen,
            &options.advertise,
            &options.data_path,
            &interfaces,
        );
        let found = found.map_err(|failure| match options.advertise.as_str() {
            "" => error(
                400,
                format!("{failure}. The option --advertise-addr names the address"),
            ),
            _ => failure,
        })?;
        let node_addresses = found.to_node_addresses();
        self.store_nat(&node_addresses)?;
        let host = Host {
            address: found.advertise.ip().to_string(),
            data_path_address: node_addresses.data_path.to_string(),
            manager_address: found.advertise.to_string(),
            description: describe(&self.context).await,
            max_level: self.context.newest_level,
        };
        Ok((found.listen, host))
    }
}

async fn open_backup(file: Bytes, key: &str, newest_level: u32) -> Result<Backup, ApiError> {
    let key = BackupKey::parse(key).map_err(|failure| error(400, chain(&failure)))?;
    let opened = blocking(move || Backup::open(&file, &key, newest_level)).await;
    opened.map_err(|failure| error(400, chain(&failure)))
}
