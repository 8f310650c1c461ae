//! Decides which nodes may call the managers, and for what, and whom nodes accept as a manager. Returns the errors "the node
//! was removed from the swarm" and "the node's certificate ended on ...". The list of methods: `control/build.rs`.
//!
//! The replicated state decides, not the certificate. A certificate only proves which node calls, and still exists after
//! the node was demoted or removed. But a manager that is new or was away has an old state, which may not know the leader
//! yet, and it needs the leader to get a newer one. So every certificate names the state that it was made from
//! ([`Subject::since`]). A manager believes a manager that it does not know only if its own state is older than that.
//!
//! The expiry of a certificate matters only in two cases, so that a single wrong clock cannot cut nodes off. It counts where
//! the state cannot decide, and for certificates that the node has replaced since: a stolen copy of an old disk is useless
//! once its certificate has expired. The last certificate of a node is valid for as long as the node is in the state. Whoever
//! has its key could renew it anyway, and a swarm that was off for a year comes back by itself. The price: whoever finds a
//! disk that was thrown away can use the swarm until somebody runs `docker node rm` for that node.

use super::state::ClusterState;
use crate::ca::names::{CertNames, Subject};
use crate::model::*;

/// Whom a method serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Everybody, also without a certificate.
    Anyone,
    /// Nodes, also such as said that they leave.
    Leaver,
    Node,
    Manager,
    /// Managers, also such as the one asked is too far behind to know.
    Member,
}

/// Why a caller is not served, or an answer not believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error("the node was removed from the swarm: `docker swarm leave --force` there, then join again")]
    Removed,
    #[error("the node left the swarm: it can join again")]
    Left,
    #[error("this manager has not heard of the node yet")]
    Early,
    #[error("the node is no manager of this swarm, or no longer one")]
    NoManager,
    #[error(
        "the node's certificate ended on {} and it is {} by the clock here: correct the wrong clock",
        date(*.not_after),
        date(*.now)
    )]
    Ended { not_after: i64, now: i64 },
    #[error("the node's certificate ended on {}, and the node was given another since", date(*.0))]
    Replaced(i64),
}

/// Unix seconds for people.
fn date(unix_s: i64) -> String {
    jiff::Timestamp::from_second(unix_s).map_or_else(|_| unix_s.to_string(), |at| at.to_string())
}

/// What a manager judges a caller by.
pub struct View<'a> {
    pub state: &'a ClusterState,
    /// What this node was told when it became a manager: counts until its own state is newer.
    pub told: &'a Roster,
    /// Whether the caller is in the Raft membership, as far as it is known here.
    pub is_member: bool,
    /// Unix seconds.
    pub now: i64,
}

/// The moment that a state belongs to.
pub fn moment(state: &ClusterState) -> Moment {
    Moment {
        generation: state.cluster.as_ref().map_or(0, |cluster| cluster.generation),
        index: state.index,
    }
}

/// The managers by the state. One that is being demoted is among them until it is out of Raft: it may lead.
pub fn manager_ids(state: &ClusterState) -> Vec<ManagerId> {
    let managers = state.nodes.values().filter(|n| n.raft_id != 0 && !n.has_left);
    managers
        .map(|node| ManagerId {
            node_id: node.id.clone(),
            raft_id: node.raft_id,
        })
        .collect()
}

pub fn roster(state: &ClusterState) -> Roster {
    Roster {
        at: moment(state),
        managers: manager_ids(state),
    }
}

impl Roster {
    /// Whether to take the holder of a certificate for a manager. One that became a manager after this roster is believed
    /// while its certificate lasts. `now` in Unix seconds.
    pub fn takes(&self, names: &CertNames, now: i64) -> Result<(), Denied> {
        let subject = &names.subject;
        let is_listed = |id: &ManagerId| id.node_id == subject.node_id && id.raft_id == subject.raft_id;
        match subject.raft_id {
            0 => Err(Denied::NoManager),
            _ if self.managers.iter().any(is_listed) => Ok(()),
            _ if subject.since > self.at => lasts(names, now),
            _ => Err(Denied::NoManager),
        }
    }
}

fn lasts(names: &CertNames, now: i64) -> Result<(), Denied> {
    let not_after = names.not_after;
    if not_after < now {
        Err(Denied::Ended { not_after, now })
    } else {
        Ok(())
    }
}

impl View<'_> {
    /// Whether a method serves the holder of a certificate of this swarm.
    pub fn admit(&self, names: &CertNames, access: Access) -> Result<(), Denied> {
        let is_news = names.subject.since > moment(self.state);
        let node = self.state.nodes.get(&names.subject.node_id);
        let node = node.ok_or(if is_news { Denied::Early } else { Denied::Removed });
        match access {
            Access::Anyone => Ok(()),
            Access::Leaver => self.counts(node?, names),
            Access::Node if node?.has_left => Err(Denied::Left),
            Access::Node => self.counts(node?, names),
            Access::Member if self.told.at > moment(self.state) => self.told.takes(names, self.now),
            Access::Manager | Access::Member if node.is_ok_and(|n| self.is_manager(n, &names.subject)) => {
                self.counts(node?, names)
            }
            Access::Manager if is_news => Err(Denied::Early),
            Access::Member if is_news && names.subject.raft_id != 0 => lasts(names, self.now),
            Access::Manager | Access::Member => Err(node.err().unwrap_or(Denied::NoManager)),
        }
    }

    /// The most that the holder of a certificate is served; `None` if nothing, since it is out of the swarm.
    pub fn level(&self, names: &CertNames) -> Option<Access> {
        let levels = [Access::Member, Access::Node, Access::Leaver];
        let served = levels.into_iter().find(|level| self.admit(names, *level).is_ok());
        let is_early = || self.admit(names, Access::Node) == Err(Denied::Early);
        served.or_else(|| is_early().then_some(Access::Anyone))
    }

    /// One that is to be a worker, or that leaves, is a manager for as long as it is in Raft.
    fn is_manager(&self, node: &Node, subject: &Subject) -> bool {
        let stays = node.spec.role() == Role::Manager && !node.has_left;
        subject.raft_id != 0 && node.raft_id == subject.raft_id && (stays || self.is_member)
    }

    /// Whether another host has taken this manager's place by `skep restore`, which gives the node a new Raft id in a new
    /// generation. The lost host must not come back as the same node.
    fn is_of_lost_host(&self, node: &Node, subject: &Subject) -> bool {
        let is_older = subject.since.generation < moment(self.state).generation;
        is_older && subject.raft_id != 0 && node.raft_id > subject.raft_id
    }

    /// Whether a certificate is the last one that its node was given, as far as it is known here, or has not ended.
    fn counts(&self, node: &Node, names: &CertNames) -> Result<(), Denied> {
        let is_last = names.key == node.key || names.key == node.former_key;
        if !is_last && self.is_of_lost_host(node, &names.subject) {
            return Err(Denied::Removed);
        }
        if is_last || names.subject.since > moment(self.state) || names.not_after >= self.now {
            Ok(())
        } else {
            Err(Denied::Replaced(names.not_after))
        }
    }
}

#[cfg(test)]
mod tests;
