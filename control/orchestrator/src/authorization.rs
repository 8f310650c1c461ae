//! Decides which nodes may call which RPC methods of the managers, and which peers a node accepts as
//! managers. `control/manager/proto/` lists the methods. Errors such as "the node was removed from the swarm"
//! and "the node's certificate expired on ..." come from here.
//!
//! The replicated state decides what a caller may do. A certificate only proves which node is calling,
//! because a demoted or removed node still has its certificate. There is one exception. If a manager is new
//! or was offline, its state may not list the leader yet. The manager must still accept the leader, because
//! only the leader can bring that state up to date. Every certificate therefore records the point in the
//! swarm's history at which it was issued ([`Subject::since`]). A manager trusts an unknown manager only if
//! the caller's certificate is newer than the local state.
//!
//! Expiry is checked in only two cases, so that one wrong clock cannot cut nodes off. The first case is the
//! exception above. The second case is a certificate that the node has since replaced. A stolen copy of an
//! old disk therefore becomes useless once the certificate on that disk expires. A node's latest certificate
//! stays valid while the node is in the state, so a swarm can restart after a year offline. Checking its
//! expiry would gain little, because anybody with the key could renew the certificate. The drawback is that a
//! discarded disk gives access to the swarm until somebody runs `docker node rm` for the disk's node.

use skep_model::*;

use crate::state::ClusterState;

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Any caller, even without a certificate.
    Anyone,
    /// Any node, including one that has announced that it is leaving.
    LeavingNode,
    Node,
    Manager,
    /// Any manager, including a new one that is not yet in the local state.
    Member,
}

/// The reason why a manager rejects a caller, or why a node distrusts a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error("the node was removed from the swarm: `docker swarm leave --force` there, then join again")]
    Removed,
    /// The state has neither the node nor a record of its removal.
    #[error(
        "the node was removed from the swarm, or the swarm was restored without it: `docker swarm leave --force` there, then join again"
    )]
    Unknown,
    #[error("the node left the swarm: it can join again")]
    Left,
    #[error("this manager does not know the node yet")]
    NotYetKnown,
    #[error("the node is not a manager of this swarm, or no longer one")]
    NotManager,
    #[error(
        "the node's certificate expired on {} and it is {} by the clock here: correct the wrong clock",
        date(*.not_after),
        date(*.now)
    )]
    Expired { not_after: i64, now: i64 },
    #[error("the node's certificate expired on {}, and the node was given another since", date(*.0))]
    Replaced(i64),
}

/// Formats Unix seconds for users.
fn date(unix_s: i64) -> String {
    jiff::Timestamp::from_second(unix_s).map_or_else(|_| unix_s.to_string(), |at| at.to_string())
}

/// The inputs from which a manager decides whether to serve a caller.
pub struct View<'a> {
    pub state: &'a ClusterState,
    /// The list of managers that this node received when it became a manager. It is used until the local
    /// state has caught up.
    pub initial_roster: &'a Roster,
    /// Whether the caller is a Raft member, as far as this manager knows.
    pub is_member: bool,
    /// The current time in Unix seconds.
    pub now: i64,
}

pub fn log_position(state: &ClusterState) -> LogPosition {
    LogPosition {
        generation: state.cluster.as_ref().map_or(0, |cluster| cluster.generation),
        index: state.index,
    }
}

/// Lists the managers in the state. A demoted manager stays listed until it has left the Raft group, because
/// it may still be the leader.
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
        at: log_position(state),
        managers: manager_ids(state),
    }
}

/// Checks that a certificate belongs to a manager. `roster` lists the known managers. An unlisted manager is
/// accepted only if its certificate was issued after the roster was made and has not expired. `now` is in
/// Unix seconds.
pub fn check_manager(roster: &Roster, claims: &CertClaims, now: i64) -> Result<(), Denied> {
    let subject = &claims.subject;
    let is_listed = |id: &ManagerId| id.node_id == subject.node_id && id.raft_id == subject.raft_id;
    match subject.raft_id {
        0 => Err(Denied::NotManager),
        _ if roster.managers.iter().any(is_listed) => Ok(()),
        _ if subject.since > roster.at => check_expiry(claims, now),
        _ => Err(Denied::NotManager),
    }
}

