//! Applies a change from the Raft log to the swarm's state, or refuses the change. `apply/` has one file for each kind of object. This file
//! has the errors "update out of sequence" and "name conflicts with an existing object".
//!
//! Applying is deterministic, because time, ids and seeds come with the command. A refused command changes only the index, because each
//! handler checks first and writes last.

mod attachment;
mod cluster;
mod cron;
mod ingress;
mod join_token;
mod level;
pub(super) mod network;
mod node;
mod payload;
mod probe_key;
mod service;
mod task;

use super::state::ClusterState;
use super::validate::refuse;
use crate::model::*;

/// Text of swarmkit's store (manager/state/store/memory.go, `ErrSequenceConflict`); tools match it and retry.
const OUT_OF_SEQUENCE: &str = "update out of sequence";

/// The Raft index and the time of the command that is being applied.
#[derive(Clone, Copy)]
pub(crate) struct At {
    index: u64,
    now: Timestamp,
}

impl At {
    fn created(self) -> Meta {
        Meta {
            version: self.index,
            created_at: self.now,
            updated_at: self.now,
        }
    }

    fn touch(self, meta: &mut Meta) {
        meta.version = self.index;
        meta.updated_at = self.now;
    }
}

type Answer = Result<Applied, Refused>;

impl ClusterState {
    /// Applies the entry at `index`. A command that was already applied only gets its first answer again.
    pub fn apply(&mut self, index: u64, command: &Command) -> Applied {
        self.index = index;
        if let Some(known) = command.ticket.and_then(|ticket| self.answers.find(ticket)) {
            return known;
        }
        let applied = self.apply_new(index, command);
        if let Some(ticket) = command.ticket {
            self.answers.keep(ticket, &applied);
        }
        applied
    }

    fn apply_new(&mut self, index: u64, command: &Command) -> Applied {
        let at = At {
            index,
            now: command.now,
        };
        let answer = match &command.change {
            Some(change) => self.change(at, change),
            // A manager halts at a command that it does not know (`control/src/raft/halt.rs`).
            None => Err(refuse(Code::Unimplemented, "the command is empty")),
        };
        match answer {
            Ok(applied) => {
                self.resting.retain(|_, rested| rested.until > at.now);
                Applied { index, ..applied }
            }
            Err(refused) => Applied {
                index,
                refused: Some(refused),
                ..Applied::default()
            },
        }
    }

    fn change(&mut self, at: At, change: &Change) -> Answer {
        if self.cluster.is_none() && !matches!(change, Change::InitCluster(_)) {
            return Err(refuse(Code::FailedPrecondition, "the swarm is not initialized"));
        }
        match change {
            Change::InitCluster(c) => cluster::init(self, at, c),
            Change::UpdateCluster(c) => cluster::update(self, at, c),
            Change::ForceNewCluster(c) => node::force_new_cluster(self, at, c),
            Change::FinishRootRotation(c) => cluster::finish_rotation(self, at, c),
            Change::CreateNode(c) => node::create(self, at, c),
            Change::UpdateNode(c) => node::update(self, at, c),
            Change::ReportNode(c) => node::report(self, at, c),
            Change::RemoveNode(c) => node::remove(self, at, c),
            Change::CreateService(c) => service::create(self, at, c),
            Change::UpdateService(c) => service::update(self, at, c),
            Change::RemoveService(c) => service::remove(self, at, c),
            Change::CreateNetwork(c) => network::create(self, at, c),
            Change::RemoveNetwork(c) => network::remove(self, at, c),
            Change::PlanTasks(c) => task::plan(self, at, c),
            Change::ReportTasks(c) => task::report(self, at, c),
            Change::CreateAttachment(c) => attachment::create(self, at, c),
            Change::UpdateAttachment(c) => attachment::update(self, at, c),
            Change::CreateIngressAddress(c) => ingress::create(self, at, c),
            Change::RemoveIngressAddress(c) => ingress::remove(self, c),
            Change::RankIngressAddresses(c) => ingress::rank(self, at, c),
            Change::MoveIngressAddress(c) => ingress::move_to(self, at, c),
            Change::RaiseLevel(c) => level::raise(self, at, c),
            Change::CreatePayload(c) => payload::create(self, at, c),
            Change::UpdatePayload(c) => payload::update(self, at, c),
            Change::RemovePayload(c) => payload::remove(self, c),
            Change::CreateJoinToken(c) => join_token::create(self, at, c),
            Change::RemoveJoinToken(c) => join_token::remove(self, at, c),
            Change::TurnProbeKey(c) => probe_key::turn(self, at, c),
            Change::RunService(c) => cron::run(self, at, c),
        }
    }
}

fn not_found(kind: &str, name: &str) -> Refused {
    refuse(Code::NotFound, format!("{kind} {name} not found"))
}

fn exists(kind: &str, name: &str) -> Refused {
    refuse(
        Code::AlreadyExists,
        format!("name conflicts with an existing object: {kind} {name} already exists"),
    )
}

/// Checks the `version` that the author of an update saw. `asked` is the version of the last change by a user. Later writes by the swarm
/// itself (a node's state, an update's progress) cause no conflict.
fn in_sequence(meta: &Meta, asked: u64, version: u64) -> Result<(), Refused> {
    if (asked..=meta.version).contains(&version) {
        Ok(())
    } else {
        Err(refuse(Code::Unknown, OUT_OF_SEQUENCE))
    }
}
