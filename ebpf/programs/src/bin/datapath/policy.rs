//! Enforces network policy on each packet. `policy_rules.rs` decides whether a connection is allowed. This
//! file stores the decision in a flow, so that replies pass and later packets need one lookup.
//!
//! The nodes at both ends check a packet. The sender's node refuses it, so that the client fails at once. The
//! receiver's node drops it silently, in case the sender's node has older rules.

use aya_ebpf::bindings::BPF_NOEXIST;
use skep_ebpf_common::{
    DropReason, FIRST_EPHEMERAL_PORT, FLOW_POLICY, FlowFlags, FlowKey, FlowState, FlowValue, HostAliasValue,
    RuleKey, Sample, ViolationKey, Workload, WorkloadFlags,
};
use skep_ebpf_programs::headers::{
    FORM_ERROR, FORM_LATER_FRAGMENT, Headers, TCP, TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN, UDP,
};
use skep_ebpf_programs::policy_decision::{Decision, LocalEnds};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::flows;
use crate::global_functions::global;
use crate::maps::{INTERFACES, POLICY_GENERATION, ReadMap, VIOLATIONS};
use crate::multicast_replies;
use crate::peer_reset::is_bare_reset;
use crate::policy_rules;
use crate::scratch::{NetworkScratch, Path, Scratch};
use crate::shared::{SharedMap, field};

/// Checks a packet between two endpoints of `scratch.network.vni`. With `is_translated`, the receiver is the
/// destination in `scratch.packet.to`. Returns [`Verdict::UNDECIDED`] if the packet may pass.
#[inline(always)]
pub fn between<A: Family>(scratch: &mut Scratch<A>, local: LocalEnds, is_translated: bool) -> Verdict {
    set_direct_path(scratch, local, u32::from(is_translated));
    check(scratch, local)
}

/// Sets the path of a packet that passes no router container. This is a separate function to save stack.
#[inline(never)]
fn set_direct_path<A: Family>(scratch: &mut Scratch<A>, local: LocalEnds, is_translated: u32) {
    let headers = &scratch.packet.headers;
    // For a packet from another node, use the source that `overlay.rs` has verified. In an ICMP error, that
    // address comes from the quoted packet.
    let source_be = if !local.has_sender() {
        &headers.tuple.source_be
    } else {
        &headers.source_be
    };
    let destination_be = if is_translated == 0 {
        &headers.destination_be
    } else {
        &scratch.packet.to.destination_be
    };
    let path = &mut scratch.policy.path;
    path.source_be = *source_be;
    path.sender_be = *source_be;
    path.destination_be = *destination_be;
    path.receiver_be = *destination_be;
}

/// Tracks a packet from the host to a container with egress rules, so that the container may reply.
#[inline(always)]
pub fn from_host(scratch: &mut Scratch<u32>, alias: &HostAliasValue) -> Verdict {
    let Some(interface) = INTERFACES.read(alias.ifindex) else {
        return Verdict::drop(DropReason::UnknownInterface);
    };
    scratch.network.vni = interface.network;
    scratch.network.gateway_be = alias.gateway_be;
    scratch.policy.path = Path {
        source_be: scratch.packet.headers.source_be,
        destination_be: alias.address_be,
        sender_be: 0,
        receiver_be: alias.address_be,
    };
    check(scratch, LocalEnds::RECEIVER)
}

/// Checks a copy of a multicast packet along `scratch.policy.path`. Returns [`Verdict::UNDECIDED`] if it may
/// pass. Creates no flow, because the copies of one packet could evict the flows of many connections.
#[inline(always)]
pub fn check_copy<A: Family>(scratch: &mut Scratch<A>) -> Verdict {
    scratch.policy.pattern = 0;
    let decision = policy_rules::evaluate(scratch, 0);
    if decision.is_enforced() {
        return reject(scratch, decision, LocalEnds::SENDER);
    }
    report(scratch, decision, LocalEnds::SENDER);
    Verdict::UNDECIDED
}

global! {
    /// Checks a packet along `scratch.policy.path`. Returns [`Verdict::UNDECIDED`] if it may pass. Overwrites
    /// `scratch.packet.key` and `scratch.packet.value`.
    pub fn check(scratch, local: LocalEnds) -> Verdict = check_packet
}

