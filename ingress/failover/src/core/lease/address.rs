//! Handles other nodes' messages about one floating IP, such as claims, hand-overs and releases.
//! `address/timers.rs` handles the passing of time, and `claiming.rs` has the waiting times.
//! `address/probing.rs` decides when other hosts must not answer for the address.

mod probing;
mod timers;

use std::collections::BTreeSet;
use std::time::Duration;

use super::claiming::{IncomingTransfer, Owner, RANK_WAIT, RETRY_INTERVAL, is_better, rank};
use super::conflicts::ConflictDetector;
use super::environment::Context;
use super::granting::{LEASE, Observer};
use super::holder_state::HolderState;
use crate::core::lease_status::{LeaseStatus, Reason};
use crate::core::message::{Claim, ClaimResponse, Part, Tenure, Verdict};
use crate::core::probe_spec::Lease;

/// The interval at which a release message is repeated. It is sent three times in all.
const RELEASE_INTERVAL: Duration = Duration::from_millis(20);
/// The max number of owners (nodes that may hold the address) in a configuration that nodes pass to each
/// other. Nodes get a configuration with more owners only from the managers.
const MAX_GOSSIPED_OWNERS: usize = 128;

/// This node's state for one floating IP.
#[derive(Debug)]
pub struct Address {
    me: u32,
    lease: Lease,
    stopping: bool,
    observer: Observer,
    owner: Owner,
    holder_state: HolderState,
    conflicts: ConflictDetector,
    /// Whether this run of the agent has seen a holder with a majority. Until then, the configuration may
    /// come from an old cache.
    has_seen_majority: bool,
    /// A release to resend: the claim's number, the remaining repeats, and the time of the next one.
    releasing: Option<(u64, u8, Duration)>,
    pub outbox: Vec<(u32, Part)>,
    changed: bool,
}

impl Address {
    pub fn new(me: u32, lease: Lease, started: Duration, now: Duration, stopping: bool) -> Self {
        Self {
            me,
            lease,
            stopping,
            observer: Observer::new(started, now),
            owner: Owner::new(now + LEASE),
            holder_state: HolderState::new(now),
            conflicts: ConflictDetector::default(),
            has_seen_majority: false,
            releasing: None,
            outbox: Vec::new(),
            changed: true,
        }
    }

    /// Adopts the configuration if its epoch is newer.
    pub fn adopt(&mut self, lease: &Lease, now: Duration) {
        if lease.epoch <= self.lease.epoch {
            return;
        }
        let was_observer = self.lease.observers.contains(&self.me);
        if !was_observer && lease.observers.contains(&self.me) {
            self.observer.appoint(now);
        }
        self.lease = lease.clone();
        if self.is_recovering() && self.owner.until().is_none() {
            // Grants for claims that were sent without a probe must not add up to a majority of the new
            // observers.
            self.owner.withdraw();
        }
        // The owners' ranking may have changed, so forget which nodes recently refused or released the
        // address.
        self.owner.clear_backoffs();
        self.owner.next = now;
    }

    pub fn stop(&mut self) {
        self.stopping = true;
        self.owner.next = Duration::ZERO;
    }

    pub fn status(&self) -> LeaseStatus {
        let mut status = self.holder_state.status();
        if status.holder.is_none() && self.conflicts.is_known() {
            status.reason = Reason::Conflict;
        }
        status
    }

    pub fn own_until(&self) -> Option<Duration> {
        self.owner.until()
    }

    /// Whether this node has offered the address to `node` since it last renewed its own lease.
    pub fn has_handed_to(&self, node: u32) -> bool {
        self.owner.has_handed_to(node)
    }

    /// Returns this node's tenure as the holder. `None` if it is not the holder, or is transferring the
    /// address.
    pub fn own_tenure(&self) -> Option<Tenure> {
        let holds = self.owner.until().is_some() && self.owner.outgoing.is_none();
        holds.then_some(self.holder_state.tenure)
    }

    pub fn mark_changed(&mut self) {
        self.changed = true;
    }

    pub fn take_changed(&mut self) -> Option<LeaseStatus> {
        std::mem::take(&mut self.changed).then(|| self.status())
    }

    pub fn receive(&mut self, from: u32, part: &Part, context: &mut Context<'_>) {
        match part {
            Part::Claim(claim) => self.on_claim(from, claim, context),
            Part::ClaimResponse(response) => self.on_response(from, response, context),
            Part::Transfer { number, to, .. } => self.on_transfer(from, *number, *to, context),
            Part::Refuse { .. } => self.on_refuse(from, context.now),
            Part::Release { number, .. } => self.on_release(from, *number, context),
            Part::Holder { tenure, .. } => self.on_holder(from, tenure, context.now),
            Part::Conflict { .. } => self.on_conflict(from, context),
            Part::Config(lease) => self.adopt(lease, context.now),
            Part::Suspected(_) | Part::Withdrawn { .. } => {}
        }
        self.deliver_to_self(context);
    }

