//! Applies a change from the Raft log to the swarm's state, or refuses the change. `apply/` has one file for
//! each kind of object.
//!
//! Applying is deterministic, because the command carries the time, ids and seeds. A refused command changes
//! only the Raft index, because each handler finishes its checks before it writes.

mod attachment;
mod cluster;
mod context;
mod cron;
mod deny_list;
mod directory_pins;
mod feature_level;
mod floating_ip;
mod import_service;
mod join_token;
pub(super) mod network;
mod node;
mod node_claims;
mod probe_key;
mod secret_config;
mod service;
mod silence;
mod task;
mod task_teardown;
mod volume_backups;
mod volume_moves;
mod volume_records;
mod volume_replication;

use skep_model::*;

use self::volume_records::removal::collect as collect_volumes;
use crate::errors::{failed_precondition, refuse};
use crate::state::ClusterState;
use context::{ApplyContext, ApplyResult};

impl ClusterState {
    /// Applies the log entry at `index`. A duplicate command changes nothing and gets the same response as
    /// the first attempt.
    pub fn apply(&mut self, index: u64, command: &Command) -> Applied {
        self.index = index;
        if let Some(cached) = command
            .request_id
            .and_then(|request_id| self.responses.find(request_id))
        {
            return cached;
        }
        let applied = self.apply_new(index, command);
        if let Some(request_id) = command.request_id {
            self.responses.insert(request_id, &applied);
        }
        applied
    }

    fn apply_new(&mut self, index: u64, command: &Command) -> Applied {
        let at = ApplyContext {
            index,
            now: command.now,
        };
        let result = match &command.change {
            Some(change) => self.apply_change(at, change),
            // An unknown command does not get here, because it makes the manager halt
            // (`control/manager/src/raft/halt.rs`).
            None => Err(refuse(Code::Unimplemented, "the command is empty")),
        };
        match result {
            Ok(applied) => {
                self.quarantined.expire(at.now);
                Applied { index, ..applied }
            }
            Err(refused) => Applied {
                index,
                rejection: Some(refused),
                ..Applied::default()
            },
        }
    }

    fn apply_change(&mut self, at: ApplyContext, change: &Change) -> ApplyResult {
        if self.cluster.is_none() && !matches!(change, Change::InitCluster(_)) {
            return Err(failed_precondition("the swarm is not initialized"));
        }
        match change {
            Change::InitCluster(c) => cluster::init(self, at, c),
            Change::UpdateCluster(c) => cluster::update(self, at, c),
            Change::ForceNewCluster(c) => node::force_new_cluster(self, at, c).inspect(|_| {
                volume_moves::abandon(self, at);
                volume_backups::abandon(self, at);
                volume_replication::abandon(self);
                volume_records::reports::on_state_restored(self, at);
                floating_ip::on_state_restored(self, at, &c.node_id);
            }),
            Change::FinishRootRotation(c) => cluster::finish_rotation(self, at, c),
            Change::CreateNode(c) => node::create(self, at, c),
            Change::UpdateNode(c) => node::update(self, at, c),
            Change::ReportNode(c) => {
                node::report(self, at, c).inspect(|_| directory_pins::sync_node(self, &c.id))
            }
            Change::RemoveNode(c) => node::remove(self, at, c),
            Change::CreateService(c) => service::create(self, at, c),
            Change::ImportService(c) => import_service::create(self, at, c),
            Change::UpdateService(c) => service::update(self, at, c).inspect(|_| collect_volumes(self)),
            Change::RemoveService(c) => service::remove(self, at, c).inspect(|_| collect_volumes(self)),
            Change::CreateNetwork(c) => network::create(self, at, c),
            Change::RemoveNetwork(c) => network::remove(self, at, c),
            Change::MakeAttachable(c) => network::make_attachable(self, at, c),
            Change::IsolateNetwork(c) => network::isolate(self, at, c),
            Change::PlanTasks(c) => task::plan(self, at, c),
            Change::ReportTasks(c) => {
                task::report(self, at, c).inspect(|_| directory_pins::sync_node(self, &c.node_id))
            }
            Change::CreateAttachment(c) => attachment::create(self, at, c),
            Change::UpdateAttachment(c) => attachment::update(self, at, c),
            Change::CreateFloatingIp(c) => floating_ip::create(self, at, c),
            Change::RemoveFloatingIp(c) => floating_ip::remove(self, at, c),
            Change::RankFloatingIps(c) => floating_ip::rank(self, at, c),
            Change::MoveFloatingIp(c) => floating_ip::move_to(self, at, c),
            Change::UpdateFloatingIp(c) => floating_ip::update_options(self, at, c),
            Change::RaiseLevel(c) => feature_level::raise(self, at, c),
            Change::CreateSecretOrConfig(c) => secret_config::create(self, at, c),
            Change::UpdateSecretOrConfig(c) => secret_config::update(self, at, c),
            Change::UpdateContent(c) => secret_config::update_content(self, at, c),
            Change::ExpireContents(_) => secret_config::expire_contents(self, at),
            Change::RemoveSecretOrConfig(c) => secret_config::remove(self, c),
            Change::CreateJoinToken(c) => join_token::create(self, at, c),
            Change::RemoveJoinToken(c) => join_token::remove(self, at, c),
            Change::RotateProbeKey(c) => probe_key::rotate(self, at, c),
            Change::RunService(c) => cron::run(self, at, c),
            Change::UpdateDenyList(c) => deny_list::update(self, at, c),
            Change::UpdateSilence(c) => silence::update(self, at, c),
            Change::StartMoves(c) => volume_moves::start(self, at, c),
            Change::CancelMove(c) => volume_moves::cancel(self, at, c),
            Change::ReportMove(c) => volume_moves::report(self, at, c),
            Change::ReportVolumes(c) => volume_records::reports::report(self, at, c),
            Change::ChooseVolume(c) => match self.directory_pins.get(c.id.as_str()).cloned() {
                Some(pin) => directory_pins::choose(self, &pin, c),
                None => volume_records::user_commands::choose(self, at, c),
            },
            Change::ImportVolumes(c) => volume_records::user_commands::import(self, at, c),
            Change::ForgetVolume(c) => volume_records::user_commands::forget(self, c),
            Change::SetBackupRepository(c) => {
                volume_backups::set_repository(self, at, c).inspect(|_| collect_volumes(self))
            }
            Change::SetBackupPassword(c) => volume_backups::set_password(self, c),
            Change::StartVolumeJob(c) => volume_backups::start(self, at, c),
            Change::CancelVolumeJob(c) => volume_backups::cancel(self, at, c),
            Change::ReportVolumeJob(c) => volume_backups::report(self, at, c),
            Change::SetReplicationInterval(c) => volume_replication::set_interval(self, at, c),
            Change::PlanReplication(c) => {
                volume_replication::plan(self, at, c).inspect(|_| collect_volumes(self))
            }
            Change::ReportReplication(c) => volume_replication::report(self, at, c),
            Change::ReportLease(c) => volume_replication::report_lease(self, at, c),
        }
    }
}