#[inline(always)]
fn check_packet<A: Family>(scratch: &mut Scratch<A>, local: LocalEnds) -> Verdict {
    scratch.packet.read_clock();
    // Read the policy's generation (a change counter) before the rules. If the rules change in between, the
    // flow stores the old generation, and its next packet is evaluated again.
    scratch.policy.generation = POLICY_GENERATION.get(0).copied().unwrap_or(0);
    let direction = set_key(
        &mut scratch.packet.key,
        &scratch.network,
        &scratch.packet.headers,
        &scratch.policy.path,
    );
    scratch.policy.direction = u32::from(direction.bits());
    let Some(found) = flows::find(&scratch.packet.key, FLOW_POLICY) else {
        return check_untracked(scratch, local);
    };
    let flow = found.flow;
    let is_reply = field!(flow.flags).get() != direction;
    if is_request(&scratch.packet.headers) && (is_reply || flow.is_closed()) {
        return check_untracked(scratch, local);
    }
    scratch.policy.role = if is_reply { Sample::REPLY } else { Sample::REQUEST };
    // An address from a DNS rule must not expire while it is in use. One renewal per second is enough.
    if field!(flow.last_seen_s).get() != scratch.packet.now_s && !is_reply && !flow.is_closed() {
        policy_rules::renew_address(scratch);
    }
    if flow.decision().generation() != scratch.policy.generation {
        scratch.policy.pattern = flow.decision().pattern();
        let decision = policy_rules::evaluate(scratch, u32::from(is_reply)).for_open_flow();
        if !decision.is_enforced() {
            let generation = generation_for(scratch, decision);
            flow.set_decision(generation, scratch.policy.pattern);
            if !is_reply {
                report(scratch, decision, local);
            }
        } else if flow.is_closed() {
            return reject(scratch, decision, local);
        } else if !is_bare_reset(&scratch.packet.headers) {
            // The changed rules forbid the connection. Only one reset may still pass, which closes the flow.
            // As long as the flow exists, the other packets of both directions are rejected.
            return reject(scratch, decision, local).with_peer_reset();
        } else {
            mark_forbidden_reset(scratch);
        }
    }
    record_packet(scratch, found, u32::from(is_reply));
    Verdict::UNDECIDED
}

/// Records an allowed packet in its flow. This is a separate function to save stack.
#[inline(never)]
fn record_packet<A: Family>(scratch: &Scratch<A>, found: flows::Found, is_reply: u32) {
    if is_reply != 0 {
        flows::touch_reverse(&scratch.packet, found);
    } else {
        if found.flow.decision().pattern() != 0 || scratch.policy.path.receiver_be.is_none() {
            found
                .flow
                .update_state(|state| infer_reply_state(&scratch.packet.headers, state));
        }
        flows::touch_forward(&scratch.packet, found);
    }
}

/// The generation that a flow stores with `decision`. An audited violation gets an outdated one, so that each
/// request is evaluated and reported, just as enforcement would refuse each.
#[inline(always)]
fn generation_for<A: Family>(scratch: &Scratch<A>, decision: Decision) -> u32 {
    scratch
        .policy
        .generation
        .wrapping_sub(u32::from(decision.is_audited()))
}

/// Infers the server's state in a flow from a segment that the client sends. The server is outside the swarm,
/// and the data plane does not see its segments. Without this function, the connection would never count as
/// established. It would lose its flow while it is idle, and could break when the resolved address expires.
#[inline(always)]
fn infer_reply_state<A: Family>(headers: &Headers<A>, flow: &mut FlowValue) {
    let flags = headers.tcp_flags;
    if flags & (TCP_SYN | TCP_ACK) == TCP_ACK && !flow.forward.contains(FlowState::SEEN) {
        flow.forward |= FlowState::SEEN;
        flow.reverse |= FlowState::SEEN;
    }
    if flags & TCP_FIN != 0 {
        flow.reverse |= FlowState::FIN;
    }
}

/// Sets a key that is the same for both directions. Returns [`FlowFlags::REVERSED`] if the packet's source is
/// the key's `server`.
#[inline(always)]
fn set_key<A: Family>(
    key: &mut FlowKey,
    network: &NetworkScratch<A>,
    headers: &Headers<A>,
    path: &Path<A>,
) -> FlowFlags {
    let tuple = &headers.tuple;
    let source = (&path.source_be, tuple.source_port_be);
    let destination = (&path.destination_be, tuple.destination_port_be);
    // The end with the higher port is usually the client.
    let rank = |end: (&A, u16)| u64::from(u16::from_be(end.1)) << 32 | u64::from(end.0.digest_be());
    let (client, server, direction) = if rank(source) >= rank(destination) {
        (source, destination, FlowFlags::empty())
    } else {
        (destination, source, FlowFlags::REVERSED)
    };
    // Write the fields one by one, because the stack has no space for a copy of the key.
    key.network = network.vni;
    key.protocol = headers.protocol;
    key.kind = FLOW_POLICY;
    key.pad = 0;
    key.client = client.0.address();
    key.client_port_be = client.1;
    key.server = server.0.address();
    key.server_port_be = server.1;
    direction
}