    /// Handles the messages that this node has addressed to itself.
    fn deliver_to_self(&mut self, context: &mut Context<'_>) {
        while let Some(at) = self.outbox.iter().position(|(to, _)| *to == self.me) {
            let (_, part) = self.outbox.remove(at);
            match part {
                Part::Claim(claim) => self.on_claim(self.me, &claim, context),
                Part::ClaimResponse(response) => self.on_response(self.me, &response, context),
                Part::Transfer { number, to, .. } => {
                    self.observer.transfer(self.me, number, to, context.now);
                }
                Part::Release { number, .. } => self.observer.release(self.me, number, context.now),
                _ => {}
            }
        }
    }

    fn on_claim(&mut self, from: u32, claim: &Claim, context: &mut Context<'_>) {
        let now = context.now;
        if claim.epoch < self.lease.epoch {
            self.send_config(from);
        }
        if from != self.me {
            match &claim.tenure {
                Some(tenure) => self.on_holder(from, tenure, now),
                None => self.defer_to(from, now),
            }
        }
        let is_observer = self.lease.observers.contains(&self.me);
        let verdict = if claim.observers != fingerprint(&self.lease) {
            // The claimant has a different set of observers than this node, so this node's grant must not
            // count towards the claimant's majority.
            Verdict::OtherObservers
        } else if is_observer {
            let is_owner = rank(&self.lease, from).is_some();
            let is_one_of_two = self.lease.observers.len() == 2;
            self.observer.decide(from, claim, is_owner, is_one_of_two, now)
        } else {
            return;
        };
        let response = ClaimResponse {
            index: self.lease.index,
            number: claim.number,
            epoch: self.lease.epoch,
            verdict,
            term: self.holder_state.tenure.term,
            holder: self.holder_state.holder,
        };
        self.outbox.push((from, Part::ClaimResponse(response)));
    }

    fn on_response(&mut self, from: u32, response: &ClaimResponse, context: &mut Context<'_>) {
        let now = context.now;
        if response.epoch < self.lease.epoch {
            self.send_config(from);
        }
        let holds = self.owner.until().is_some();
        self.holder_state.confirm(response.holder, response.term, now);
        self.owner.seen_term = self.owner.seen_term.max(response.term);
        match response.verdict {
            Verdict::Granted => self.on_grant(from, response.number, context),
            Verdict::Denied { to, left } => {
                self.owner.record_denial(from);
                let Some(to) = to.filter(|_| !holds && self.owner.incoming.is_none()) else {
                    return;
                };
                if response.holder == Some(to) {
                    // The address has a holder, even if that node's answers do not arrive here.
                    self.conflicts.reset();
                }
                let is_better = is_better(&self.lease, to, self.me);
                if response.holder == Some(to) || (is_better && self.owner.defers(now)) {
                    self.suspend_campaign(now + left, now);
                    // Notify `to` that this node has withdrawn its claim, so that `to` retries at once.
                    self.send_release(to, self.owner.number);
                }
            }
            Verdict::OtherObservers => self.owner.record_denial(from),
        }
    }

    fn on_grant(&mut self, from: u32, number: u64, context: &mut Context<'_>) {
        let now = context.now;
        if self.owner.outgoing.is_some() {
            return;
        }
        let was_holder = self.owner.until().is_some();
        let is_extended = self.owner.record_grant(from, number, &self.lease, self.me, now);
        if self.holds_without_majority() && self.owner.has_majority(&self.lease, self.me, now) {
            let tenure = &mut self.holder_state.tenure;
            tenure.reason = tenure.previous.map_or(Reason::FirstHolder, Reason::LeaseEnded);
            self.changed = true;
        }
        if !is_extended {
            return;
        }
        self.has_seen_majority = true;
        self.changed = true;
        if !was_holder {
            self.begin_tenure(context);
        }
    }

    /// Records that this node has become the holder.
    fn begin_tenure(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let handed_by = self.owner.incoming.take().map(|incoming| incoming.by);
        if handed_by.is_some() {
            // The previous holder may answer for the address until its lease expires.
            self.conflicts.pause_until(now + LEASE);
        }
        // The previous holder released or lost the address, so do not hand it back at once.
        let previous_holder = handed_by
            .or(self.holder_state.lapsed())
            .or(self.holder_state.holder);
        if let Some(previous_holder) = previous_holder
            && previous_holder != self.me
        {
            self.owner.back_off_from(previous_holder, now);
        }
        // Choose a term that is higher than any term that the granting observers have reported.
        let known_term = self.holder_state.tenure.term;
        let term = known_term.max(self.owner.seen_term).saturating_add(1);
        self.holder_state
            .begin(self.me, term, handed_by, context.environment.unix_ms(), now);
        // Send the next claim at once. It announces that this node is the new holder.
        self.owner.next = now;
        self.releasing = None;
        self.conflicts.resolve();
        self.owner.end_candidacy();
    }

    /// Releases the address without a transfer.
    fn give_up(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        self.owner.lose();
        self.conflicts.reset();
        self.broadcast_release(now);
        self.holder_state
            .end(Reason::GaveUp, context.environment.unix_ms());
        self.owner.free_at = now;
        self.owner.next = now + RETRY_INTERVAL;
        self.changed = true;
    }

