//! Runs the timed actions for one floating IP. Expires leases, claims the address if it is free, and repeats
//! hand-over offers. Gives up the address if this node may not keep it. `core/lease/claiming.rs` has the
//! waiting times and ranks.

use std::time::Duration;

use super::{Address, RELEASE_INTERVAL, fingerprint};
use crate::core::detector::FailureDetector;
use crate::core::lease::claiming::{Decision, RENEW_INTERVAL, RETRY_INTERVAL, is_one_of_two};
use crate::core::lease::{Context, LEASE};
use crate::core::lease_status::Reason;
use crate::core::message::{Claim, Part};

/// How long a silent holder is remembered by nodes that are neither owners nor observers. Such nodes receive
/// no claims, only an announcement from the holder once per second.
const HOLDER_TTL: Duration = Duration::from_secs(3);
/// How often a transfer is resent until its target responds.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(20);

impl Address {
    /// Runs the actions that are due.
    pub fn poll(&mut self, context: &mut Context<'_>) {
        self.expire(context);
        self.resend_release(context.now);
        self.poll_transfer(context.now);
        self.poll_conflicts(context);
        if self.owner.until().is_none() {
            self.campaign(context);
            self.deliver_to_self(context);
            self.take_without_majority(context);
        }
        // Check again, because this node's vote on its own claim may just have completed the majority. A new
        // holder announces itself at once.
        if self.owner.until().is_some() {
            self.hold(context);
        }
        self.deliver_to_self(context);
    }

    /// When [`Address::poll`] has something to do next.
    pub fn next_due(&self, detector: &FailureDetector) -> Option<Duration> {
        let mut due = Vec::new();
        due.extend(self.releasing.map(|(_, _, at)| at));
        if let Some(until) = self.owner.until() {
            due.push(until);
            due.push(match self.owner.outgoing {
                Some(outgoing) => outgoing.retry.min(outgoing.deadline),
                None => self.owner.next,
            });
        } else {
            due.extend(self.lapses_at());
            due.extend(self.owner.incoming.map(|incoming| incoming.until));
            due.extend(self.candidate_at(detector));
        }
        due.into_iter().min()
    }

    /// When this node may next claim the address as a candidate.
    fn candidate_at(&self, detector: &FailureDetector) -> Option<Duration> {
        if self.stopping {
            return None;
        }
        let lapsed = self.holder_state.lapsed();
        self.owner.candidate_at(&self.lease, self.me, lapsed, detector)
    }

    /// When the known holder times out.
    fn lapses_at(&self) -> Option<Duration> {
        self.holder_state.holder?;
        let lease = &self.lease;
        let receives_claims = lease.owners.contains(&self.me) || lease.observers.contains(&self.me);
        let age = if receives_claims { LEASE } else { HOLDER_TTL };
        Some(self.holder_state.last_seen + age)
    }

    fn expire(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        if self.owner.until().is_some_and(|until| until <= now) {
            self.owner.lose();
            self.conflicts.reset();
            self.owner.free_at = now;
            self.owner.next = now;
            self.holder_state
                .end(Reason::LeaseEnded, context.environment.unix_ms());
            self.changed = true;
        }
        if self.owner.until().is_none() && self.lapses_at().is_some_and(|at| at <= now) {
            self.holder_state
                .end(Reason::LeaseEnded, context.environment.unix_ms());
            self.changed = true;
        }
        if self.owner.incoming.is_some_and(|incoming| incoming.until <= now) {
            self.owner.incoming = None;
        }
    }

    fn resend_release(&mut self, now: Duration) {
        let Some((number, left, _)) = self.releasing.filter(|(_, _, at)| *at <= now) else {
            return;
        };
        for to in self.recipients() {
            self.send_release(to, number);
        }
        self.releasing = (left > 1).then_some((number, left.saturating_sub(1), now + RELEASE_INTERVAL));
    }

