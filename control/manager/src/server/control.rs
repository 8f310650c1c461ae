//! Implements the gRPC service `Control`. Managers call it to forward writes and reads to the leader, and to
//! compare their clocks and states. Nodes call it to reserve overlay addresses for standalone containers, to
//! report on volumes, and to ask which images and volumes they must keep. Refuses commands that the leader's
//! version of Skep does not know.

use prost::Message;
use skep_model::*;
use skep_orchestrator::local_image;
use skep_orchestrator::state::By;
use skep_orchestrator::volume::named_by_services;
use tonic::{Request, Response, Status};

use super::ServerState;
use super::authorization::caller;
use crate::raft::catch_up::learner_progress;
use crate::raft::propose::ControlError;
use crate::raft::quorum_check::reachable_for_removal;
use crate::rpc::wire::control_server::Control;
use crate::rpc::wire::*;

fn to_status(error: ControlError) -> Status {
    match error {
        ControlError::Timeout(_) => Status::deadline_exceeded(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    }
}

/// Returns a refusal if this version of Skep does not know the command. If the command reached the log, it
/// would halt every manager that does not know it.
fn refuse_unknown(command: &[u8]) -> Option<Applied> {
    let is_known = Command::decode(command).is_ok_and(|command| command.change.is_some());
    let refused = || Rejection {
        code: Code::Unimplemented.into(),
        message:
            "the leader's version of Skep does not know this command: install the newer version there, too"
                .to_string(),
    };
    (!is_known).then(|| Applied {
        rejection: Some(refused()),
        ..Default::default()
    })
}

impl ServerState {
    /// Commits a change on behalf of a node. A refusal by the state machine is a normal response, not an RPC
    /// error.
    async fn propose_for_node(&self, change: Change) -> Result<Response<ProposeResponse>, Status> {
        let applied = match self.proposer.propose(change).await {
            Ok(applied) => applied,
            Err(ControlError::Refused(refused)) => Applied {
                rejection: Some(refused),
                ..Default::default()
            },
            Err(error) => return Err(to_status(error)),
        };
        Ok(Response::new(ProposeResponse {
            applied: Some(applied),
        }))
    }
}

#[tonic::async_trait]
impl Control for ServerState {
    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeResponse>, Status> {
        let command = request.into_inner().command;
        let applied = match refuse_unknown(&command) {
            Some(applied) => Some(applied),
            None => self.proposer.write_local(command).await.map_err(to_status)?,
        };
        Ok(Response::new(ProposeResponse { applied }))
    }

    async fn read_index(&self, _request: Request<()>) -> Result<Response<ReadIndexResponse>, Status> {
        let index = self.proposer.read_index_local().await.map_err(to_status)?;
        Ok(Response::new(ReadIndexResponse { index }))
    }

    async fn health(&self, request: Request<HealthRequest>) -> Result<Response<HealthResponse>, Status> {
        let mut reply = HealthResponse::default();
        if self.group.is_leader() {
            let reachable = match request.into_inner().leaving {
                Some(leaving) => reachable_for_removal(&self.group, leaving).await,
                None => self.group.reachable_members(),
            };
            reply.is_leader = self.group.is_leader();
            reply.reachable = reachable.into_iter().collect();
            reply.copied = learner_progress(&self.group);
        }
        reply.now = self.group.clock().local().now();
        Ok(Response::new(reply))
    }

    async fn audit(&self, request: Request<AuditRequest>) -> Result<Response<AuditResponse>, Status> {
        let raft_id = caller(&request)?.raft_id;
        let hashes = request.into_inner().hashes;
        let differs_at = if self.group.is_leader() {
            self.leader_runner.audit.handle_hashes(raft_id, hashes)
        } else {
            None
        };
        Ok(Response::new(AuditResponse { differs_at }))
    }

    async fn create_attachment(
        &self,
        request: Request<CreateAttachment>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut create = request.into_inner();
        create.node_id = node_id;
        self.propose_for_node(Change::CreateAttachment(create)).await
    }

    async fn report_move(&self, request: Request<ReportMove>) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let report = ReportMove {
            node_id,
            ..request.into_inner()
        };
        // Only the source and the target of the move may report on it.
        let state = self.group.state().borrow().clone();
        let volume_move = state.volume_moves.get(&report.id);
        if !volume_move
            .is_some_and(|volume_move| volume_move.from == report.node_id || volume_move.to == report.node_id)
        {
            return Err(Status::not_found("this node has no part in such a move"));
        }
        self.propose_for_node(Change::ReportMove(report)).await
    }

    async fn report_volume_job(
        &self,
        request: Request<ReportVolumeJob>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let report = ReportVolumeJob {
            node_id,
            ..request.into_inner()
        };
        // Only the node that runs an active job may report on it.
        let state = self.group.state().borrow().clone();
        let job = state.volume_jobs.get(&report.id);
        if !job.is_some_and(|job| job.is_active() && job.node_id == report.node_id) {
            return Err(Status::not_found("this node has no such job"));
        }
        self.propose_for_node(Change::ReportVolumeJob(report)).await
    }

    async fn report_volumes(
        &self,
        request: Request<ReportVolumes>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut report = ReportVolumes {
            node_id,
            ..request.into_inner()
        };
        // Only entries about volumes that the swarm knows, and a bounded list of names, reach the log.
        let state = self.group.state().borrow().clone();
        let count = report.markers.len();
        // In a scan, the marker of a standby has no name.
        let is_scan = report.kind() == VolumeReportKind::Scan;
        report.markers.retain(|marker| {
            state
                .volumes
                .get(&marker.id)
                .is_some_and(|volume| volume.name == marker.name || is_scan && marker.name.is_empty())
        });
        if report.kind() == VolumeReportKind::Copying && report.markers.len() < count {
            return Err(Status::not_found("the swarm has no record of such a volume"));
        }
        report
            .statuses
            .retain(|status| state.volumes.contains_key(&status.id));
        let is_known = state.volumes.count(By::Node, &report.node_id) > 0
            || state.volume_scans.contains_key(&report.node_id);
        let is_list = report.kind() == VolumeReportKind::Names;
        report
            .names
            .retain(|name| is_list && name.len() <= VolumeNames::MAX_NAME_BYTES);
        report.names.truncate(VolumeNames::MAX);
        let stored = state.volume_names.get(&report.node_id);
        let has_news = match is_list {
            true => report.names != stored.map_or(&[][..], |list| &list.names),
            false => is_known || !report.markers.is_empty(),
        };
        if !has_news {
            return Ok(Response::new(ProposeResponse {
                applied: Some(Applied::default()),
            }));
        }
        self.propose_for_node(Change::ReportVolumes(report)).await
    }

    async fn report_replication(
        &self,
        request: Request<ReportReplication>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let report = ReportReplication {
            node_id,
            ..request.into_inner()
        };
        // Only the two nodes of a replication may report on it.
        let state = self.group.state().borrow().clone();
        let replication = state.volume_replications.get(&report.id);
        if !replication
            .is_some_and(|replication| replication.from == report.node_id || replication.to == report.node_id)
        {
            return Err(Status::not_found("this node has no part in such a copy"));
        }
        self.propose_for_node(Change::ReportReplication(report)).await
    }

    async fn report_lease(&self, request: Request<ReportLease>) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let report = ReportLease {
            node_id,
            ..request.into_inner()
        };
        // Only the lease holder and its witnesses may report on the lease.
        let state = self.group.state().borrow().clone();
        let lease = state.volume_leases.get(&report.id);
        if !lease
            .is_some_and(|lease| lease.node_id == report.node_id || lease.witnesses.contains(&report.node_id))
        {
            return Err(Status::not_found("this node has no part in such a lease"));
        }
        self.propose_for_node(Change::ReportLease(report)).await
    }

    async fn list_images(&self, request: Request<()>) -> Result<Response<ListImagesResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        // Catch up with the leader first, because the node removes every local image that the response does
        // not list.
        self.proposer.barrier().await.map_err(to_status)?;
        let state = self.group.state().borrow().clone();
        let references = Vec::from_iter(local_image::assigned(&state, &node_id));
        Ok(Response::new(ListImagesResponse { references }))
    }

    async fn list_needed_images(&self, request: Request<ImageList>) -> Result<Response<ImageList>, Status> {
        let node_id = caller(&request)?.node_id;
        // Catch up with the leader first, because the node may remove the images that the response does not list.
        self.proposer.barrier().await.map_err(to_status)?;
        let state = self.group.state().borrow().clone();
        let names = skep_orchestrator::cleanup::needed_images(&state, &node_id, &request.get_ref().names);
        Ok(Response::new(ImageList { names }))
    }

    async fn filter_service_volumes(
        &self,
        request: Request<VolumeNameList>,
    ) -> Result<Response<VolumeNameList>, Status> {
        let node_id = caller(&request)?.node_id;
        let names = request.into_inner().names;
        if names.len() > named_by_services::MAX_NAMES {
            return Err(Status::invalid_argument("too many volumes"));
        }
        // Catch up with the leader first, because the node removes the volumes that the response does not list.
        self.proposer.barrier().await.map_err(to_status)?;
        let state = self.group.state().borrow().clone();
        let names = named_by_services::filter(&state, &node_id, names);
        Ok(Response::new(VolumeNameList { names }))
    }

    async fn update_attachment(
        &self,
        request: Request<UpdateAttachment>,
    ) -> Result<Response<ProposeResponse>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut update = request.into_inner();
        update.node_id = node_id;
        self.propose_for_node(Change::UpdateAttachment(update)).await
    }
}
