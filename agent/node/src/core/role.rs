//! Decides when to renew a node's certificate, and whether to accept the new one. Also decides the sequence
//! of steps after `docker node promote` and `demote`. `member/role.rs` carries out the steps and reports
//! their errors.

use std::time::Duration;

use skep_model::{CertClaims, SwarmAssignment};

/// The current state of this node's certificate and manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleState {
    /// The Raft id that the certificate names; 0 for a worker.
    pub cert_raft_id: u64,
    /// SHA-256 of the PEM of the root CAs that this node trusts.
    pub trust_digest: Vec<u8>,
    /// The certificate is due for renewal.
    pub is_renewal_due: bool,
    /// The Raft id of the running manager.
    pub raft_id: Option<u64>,
    /// The running manager is a Raft member, and its peers have its current address.
    pub is_raft_member: bool,
    /// Raft id of the manager that ran when the agent last stopped. Cleared once that manager is started
    /// again.
    pub stored_raft_id: Option<u64>,
    /// Whether the last attempt to start the manager failed. If so, other steps, such as renewing the
    /// certificate, take priority over the next attempt.
    pub has_start_failed: bool,
    /// The manager stopped because disk writes failed, and the disk now has space again.
    pub needs_restart: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Get a new certificate, which carries the role and the root CAs.
    Renew,
    /// Stop the manager, so that it restarts from its state on disk.
    Restart,
    /// Start the manager with this Raft id.
    Start(u64),
    /// Ask the leader to add this manager to Raft, or to update its address.
    JoinRaft,
    /// Stop the manager.
    Stop,
    Idle,
}

/// Returns the next step towards the role that the managers assigned. `assigned` is `None` until they have
/// sent one.
///
/// A promoted node gets the certificate first, then starts the manager, then becomes a Raft member. A demoted
/// node learns of its demotion after it has been removed from Raft. It then gets a worker's certificate, and
/// stops the manager.
///
/// A node that was a manager before its restart starts that manager first, because the others may be waiting
/// for its vote.
pub fn next_step(current: &RoleState, assigned: Option<&SwarmAssignment>) -> Step {
    if current.needs_restart {
        return Step::Restart;
    }
    if let Some(id) = current.stored_raft_id.filter(|_| !current.has_start_failed) {
        return Step::Start(id);
    }
    let raft_id = assigned.map(|assigned| assigned.raft_id);
    let other_role = raft_id.is_some_and(|id| id != current.cert_raft_id);
    let other_roots = assigned.is_some_and(|assigned| assigned.trust_digest != current.trust_digest);
    if other_role || other_roots || current.is_renewal_due {
        return Step::Renew;
    }
    match (raft_id, current.raft_id.or(current.stored_raft_id)) {
        (Some(0), Some(_)) => Step::Stop,
        // The running manager has a different Raft id than the assigned one, so it is left over from an
        // earlier promotion.
        (Some(id), Some(running)) if id != running => Step::Stop,
        (Some(id), None) if id != 0 => Step::Start(id),
        (_, Some(id)) if current.stored_raft_id.is_some() => Step::Start(id),
        (_, Some(_)) if !current.is_raft_member => Step::JoinRaft,
        _ => Step::Idle,
    }
}

/// How long a certificate is used before it is renewed: 50 to 80 % of its lifetime, chosen by `jitter` (0 to
/// 1).
pub fn renewal_delay(claims: &CertClaims, jitter: f64) -> Duration {
    let lifetime = u64::try_from(claims.not_after.saturating_sub(claims.issued)).unwrap_or(0);
    Duration::from_secs(lifetime).mul_f64(0.5 + 0.3 * jitter.clamp(0.0, 1.0))
}

/// Whether `new` may replace `old`. A valid certificate is never replaced by an expired one. `now` is this
/// node's time, in Unix seconds.
pub fn may_replace(old: &CertClaims, new: &CertClaims, now: i64) -> bool {
    new.not_after > now || old.not_after <= now
}

#[cfg(test)]
mod tests {
    use skep_model::{LogPosition, Subject};

    use super::*;

    fn names(issued: i64, not_after: i64) -> CertClaims {
        CertClaims {
            subject: Subject {
                node_id: "n1".into(),
                cluster_id: "c1".into(),
                raft_id: 0,
                since: LogPosition::default(),
            },
            issued,
            not_after,
            key: Vec::new(),
        }
    }

