//! Decides when a node probes whether another host answers for a floating IP, and what follows from the
//! result. Probes are needed after a recovery of the swarm, because stale nodes may have their own holder.
//! They are also needed to hold an address without a majority, because a majority may exist elsewhere.

use std::time::Duration;

use super::Address;
use crate::core::lease::Context;
use crate::core::lease::claiming::rank;
use crate::core::lease::conflicts::PROBE_INTERVAL;
use crate::core::lease_status::Reason;
use crate::core::message::Part;

/// How long the probes must be unanswered before a claim. It far exceeds a failover among stale nodes.
const RECOVERY_WAIT: Duration = Duration::from_secs(2);
/// How long the probes must be unanswered before the first owner takes the address without a majority. It
/// exceeds [`RECOVERY_WAIT`], so that a majority always goes first.
const MINORITY_WAIT: Duration = Duration::from_secs(3);
/// How much longer each further owner waits. Within this time, its probes find a higher-ranked holder.
const MINORITY_RANK_WAIT: Duration = Duration::from_secs(1);
/// How often the holder of a recovered address probes when no stale node is left. These probes are
/// broadcasts, and last until the user ends them.
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl Address {
    /// Whether a claim needs unanswered probes first. Without stale nodes, that is so only after a conflict,
    /// so that an ordinary failover stays fast.
    fn probes_before_claim(&self) -> bool {
        self.is_recovering() || (self.lease.is_recovered && self.conflicts.is_known())
    }

    /// Returns the report for other nodes, if another host answers this node's probes.
    pub fn conflict_report(&self) -> Option<Part> {
        let index = self.lease.index;
        self.conflicts.is_found().then_some(Part::Conflict { index })
    }

    /// Handles another node's report of a conflict. If a third node holds the address, then that holder has
    /// answered.
    pub(super) fn on_conflict(&mut self, from: u32, context: &mut Context<'_>) {
        if self.holder_state.holder.is_none_or(|holder| holder == from) {
            self.changed |= !self.conflicts.is_known();
            self.holder_state
                .end(Reason::GaveUp, context.environment.unix_ms());
            self.conflicts.record(context.now);
        }
    }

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
        self.probes_before_claim()
            && self.owner.incoming.is_none()
            && self.conflicts.unanswered_for() < RECOVERY_WAIT
    }

    /// Probes the address if necessary, and gives it up if another host answers.
    pub(super) fn poll_conflicts(&mut self, context: &mut Context<'_>) {
        let was_known = self.conflicts.is_known();
        self.conflicts.expire(context.now);
        let holds = self.owner.until().is_some();
        let is_answered = match self.probe_interval(context) {
            Some(interval) => self.conflicts.poll(self.lease.index, interval, context),
            None => {
                self.conflicts.reset();
                false
            }
        };
        self.changed |= self.conflicts.is_known() != was_known;
        // Without a majority, only the probes protect against a second holder.
        if (is_answered && holds) || (self.conflicts.is_failing() && self.holds_without_majority()) {
            self.give_up(context);
        }
    }

    /// How often this node must probe the address. `None` if it need not.
    fn probe_interval(&self, context: &mut Context<'_>) -> Option<Duration> {
        if self.owner.until().is_none() {
            let is_candidate = self.holder_state.holder.is_none() && self.lease.owners.contains(&self.me);
            let probes =
                is_candidate && (self.probes_before_claim() || self.may_hold_without_majority(context));
            probes.then_some(PROBE_INTERVAL)
        } else if self.owner.outgoing.is_some() {
            None
        } else if self.is_recovering() || self.holds_without_majority() {
            Some(PROBE_INTERVAL)
        } else {
            self.lease.is_recovered.then_some(SLOW_PROBE_INTERVAL)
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
