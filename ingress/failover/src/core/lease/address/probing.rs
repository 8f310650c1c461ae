//! Decides when a node probes whether another host answers for a floating IP, and what follows from the
//! result. Probes are needed after a recovery of the swarm, because stale nodes may have their own holder.
//! They are also needed to hold an address without a majority, because a majority may exist elsewhere.

use std::time::Duration;

use super::Address;
use crate::core::lease::Context;
use crate::core::lease::claiming::rank;
use crate::core::lease_status::Reason;
use crate::core::message::Part;

/// How long the probes must be unanswered before a claim. It far exceeds a failover among stale nodes.
const RECOVERY_WAIT: Duration = Duration::from_secs(2);
/// How long the probes must be unanswered before the first owner takes the address without a majority. It
/// exceeds [`RECOVERY_WAIT`], so that a majority always goes first.
const MINORITY_WAIT: Duration = Duration::from_secs(3);
/// How much longer each further owner waits. Within this time, its probes find a higher-ranked holder.
const MINORITY_RANK_WAIT: Duration = Duration::from_secs(1);

impl Address {
    /// Whether stale nodes may grant the address without this node's observers.
    pub(super) fn is_recovering(&self) -> bool {
        !self.lease.stale_nodes.is_empty()
    }

    /// Returns this address's configuration for each stale node. Only observers send it.
    pub fn configs_for_stale_nodes(&self) -> Vec<(u32, Part)> {
        let lease = &self.lease;
        let is_receiver = |node: &&u32| **node != self.me && lease.observers.contains(&self.me);
        let receivers = lease.stale_nodes.iter().filter(is_receiver);
        receivers
            .map(|node| (*node, Part::Config(lease.clone())))
            .collect()
    }

    /// Whether this node must not claim the address yet. A transfer needs no probes, because they would only
    /// find the node that hands the address over.
    pub(super) fn awaits_probes(&self) -> bool {
        self.is_recovering()
            && self.owner.incoming.is_none()
            && self.conflicts.unanswered_for() < RECOVERY_WAIT
    }

    /// Probes the address if necessary, and gives it up if another host answers.
    pub(super) fn poll_conflicts(&mut self, context: &mut Context<'_>) {
        let holds = self.owner.until().is_some();
        let needs_probes = if holds {
            self.owner.outgoing.is_none() && (self.is_recovering() || self.holds_without_majority())
        } else {
            let is_candidate = self.holder_state.holder.is_none() && self.lease.owners.contains(&self.me);
            is_candidate && (self.is_recovering() || self.may_hold_without_majority(context))
        };
        if !needs_probes {
            self.conflicts.reset();
            return;
        }
        let is_answered = self.conflicts.poll(self.lease.index, context);
        // Without a majority, only the probes protect against a second holder.
        if (is_answered && holds) || (self.conflicts.is_failing() && self.holds_without_majority()) {
            self.give_up(context);
        }
    }

    pub(super) fn holds_without_majority(&self) -> bool {
        self.owner.until().is_some() && self.holder_state.tenure.reason == Reason::NoMajority
    }

    /// Whether this node may hold the address without a majority, if no other host answers for it.
    pub(super) fn may_hold_without_majority(&self, context: &mut Context<'_>) -> bool {
        let index = self.lease.index;
        self.has_seen_majority
            && !self.stopping
            && context.environment.allows_minority(index)
            && context.environment.may_hold(index, true)
    }

    /// Takes the address if this node's claims have failed, and no host has answered for long enough.
    pub(super) fn take_without_majority(&mut self, context: &mut Context<'_>) {
        let Some(rank) = rank(&self.lease, self.me) else {
            return;
        };
        let wait = MINORITY_WAIT + MINORITY_RANK_WAIT * u32::try_from(rank).unwrap_or(u32::MAX);
        if self.owner.until().is_none()
            && self.conflicts.unanswered_for() >= wait
            && self.may_hold_without_majority(context)
        {
            self.owner.extend_without_majority(context.now);
            self.begin_tenure(context);
            self.holder_state.tenure.reason = Reason::NoMajority;
            self.changed = true;
        }
    }
}