    /// Resends a pending transfer, or aborts it after its deadline.
    fn poll_transfer(&mut self, now: Duration) {
        let Some(outgoing) = self.owner.outgoing.as_mut() else {
            return;
        };
        if outgoing.deadline <= now {
            self.owner.abort_transfer(now);
            return;
        }
        if now < outgoing.retry {
            return;
        }
        outgoing.retry = now + TRANSFER_INTERVAL;
        let to = outgoing.to;
        let transfer = Part::Transfer {
            index: self.lease.index,
            number: self.owner.number,
            to,
        };
        // Send the configuration first, because the receiving node may not know yet that it may hold the
        // address.
        self.send_config(to);
        self.outbox.push((to, transfer.clone()));
        let observers = self.lease.observers.iter().filter(|observer| **observer != to);
        self.outbox
            .extend(observers.map(|observer| (*observer, transfer.clone())));
    }

    /// Renews, transfers or releases the lease that this node holds.
    fn hold(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        if self.owner.outgoing.is_some() || now < self.owner.next {
            return;
        }
        let index = self.lease.index;
        let is_owner = self.lease.owners.contains(&self.me);
        let must_leave = self.stopping || !is_owner || !context.environment.may_hold(index, false);
        let decision = if self.holds_without_majority() {
            // A transfer is impossible, because the receiving node would need a majority.
            if must_leave || !self.may_hold_without_majority(context) {
                Decision::GiveUp
            } else {
                self.owner.extend_without_majority(now);
                self.changed = true;
                Decision::Keep
            }
        } else if self.owner.is_announced {
            self.owner
                .decision(&self.lease, self.me, must_leave, context.detector, now)
        } else {
            // This node has just become the holder. Send one claim as the holder before any transfer or
            // release, because the previous holder waits for that claim to learn who holds the address now.
            self.owner.is_announced = true;
            Decision::Keep
        };
        match decision {
            Decision::Transfer(to) if must_leave || self.owner.may_transfer(now) => {
                self.owner.begin_transfer(to, now);
                self.poll_transfer(now);
            }
            Decision::GiveUp => self.give_up(context),
            Decision::Keep | Decision::Transfer(_) => {
                // Renew at multiples of `RENEW_INTERVAL`, so that the claims for several addresses share one
                // datagram.
                let elapsed = now.as_nanos() % RENEW_INTERVAL.as_nanos();
                let left = RENEW_INTERVAL - Duration::from_nanos(u64::try_from(elapsed).unwrap_or(0));
                self.owner.next = now + left.max(RETRY_INTERVAL);
                self.claim(context, LEASE / 2);
            }
        }
    }

    /// Claims the address if it is free.
    fn campaign(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        if self.candidate_at(context.detector).is_none_or(|at| now < at) {
            return;
        }
        self.owner.next = now + RETRY_INTERVAL;
        if !self.awaits_probes() && context.environment.may_hold(self.lease.index, false) {
            self.claim(context, LEASE);
        }
    }

    /// Sends a claim. This node's own vote is enough if there are only two observers, the other observer has
    /// been silent for at least `silence`, and this node is still connected.
    fn claim(&mut self, context: &mut Context<'_>, silence: Duration) {
        let now = context.now;
        let lease = &self.lease;
        let other = lease.observers.iter().find(|observer| **observer != self.me);
        self.owner.alone = is_one_of_two(lease, self.me)
            && other.is_some_and(|other| context.detector.silence(*other, now) >= silence)
            && context.environment.may_hold(lease.index, true);
        self.owner.claim(now);
        let tenure = self.own_tenure();
        for to in self.recipients() {
            let claim = Claim {
                index: self.lease.index,
                epoch: self.lease.epoch,
                observers: fingerprint(&self.lease),
                number: self.owner.number,
                renews: self.owner.has_grant_of(to, now),
                tenure,
            };
            self.outbox.push((to, Part::Claim(claim)));
        }
    }
}