    #[test]
    fn a_certificate_is_renewed_after_half_of_its_life_or_more() {
        let day = 86_400;
        let names = names(1_800_000_000, 1_800_000_000 + 90 * day);
        let days = |chance| renewal_delay(&names, chance).as_secs() / day.unsigned_abs();
        assert_eq!((days(0.0), days(1.0), days(7.0)), (45, 72, 72));
    }

    #[test]
    fn valid_certificate_is_not_replaced_by_expired_one() {
        let expired = names(0, 100);
        let valid = names(0, 300);
        assert!(!may_replace(&valid, &expired, 200));
        assert!(may_replace(&expired, &valid, 200));
        assert!(may_replace(&valid, &names(0, 250), 200));
        // By a clock that is far ahead, all certificates have expired.
        assert!(may_replace(&expired, &valid, 400) && may_replace(&valid, &expired, 400));
    }

    fn own(certified: u64, raft_id: Option<u64>, member: bool) -> RoleState {
        RoleState {
            cert_raft_id: certified,
            trust_digest: vec![1],
            is_renewal_due: false,
            raft_id,
            is_raft_member: member,
            stored_raft_id: None,
            has_start_failed: false,
            needs_restart: false,
        }
    }

    fn swarm_item(raft_id: u64) -> SwarmAssignment {
        SwarmAssignment {
            raft_id,
            trust_digest: vec![1],
            ..SwarmAssignment::default()
        }
    }

    #[test]
    fn promotion_and_demotion_steps_are_ordered() {
        let manager = Some(&swarm_item(4)).cloned();
        let up = |own: &RoleState| next_step(own, manager.as_ref());
        assert_eq!(up(&own(0, None, false)), Step::Renew);
        assert_eq!(up(&own(2, None, false)), Step::Renew);
        assert_eq!(up(&own(4, None, false)), Step::Start(4));
        assert_eq!(up(&own(4, Some(4), false)), Step::JoinRaft);
        assert_eq!(up(&own(4, Some(4), true)), Step::Idle);
        assert_eq!(up(&own(4, Some(2), true)), Step::Stop);
        let worker = swarm_item(0);
        let down = |own: &RoleState| next_step(own, Some(&worker));
        assert_eq!(down(&own(4, Some(4), true)), Step::Renew);
        assert_eq!(down(&own(0, Some(4), true)), Step::Stop);
        assert_eq!(down(&own(0, None, false)), Step::Idle);
    }

    #[test]
    fn stored_manager_tries_to_start_before_demotion() {
        let mut own = own(4, None, false);
        own.stored_raft_id = Some(4);
        for assignment in [None, Some(&swarm_item(4)), Some(&swarm_item(0))] {
            assert_eq!(next_step(&own, assignment), Step::Start(4));
        }
        own.has_start_failed = true;
        assert_eq!(next_step(&own, None), Step::Start(4));
        assert_eq!(next_step(&own, Some(&swarm_item(4))), Step::Start(4));
        // The manager was demoted while it was down.
        assert_eq!(next_step(&own, Some(&swarm_item(0))), Step::Renew);
        own.cert_raft_id = 0;
        assert_eq!(next_step(&own, Some(&swarm_item(0))), Step::Stop);
    }

    #[test]
    fn a_manager_whose_disk_was_full_starts_again() {
        let mut own = own(4, Some(4), true);
        own.needs_restart = true;
        assert_eq!(next_step(&own, Some(&swarm_item(4))), Step::Restart);
        (own.needs_restart, own.raft_id, own.stored_raft_id) = (false, None, Some(4));
        assert_eq!(next_step(&own, Some(&swarm_item(4))), Step::Start(4));
    }

    #[test]
    fn new_roots_or_age_trigger_renewal() {
        let mut rotated = swarm_item(0);
        rotated.trust_digest = vec![2];
        assert_eq!(next_step(&own(0, None, false), Some(&rotated)), Step::Renew);
        let mut due = own(4, Some(4), true);
        due.is_renewal_due = true;
        assert_eq!(next_step(&due, None), Step::Renew);
    }

    #[test]
    fn a_node_keeps_its_role_until_it_has_assignments() {
        assert_eq!(next_step(&own(4, Some(4), true), None), Step::Idle);
    }
}
