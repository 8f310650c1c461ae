//! Decides whether network policy allows a connection. `docs/guides/network-policy.md` describes the rules,
//! and `policy.rs` applies the decision to packets.

use aya_ebpf::maps::lpm_trie::Key;
use skep_ebpf_common::{
    Address, DropReason, EgressKey, RESOLVED_LIFETIME_S, RuleKey, Workload, WorkloadFlags, is_public,
};
use skep_ebpf_programs::policy_decision::Decision;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{
    EGRESS_NETWORKS, LOCAL_ADDRESSES, NODE_ADDRESSES, OWN_ADDRESSES, RESOLVED, RULES, ReadMap, WORKLOADS,
};
use crate::scratch::{NetworkScratch, Scratch};
use crate::shared::{SharedMap, field};
use crate::transmit::endpoint_key;

/// A result of [`allows_egress`]: an exclusion closes the destination, so no DNS name may open it.
const EXCLUDED: u32 = 2;

global! {
    /// Copies the workloads at the ends of `scratch.policy.path` to `client` and `server`. The client is the
    /// sender, or the receiver if `is_reply` is 1. An end that is not an endpoint gets a zeroed workload.
    /// Returns `false` if an endpoint has no workload yet.
    pub fn load_workloads(scratch, is_reply: u32) -> bool = copy_workloads
}

#[inline(always)]
fn copy_workloads<A: Family>(scratch: &mut Scratch<A>, is_reply: u32) -> bool {
    let policy = &mut scratch.policy;
    let (sender, receiver) = if is_reply == 0 {
        (&mut policy.client, &mut policy.server)
    } else {
        (&mut policy.server, &mut policy.client)
    };
    let has_sender = copy_workload(scratch.network.vni, policy.path.sender_be, sender);
    copy_workload(scratch.network.vni, policy.path.receiver_be, receiver) && has_sender
}

#[inline(always)]
fn copy_workload<A: Family>(network: u32, address_be: A, to: &mut Workload) -> bool {
    *to = Workload::default();
    if address_be.is_none() {
        return true;
    }
    let Some(workload) = WORKLOADS.read(endpoint_key(network, address_be)) else {
        return false;
    };
    *to = *workload;
    true
}

global! {
    /// Evaluates the connection from the packet's sender to its receiver, or the opposite connection if
    /// `is_reply` is 1. On entry, `scratch.policy.pattern` is the DNS pattern that has allowed the connection
    /// so far, or 0. This function updates that field.
    pub fn evaluate(scratch, is_reply: u32) -> Decision = evaluate_connection
}

#[inline(always)]
fn evaluate_connection<A: Family>(scratch: &mut Scratch<A>, is_reply: u32) -> Decision {
    if !load_workloads(scratch, is_reply) {
        return Decision::deny(DropReason::UnknownWorkload);
    }
    let path = &scratch.policy.path;
    let tuple = &scratch.packet.headers.tuple;
    let (address_be, endpoint_be, port_be) = if is_reply == 0 {
        (path.destination_be, path.receiver_be, tuple.destination_port_be)
    } else {
        (path.source_be, path.sender_be, tuple.source_port_be)
    };
    let port = u32::from(u16::from_be(port_be));
    // The server is outside the network if it is not an endpoint, or is behind a router container.
    let is_outside = address_be != endpoint_be;
    scratch.policy.destination = EgressKey::new(scratch.policy.client.service, address_be.address());
    let client = &scratch.policy.client;
    let egress_violation =
        Decision::violation(DropReason::EgressRule, client.has(WorkloadFlags::EGRESS_AUDIT));
    let has_egress_rules = client.has(WorkloadFlags::EGRESS_RULES);
    let mut egress = Decision::ALLOW;
    if has_egress_rules && is_outside {
        let found = allows_egress(scratch, port);
        if found == EXCLUDED || (found == 0 && !allows_by_name(scratch, port)) {
            egress = egress_violation;
        }
    }
    // Through the HTTP gateway, a client could reach every service that has an HTTP route, and so bypass its
    // own restrictions. A restricted client therefore needs an egress rule that names the gateway.
    if scratch.policy.server.has(WorkloadFlags::GATEWAY) {
        // That rule overrides the network's isolation. Only the client's node knows it.
        if scratch.policy.client.has(WorkloadFlags::REMOTE)
            || (has_egress_rules
                && allows(
                    scratch,
                    scratch.policy.client.egress_subject(),
                    RuleKey::GATEWAY,
                    port,
                ))
        {
            return egress;
        }
        if has_egress_rules {
            egress = egress_violation;
        }
        let client = &scratch.policy.client;
        if client.has(WorkloadFlags::CONFINED | WorkloadFlags::CONFINED_AUDIT)
            && !client.has(WorkloadFlags::PROXY)
        {
            let is_audited = !client.has(WorkloadFlags::CONFINED);
            egress = egress.stricter(Decision::violation(DropReason::Isolated, is_audited));
        }
    }
    egress.stricter(evaluate_ingress(scratch, port))
}

global! {
    /// Applies the server's ingress rules, and the isolation of the network.
    fn evaluate_ingress(scratch, port: u32) -> Decision = ingress_decision
}