    /// Stops claiming the address for a while if `from` is a higher-ranked candidate.
    fn defer_to(&mut self, from: u32, now: Duration) {
        let is_candidate = self.owner.until().is_none() && self.owner.incoming.is_none();
        if is_candidate && is_better(&self.lease, from, self.me) && self.owner.defers(now) {
            self.suspend_campaign(self.owner.free_at.max(now + RANK_WAIT), now);
        }
    }

    /// Releases the grants that this node has received, and delays its next claim.
    fn suspend_campaign(&mut self, until: Duration, now: Duration) {
        self.owner.free_at = until;
        self.owner.incoming = None;
        if self.owner.withdraw() {
            self.observer.release(self.me, self.owner.number, now);
            for observer in self.lease.observers.clone() {
                self.send_release(observer, self.owner.number);
            }
        }
    }

    /// Handles another node's announcement that it holds the address.
    fn on_holder(&mut self, from: u32, tenure: &Tenure, now: Duration) {
        let has_majority = tenure.reason != Reason::NoMajority;
        self.has_seen_majority |= has_majority;
        if self.owner.until().is_some() {
            let is_transferee = self.has_handed_to(from);
            let yields = match (self.holds_without_majority(), has_majority) {
                (true, true) => true,
                (false, false) => false,
                (false, true) if self.lease.observers.len() != 2 => {
                    tenure.term > self.holder_state.tenure.term
                }
                _ => is_better(&self.lease, from, self.me),
            };
            if !is_transferee && !yields {
                if tenure.term >= self.holder_state.tenure.term {
                    self.holder_state.tenure.term = tenure.term.saturating_add(1);
                    self.owner.next = now;
                    self.changed = true;
                }
                return;
            }
            self.owner.lose();
            self.changed = true;
            if !is_transferee {
                self.broadcast_release(now);
            }
            // Forget the recorded holder, so that `from` is accepted as the holder regardless of its term.
            self.holder_state.holder = None;
        }
        let before = self.holder_state.status();
        if self.holder_state.learn(from, tenure, now) {
            self.changed |= self.holder_state.status() != before;
            self.conflicts.resolve();
            self.owner.wait_until(now + LEASE);
            self.owner.end_candidacy();
            self.suspend_campaign(self.owner.free_at, now);
        }
    }

    fn on_transfer(&mut self, from: u32, number: u64, to: u32, context: &mut Context<'_>) {
        let now = context.now;
        self.observer.transfer(from, number, to, now);
        if to != self.me || self.owner.until().is_some() {
            return;
        }
        let index = self.lease.index;
        let is_eligible = rank(&self.lease, self.me).is_some() && !self.stopping;
        if !is_eligible || !context.environment.may_hold(index, false) {
            self.outbox.push((from, Part::Refuse { index }));
            return;
        }
        if self.owner.incoming.is_none() {
            self.owner.next = now;
        }
        self.owner.incoming = Some(IncomingTransfer {
            by: from,
            until: now + LEASE,
        });
    }

    fn on_refuse(&mut self, from: u32, now: Duration) {
        if self.owner.outgoing.is_some_and(|outgoing| outgoing.to == from) {
            self.owner.abort_transfer(now);
        }
    }

    fn on_release(&mut self, from: u32, number: u64, context: &mut Context<'_>) {
        self.observer.release(from, number, context.now);
        if self.owner.until().is_none() {
            self.owner.next = context.now;
        }
        if self.holder_state.holder == Some(from) {
            self.holder_state
                .end(Reason::GaveUp, context.environment.unix_ms());
            self.owner.free_at = context.now;
            self.changed = true;
        }
    }

    fn send_config(&mut self, to: u32) {
        if self.lease.owners.len() <= MAX_GOSSIPED_OWNERS && to != self.me {
            self.outbox.push((to, Part::Config(self.lease.clone())));
        }
    }

    fn send_release(&mut self, to: u32, number: u64) {
        let index = self.lease.index;
        self.outbox.push((to, Part::Release { index, number }));
        // Without the report, the next owner would claim the address at once.
        if let Some(report) = self.conflict_report() {
            self.outbox.push((to, report));
        }
    }

    fn broadcast_release(&mut self, now: Duration) {
        let number = self.owner.number;
        for to in self.recipients() {
            self.send_release(to, number);
        }
        self.observer.release(self.me, number, now);
        self.releasing = Some((number, 2, now + RELEASE_INTERVAL));
    }

    /// Returns the nodes to which claims are sent. The observers vote on a claim. The other possible owners
    /// learn from it that they must wait. The previous holder learns that it must step down.
    fn recipients(&self) -> BTreeSet<u32> {
        let lease = &self.lease;
        let previous_holder = self.holder_state.tenure.previous;
        let all = lease.observers.iter().chain(&lease.owners).copied();
        all.chain(previous_holder)
            .chain(self.holder_state.holder)
            .collect()
    }
}

/// Identifies a set of observers (FNV-1a over the sorted indexes).
fn fingerprint(lease: &Lease) -> u64 {
    let observers: BTreeSet<u32> = lease.observers.iter().copied().collect();
    let bytes = observers.into_iter().flat_map(u32::to_be_bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