fn check_expiry(claims: &CertClaims, now: i64) -> Result<(), Denied> {
    let not_after = claims.not_after;
    if not_after < now {
        Err(Denied::Expired { not_after, now })
    } else {
        Ok(())
    }
}

impl View<'_> {
    /// Checks that the caller may use a method that requires `access`. The claims must come from a
    /// certificate of this swarm.
    pub fn admit(&self, claims: &CertClaims, access: Access) -> Result<(), Denied> {
        let is_newer_than_state = claims.subject.since > log_position(self.state);
        let node = self.state.nodes.get(&claims.subject.node_id);
        let node = node.ok_or_else(|| {
            if is_newer_than_state {
                Denied::NotYetKnown
            } else if self.state.removed_nodes.contains(&claims.subject.node_id) {
                Denied::Removed
            } else {
                Denied::Unknown
            }
        });
        match access {
            Access::Anyone => Ok(()),
            Access::LeavingNode => self.check_certificate(node?, claims),
            Access::Node if node?.has_left => Err(Denied::Left),
            Access::Node => self.check_certificate(node?, claims),
            Access::Member if self.initial_roster.at > log_position(self.state) => {
                check_manager(self.initial_roster, claims, self.now)
            }
            Access::Manager | Access::Member if node.is_ok_and(|n| self.is_manager(n, &claims.subject)) => {
                self.check_certificate(node?, claims)
            }
            Access::Manager if is_newer_than_state => Err(Denied::NotYetKnown),
            Access::Member if is_newer_than_state && claims.subject.raft_id != 0 => {
                check_expiry(claims, self.now)
            }
            Access::Manager | Access::Member => Err(node.err().unwrap_or(Denied::NotManager)),
        }
    }

    /// Returns the highest access that the caller's certificate grants, or `None` if the caller is no longer
    /// in the swarm.
    pub fn highest_access(&self, claims: &CertClaims) -> Option<Access> {
        let levels = [Access::Member, Access::Node, Access::LeavingNode];
        let granted = levels
            .into_iter()
            .find(|level| self.admit(claims, *level).is_ok());
        let is_not_yet_known = || self.admit(claims, Access::Node) == Err(Denied::NotYetKnown);
        granted.or_else(|| is_not_yet_known().then_some(Access::Anyone))
    }

    /// Whether the node is a manager. A manager that is being demoted or is leaving still counts while it is
    /// a Raft member.
    fn is_manager(&self, node: &Node, subject: &Subject) -> bool {
        let remains_manager = node.spec.role() == Role::Manager && !node.has_left;
        subject.raft_id != 0 && node.raft_id == subject.raft_id && (remains_manager || self.is_member)
    }

    /// Whether the certificate belongs to a host that `skep restore` has replaced. The old host must not come
    /// back as the same node. A restore raises both the node's Raft id and the swarm's generation, so the old
    /// host's certificate has a lower value for both.
    fn is_from_replaced_host(&self, node: &Node, subject: &Subject) -> bool {
        let is_older = subject.since.generation < log_position(self.state).generation;
        is_older && subject.raft_id != 0 && node.raft_id > subject.raft_id
    }

    /// Accepts a certificate in three cases: it has the node's current or previous key, it was issued after
    /// the last log entry that this manager has applied, or it has not expired. In the last two cases, the
    /// certificate is still refused if `skep restore` has replaced its host.
    fn check_certificate(&self, node: &Node, claims: &CertClaims) -> Result<(), Denied> {
        let is_latest = claims.key == node.key || claims.key == node.previous_key;
        if !is_latest && self.is_from_replaced_host(node, &claims.subject) {
            return Err(Denied::Unknown);
        }
        if is_latest || claims.subject.since > log_position(self.state) || claims.not_after >= self.now {
            Ok(())
        } else {
            Err(Denied::Replaced(claims.not_after))
        }
    }
}

#[cfg(test)]
mod tests;