/// Whether the packet can never be a reply.
#[inline(always)]
fn is_request<A: Family>(headers: &Headers<A>) -> bool {
    if headers.protocol == TCP {
        return headers.opens();
    }
    headers.protocol == A::ICMP && headers.form != FORM_LATER_FRAGMENT && headers.icmp_type != A::ECHO_REPLY
}

global! {
    /// Checks a packet that belongs to no flow, and creates a flow if the packet may open one.
    fn check_untracked(scratch, local: LocalEnds) -> Verdict = evaluate_and_track
}

#[inline(always)]
fn evaluate_and_track<A: Family>(scratch: &mut Scratch<A>, local: LocalEnds) -> Verdict {
    scratch.policy.pattern = 0;
    let decision = policy_rules::evaluate(scratch, 0);
    if decision != Decision::ALLOW {
        if is_untracked_reply(scratch, decision, local) || multicast_replies::is_reply(scratch, local) {
            scratch.policy.role = Sample::REPLY;
            return Verdict::UNDECIDED;
        }
        if decision.is_enforced() {
            return reject_untracked(scratch, decision, local);
        }
        report(scratch, decision, local);
    }
    if !starts_flow(
        &scratch.packet.headers,
        &scratch.policy.path,
        &scratch.policy.client,
    ) {
        if scratch.packet.headers.opens() {
            scratch.policy.role = Sample::REQUEST;
        }
        return Verdict::UNDECIDED;
    }
    scratch.policy.role = Sample::FIRST_REQUEST;
    let generation = generation_for(scratch, decision);
    policy_rules::renew_address(scratch);
    scratch.packet.value = FlowValue {
        flags: FlowFlags::from_bits_retain(scratch.policy.direction as u8),
        ..FlowValue::default()
    };
    scratch
        .packet
        .value
        .set_decision(generation, scratch.policy.pattern);
    if flows::create(&mut scratch.packet, FLOW_POLICY) {
        Verdict::UNDECIDED
    } else {
        Verdict::drop(DropReason::FlowTableFull)
    }
}

/// Whether to create a flow for an allowed packet, with the packet's sender as the client. A TCP connection
/// that is already open gets a flow too, if its ports or a VIP show that the sender is the client.
#[inline(always)]
fn starts_flow<A: Family>(headers: &Headers<A>, path: &Path<A>, client: &Workload) -> bool {
    if headers.form == FORM_ERROR || headers.form == FORM_LATER_FRAGMENT {
        return false;
    }
    match headers.protocol {
        TCP if headers.opens() => true,
        TCP => {
            headers.tcp_flags & (TCP_RST | TCP_FIN) == 0
                && (is_client_and_server(headers.tuple.source_port_be, headers.tuple.destination_port_be)
                    || is_for_vip(headers, path))
        }
        protocol if protocol == A::ICMP => headers.icmp_type == A::ECHO_REQUEST,
        // A datagram from a server port to an ephemeral port may be a reply. With `TRACKED_LATE`, the request
        // may have arrived before policy applied to the container. Such a reply must not create a flow,
        // because the rules may forbid the request.
        _ => {
            !client.has(WorkloadFlags::TRACKED_LATE)
                || !is_client_and_server(headers.tuple.destination_port_be, headers.tuple.source_port_be)
        }
    }
}

#[inline(always)]
fn is_client_and_server(client_port_be: u16, server_port_be: u16) -> bool {
    u16::from_be(client_port_be) >= FIRST_EPHEMERAL_PORT
        && u16::from_be(server_port_be) < FIRST_EPHEMERAL_PORT
}

/// Whether a container has sent the packet to a VIP.
#[inline(always)]
fn is_for_vip<A: Family>(headers: &Headers<A>, path: &Path<A>) -> bool {
    path.destination_be != headers.destination_be && !path.sender_be.is_none()
}