#[inline(always)]
fn ingress_decision<A: Family>(scratch: &mut Scratch<A>, port: u32) -> Decision {
    let client = &scratch.policy.client;
    let server = &scratch.policy.server;
    let is_between_endpoints = client.service != 0 && server.service != 0;
    if !is_between_endpoints || client.service == server.service {
        return Decision::ALLOW;
    }
    if client.has(WorkloadFlags::GATEWAY) {
        let subject = server.service;
        if client.has(WorkloadFlags::ROUTES_ONLY) && !allows(scratch, subject, RuleKey::ROUTES, port) {
            return Decision::deny(DropReason::NotRouted);
        }
        return Decision::ALLOW;
    }
    let mut decision = Decision::ALLOW;
    if server.has(WorkloadFlags::INGRESS_RULES) {
        // A matching ingress rule overrides the network's isolation: it admits even a client from another
        // stack.
        let subject = server.service;
        if allows(scratch, subject, scratch.policy.client.service, port)
            || allows(scratch, subject, scratch.policy.client.stack, port)
        {
            return Decision::ALLOW;
        }
        decision = Decision::violation(
            DropReason::IngressRule,
            scratch.policy.server.has(WorkloadFlags::INGRESS_AUDIT),
        );
    }
    let client = &scratch.policy.client;
    let server = &scratch.policy.server;
    let flags = client.flags | server.flags;
    let is_isolated = flags.intersects(WorkloadFlags::ISOLATED | WorkloadFlags::ISOLATED_AUDIT);
    if !is_isolated || client.stack == server.stack || client.has(WorkloadFlags::PROXY) {
        return decision;
    }
    decision.stricter(Decision::violation(
        DropReason::Isolated,
        !flags.contains(WorkloadFlags::ISOLATED),
    ))
}

global! {
    /// Returns 1 if a network or `internet` in the client's egress rules allows `scratch.policy.destination`.
    /// Otherwise returns [`EXCLUDED`] or 0.
    fn allows_egress(scratch, port: u32) -> u32 = find_egress_rule
}

#[inline(always)]
fn find_egress_rule<A: Family>(scratch: &mut Scratch<A>, port: u32) -> u32 {
    scratch.policy.prefix = Key::new(EgressKey::BITS, scratch.policy.destination);
    // Replace the key's subject, and keep its inversion for IPv6.
    let client = &scratch.policy.client;
    scratch.policy.prefix.data.subject =
        scratch.policy.destination.subject ^ client.service ^ client.egress_subject();
    if let Some(ports) = EGRESS_NETWORKS.get(&scratch.policy.prefix) {
        if ports.contains(scratch.packet.headers.protocol, port as u16) {
            return 1;
        }
        if ports.is_excluded() {
            return EXCLUDED;
        }
    }
    let is_allowed = allows(
        scratch,
        scratch.policy.client.egress_subject(),
        RuleKey::INTERNET,
        port,
    );
    let address = &scratch.policy.destination.address;
    u32::from(is_allowed && is_public(*address) && !is_swarm_address(&scratch.network, address))
}

global! {
    /// Whether a DNS name in the client's egress rules has resolved to `scratch.policy.destination`.
    fn allows_by_name(scratch, port: u32) -> bool = find_pattern
}

#[inline(always)]
fn find_pattern<A: Family>(scratch: &mut Scratch<A>, port: u32) -> bool {
    let subject = scratch.policy.client.egress_subject();
    // An open connection stays allowed after its resolved address expires, but not after its rule is removed.
    if scratch.policy.pattern != 0 && allows(scratch, subject, scratch.policy.pattern, port) {
        return true;
    }
    let Some(resolved) = RESOLVED.read(&scratch.policy.destination) else {
        return false;
    };
    if resolved.expires_s < scratch.packet.now_s {
        return false;
    }
    for at in 0..resolved.patterns.len() {
        let pattern = resolved.patterns[at];
        if pattern != 0 && allows(scratch, subject, pattern, port) {
            scratch.policy.pattern = pattern;
            return true;
        }
    }
    false
}

global! {
    /// Extends the lifetime of the packet's destination in `RESOLVED`, even if it has expired. The packet
    /// must come from the client of a flow. Always returns 0.
    pub fn renew_address(scratch) -> u32 = extend_lifetime
}

#[inline(always)]
fn extend_lifetime<A: Family>(scratch: &mut Scratch<A>) -> u32 {
    let path = &scratch.policy.path;
    if path.destination_be == path.receiver_be {
        return 0;
    }
    let Some(client) = WORKLOADS.read(endpoint_key(scratch.network.vni, path.sender_be)) else {
        return 0;
    };
    scratch.policy.destination = EgressKey::new(client.service, path.destination_be.address());
    if let Some(resolved) = RESOLVED.shared(&scratch.policy.destination) {
        let until_s = scratch.packet.now_s + RESOLVED_LIFETIME_S;
        field!(resolved.expires_s).update(|expires_s| *expires_s = until_s.max(*expires_s));
    }
    0
}

#[inline(always)]
fn allows<A: Family>(scratch: &mut Scratch<A>, subject: u64, peer: u64, port: u32) -> bool {
    scratch.policy.rule = RuleKey { subject, peer };
    has_port(scratch, port)
}

global! {
    /// Whether the entry `scratch.policy.rule` exists, and has this port of the packet's protocol.
    pub fn has_port(scratch, port: u32) -> bool = look_up_port
}

#[inline(always)]
fn look_up_port<A: Family>(scratch: &mut Scratch<A>, port: u32) -> bool {
    let ports = RULES.read(&scratch.policy.rule);
    ports.is_some_and(|ports| ports.contains(scratch.packet.headers.protocol, port as u16))
}

/// Whether the address belongs to a node, is a floating IP, or stands for the container's host.
#[inline(always)]
pub fn is_swarm_address<A: Family>(network: &NetworkScratch<A>, address: &Address) -> bool {
    A::of(address) == network.gateway_be
        || NODE_ADDRESSES.read(address).is_some()
        || LOCAL_ADDRESSES.read(address).is_some()
        || OWN_ADDRESSES.read(address).is_some()
}
