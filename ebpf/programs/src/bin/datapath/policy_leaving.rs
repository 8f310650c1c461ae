//! Enforces network policy on a container's packets to its host or to the outside. `policy.rs` applies the
//! egress rules. This file adds the limits on published ports, and the marks for the node's firewall.

use skep_ebpf_common::{
    CONFINED_MARK, DropReason, OwnAddressFlags, PolicyFlags, PublishedKey, REPLY_ONLY_MARK,
};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::policy_decision::{Decision, LocalEnds};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{OWN_ADDRESSES, RESTRICTED_PORTS, ReadMap};
use crate::policy::{self, reject, report};
use crate::scratch::{NetworkScratch, Scratch, SenderScratch};
use crate::skb::Skb;
use crate::{confined_ports, policy_rules};

global! {
    /// Checks a container's packet to its host or to the outside. Returns [`Verdict::UNDECIDED`] if it may
    /// pass.
    pub fn leaving(skb, scratch) -> Verdict = check_leaving
}

#[inline(always)]
fn check_leaving<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    // Write the fields one by one, because copies of the addresses would take too much stack.
    let (path, headers) = (&mut scratch.policy.path, &scratch.packet.headers);
    path.source_be = headers.source_be;
    path.sender_be = headers.source_be;
    path.destination_be = headers.destination_be;
    path.receiver_be = A::default();
    let closed_to = port_restriction(&scratch.sender, &scratch.network, &scratch.packet.headers);
    if !closed_to.is_empty() {
        policy_rules::load_workloads(scratch, 0);
        let is_audited = !closed_to.intersects(PolicyFlags::CONFINED | PolicyFlags::PROTECTED);
        let decision = Decision::violation(DropReason::RestrictedPort, is_audited);
        if !is_audited {
            return reject(scratch, decision, LocalEnds::SENDER);
        }
        report(scratch, decision, LocalEnds::SENDER);
    }
    let confined = PolicyFlags::CONFINED | PolicyFlags::CONFINED_AUDIT;
    if scratch.sender.policy.intersects(confined) {
        let decision = confined_ports::evaluate_port(scratch);
        if decision != Decision::ALLOW {
            policy_rules::load_workloads(scratch, 0);
            if decision.is_enforced() {
                return reject(scratch, decision, LocalEnds::SENDER);
            }
            report(scratch, decision, LocalEnds::SENDER);
        }
    }
    if scratch.sender.policy.contains(PolicyFlags::CONFINED)
        && policy_rules::is_swarm_address(&scratch.network, &scratch.packet.headers.destination_be.address())
    {
        // Mark every packet, not only the SYN, because conntrack also creates a connection for a forged ACK.
        skb.set_mark(CONFINED_MARK);
    }
    if !scratch.sender.policy.contains(PolicyFlags::EGRESS) {
        return Verdict::UNDECIDED;
    }
    scratch.policy.is_reply_only = 0;
    let verdict = policy::check(scratch, LocalEnds::SENDER);
    if scratch.policy.is_reply_only != 0 {
        skb.set_mark(REPLY_ONLY_MARK);
    }
    verdict
}

/// If the packet is for a published port whose allow list this container must not bypass, returns the
/// flags that say why. The container's node must check this. At the entry node, the packet has a node's
/// source address, and nodes are always allowed.
#[inline(always)]
fn port_restriction<A: Family>(
    sender: &SenderScratch<A>,
    network: &NetworkScratch<A>,
    headers: &Headers<A>,
) -> PolicyFlags {
    let audited = PolicyFlags::CONFINED_AUDIT | PolicyFlags::PROTECTED_AUDIT;
    let scope = sender.policy & (PolicyFlags::CONFINED | PolicyFlags::PROTECTED | audited);
    if scope.is_empty() {
        return PolicyFlags::empty();
    }
    let destination_be = headers.destination_be;
    if destination_be.is_host_placeholder() {
        return scope;
    }
    let mut key = PublishedKey {
        address: destination_be.address(),
        protocol: u16::from(headers.protocol),
        port_be: headers.tuple.destination_port_be,
    };
    if OWN_ADDRESSES
        .read(key.address)
        .is_none_or(|own| !own.flags.contains(OwnAddressFlags::DEDICATED))
    {
        key.address = Default::default();
    }
    let closed_to = RESTRICTED_PORTS
        .read(key)
        .map_or(PolicyFlags::empty(), |closed_to| *closed_to & scope);
    if !closed_to.is_empty() && policy_rules::is_swarm_address(network, &destination_be.address()) {
        closed_to
    } else {
        PolicyFlags::empty()
    }
}