/// Whether the packet is probably a reply in an allowed connection that has no flow entry. This is checked
/// when the rules do not let the sender open a connection. `decision` is the result for the packet's own
/// direction.
#[inline(always)]
fn is_untracked_reply<A: Family>(scratch: &mut Scratch<A>, decision: Decision, local: LocalEnds) -> bool {
    let headers = &scratch.packet.headers;
    let path = &scratch.policy.path;
    let is_egress = decision.violates(DropReason::EgressRule);
    let is_tcp_reply = headers.protocol == TCP && !headers.opens();
    if path.receiver_be.is_none() {
        // The packet may be a reply from a host-mode port. The data plane never sees the requests to such a
        // port, so the node's conntrack must confirm the reply.
        let port = u32::from(u16::from_be(headers.tuple.source_port_be));
        let can_reply = is_egress && (is_tcp_reply || headers.protocol == UDP);
        scratch.policy.rule = RuleKey {
            subject: scratch.policy.client.service,
            peer: RuleKey::HOST_PORTS,
        };
        let is_reply = can_reply && policy_rules::has_port(scratch, port);
        scratch.policy.is_reply_only = u32::from(is_reply && decision.is_enforced());
        return is_reply;
    }
    // Allowing the segment is safe, because it cannot open a connection. Its source port proves nothing,
    // because servers also listen on ephemeral ports, such as gRPC's 50051.
    if !is_tcp_reply
        || u16::from_be(headers.tuple.destination_port_be) < FIRST_EPHEMERAL_PORT
        || is_for_vip(headers, path)
        || !may_be_older(scratch, decision, local)
    {
        return false;
    }
    if !policy_rules::evaluate(scratch, 1).is_enforced() {
        return true;
    }
    // `evaluate` has swapped the client's and the server's workloads. Swap them back, because the caller
    // reports the violation for the packet's own direction.
    policy_rules::load_workloads(scratch, 0);
    false
}

/// Whether the packet may belong to a connection that was opened before policy applied to the container (flag
/// `UNTRACKED_TCP`). Only the container's own node knows that flag, so other nodes assume that it is set.
#[inline(always)]
fn may_be_older<A: Family>(scratch: &Scratch<A>, decision: Decision, local: LocalEnds) -> bool {
    let policy = &scratch.policy;
    if decision.violates(DropReason::EgressRule) {
        policy.path.destination_be == policy.path.receiver_be
            && policy.client.has(WorkloadFlags::UNTRACKED_TCP)
    } else {
        !local.has_receiver() || policy.server.has(WorkloadFlags::UNTRACKED_TCP)
    }
}

global! {
    /// Rejects a packet without a flow. If its connection may be older than the policy, resets both ends.
    fn reject_untracked(scratch, decision: Decision, local: LocalEnds) -> Verdict = reject_or_pass_reset
}

#[inline(always)]
fn reject_or_pass_reset<A: Family>(
    scratch: &mut Scratch<A>,
    decision: Decision,
    local: LocalEnds,
) -> Verdict {
    // No reset goes to the outside, because a container could send data in its sequence number.
    if scratch.policy.path.receiver_be.is_none() || !may_be_older(scratch, decision, local) {
        return reject(scratch, decision, local);
    }
    if is_bare_reset(&scratch.packet.headers) {
        mark_forbidden_reset(scratch);
        return Verdict::UNDECIDED;
    }
    reject(scratch, decision, local).with_peer_reset()
}

/// Marks a reset that passes against the rules as a reply. As a request, it would make `skep flows --suggest`
/// propose a rule for the forbidden connection.
#[inline(always)]
fn mark_forbidden_reset<A: Family>(scratch: &mut Scratch<A>) {
    scratch.policy.role = Sample::REPLY;
}

#[inline(always)]
pub fn reject<A: Family>(scratch: &mut Scratch<A>, decision: Decision, local: LocalEnds) -> Verdict {
    // If an endpoint has no entry in `WORKLOADS` yet, the entry will arrive soon. In that case, drop the
    // packet silently, so that the client retransmits instead of failing.
    let is_refused = local.has_sender() && decision != Decision::deny(DropReason::UnknownWorkload);
    if is_refused {
        count(scratch, decision);
    }
    decision.verdict(is_refused)
}

/// Reports a violation of a rule in audit mode. Only the sender's node reports it, so that the violation is
/// counted once.
#[inline(always)]
pub fn report<A: Family>(scratch: &mut Scratch<A>, decision: Decision, local: LocalEnds) {
    if decision != Decision::ALLOW && local.has_sender() {
        // Keep the first violation, at which enforcement would stop.
        if scratch.policy.audited == 0 {
            scratch.policy.audited = decision.reason_number() as u8;
        }
        count(scratch, decision);
    }
}

global! {
    fn count(scratch, decision: Decision) -> u32 = count_violation
}

#[inline(always)]
fn count_violation<A: Family>(scratch: &mut Scratch<A>, decision: Decision) -> u32 {
    scratch.policy.violation = ViolationKey {
        client: scratch.policy.client.service,
        server: scratch.policy.server.service,
        reason: decision.reason_number(),
        is_audited: u32::from(decision.is_audited()),
    };
    let key = &scratch.policy.violation;
    match VIOLATIONS.shared(key) {
        Some(packets) => packets.set(packets.get() + 1),
        // The insert fails only if another CPU has just inserted the key.
        None => VIOLATIONS.insert(key, &1, u64::from(BPF_NOEXIST)).unwrap_or(()),
    }
    0
}
