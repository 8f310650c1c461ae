//! The layout of the maps for network policy. `ebpf/programs/src/bin/datapath/policy.rs` enforces the policy,
//! and `agent/network/src/policy/core/rules.rs` compiles it from labels.
//!
//! Rules name services and stacks by a 64-bit hash, the *identity*. A new task therefore changes no rule, and
//! no numbers have to be allocated.

use crate::Address;
use crate::flow_state::TCP;

const UDP: u8 = 17;
/// The identity of the swarm's default egress rules.
const DEFAULT_SUBJECT: u64 = 1;

bitflags::bitflags! {
    /// The checks that apply to a sender's packets. Also the value of `RESTRICTED_PORTS`.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct PolicyFlags: u32 {
        /// The endpoint has the flag [`crate::EndpointFlags::POLICY`].
        const OVERLAY = 1;
        /// The endpoint has egress rules.
        const EGRESS = 2;
        /// The endpoint has the flag [`WorkloadFlags::CONFINED`]. In a value of `RESTRICTED_PORTS`, the same
        /// bit means that confined endpoints may not connect to that port.
        const CONFINED = 4;
        /// Set on every endpoint while any published port is closed to all containers. In a value of
        /// `RESTRICTED_PORTS`, the same bit marks such a port.
        const PROTECTED = 8;
        /// Like [`Self::CONFINED`], but violations are only reported.
        const CONFINED_AUDIT = 1 << 14;
        /// Like [`Self::PROTECTED`], but violations are only reported.
        const PROTECTED_AUDIT = 1 << 15;
        /// Only in `RESTRICTED_PORTS`: a service publishes the port in host mode, on any node. Confined
        /// endpoints may not connect to it over IPv6.
        const HOST_MODE_PORT = 1 << 16;
    }
}

/// The first port that Linux gives to clients by default (`net.ipv4.ip_local_port_range`).
pub const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The value of `WORKLOADS`: the service that owns an endpoint, and the rules that apply. The key is the same
/// as in `ENDPOINTS`. On a network with policy, every container's endpoint has an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Workload {
    /// The identity of the service or plain container.
    pub service: u64,
    /// The identity of the stack. Equal to `service` outside of a stack.
    pub stack: u64,
    pub flags: WorkloadFlags,
    pub pad: u32,
}

bitflags::bitflags! {
    /// The rules that apply to an endpoint.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    #[repr(transparent)]
    pub struct WorkloadFlags: u32 {
        /// Only the sources in `RULES` may connect to the endpoint.
        const INGRESS_RULES = 1;
        /// The endpoint may connect only to the listed destinations outside its networks. This flag is set
        /// only on the endpoint's own node.
        const EGRESS_RULES = 2;
        /// Violations of the ingress rules are only reported.
        const INGRESS_AUDIT = 4;
        /// Violations of the egress rules are only reported.
        const EGRESS_AUDIT = 1 << 14;
        /// Stacks cannot connect to each other on the endpoint's network.
        const ISOLATED = 8;
        /// Like `ISOLATED`, but violations are only reported.
        const ISOLATED_AUDIT = 16;
        /// The endpoint may open connections to other stacks, even on an `ISOLATED` network.
        const PROXY = 32;
        /// The endpoint is Skep's gateway, to which ingress rules and isolation do not apply.
        const GATEWAY = 64;
        /// Published ports and the gateway treat the container like an outside client. This flag is set only
        /// on the container's own node.
        const CONFINED = 128;
        /// The container would be `CONFINED` if all its rules were enforced. Violations are only reported.
        const CONFINED_AUDIT = 1 << 15;
        /// The container was already running when network policy began to apply to it. Its connections from
        /// before that time may have no entry in the flow table.
        const TRACKED_LATE = 256;
        /// Set together with `TRACKED_LATE`, until user space has added flows for the container's TCP
        /// connections.
        const UNTRACKED_TCP = 512;
        /// The endpoint is a gateway that may connect only to the ports in [`RuleKey::ROUTES`].
        const ROUTES_ONLY = 1 << 16;
        /// The endpoint is on another node, which decides whether it may connect to the gateway. This flag is
        /// set only on isolated networks.
        const REMOTE = 1 << 17;
        /// The endpoint's egress rules are the swarm's default. See [`Workload::egress_subject`].
        const DEFAULT_EGRESS = 1 << 20;
        /// The flags that make the data plane check and track the endpoint's traffic.
        const ANY_POLICY = Self::INGRESS_RULES.bits()
            | Self::EGRESS_RULES.bits()
            | Self::ISOLATED.bits()
            | Self::ISOLATED_AUDIT.bits()
            | Self::CONFINED.bits()
            | Self::CONFINED_AUDIT.bits()
            | Self::ROUTES_ONLY.bits();
    }
}

impl Workload {
    /// Whether any of the flags is set.
    #[inline(always)]
    pub const fn has(&self, flags: WorkloadFlags) -> bool {
        self.flags.intersects(flags)
    }

    /// The identity under which the endpoint's egress rules are stored. All services with the swarm's default
    /// share one copy of it. Resolved addresses always belong to the service itself.
    #[inline(always)]
    pub const fn egress_subject(&self) -> u64 {
        if self.has(WorkloadFlags::DEFAULT_EGRESS) {
            DEFAULT_SUBJECT
        } else {
            self.service
        }
    }
}

/// The key of `RULES`. The value is the allowed [`Ports`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct RuleKey {
    /// The identity of the service that has the rule, or [`Workload::egress_subject`] for an egress rule.
    pub subject: u64,
    /// For an ingress rule, the identity of a service or stack. For an egress rule, the identity of a DNS
    /// pattern, or one of this type's constants. See also [`Self::HOST_PORTS`].
    pub peer: u64,
}

impl RuleKey {
    /// A value of `peer` that matches all public addresses (see [`is_public`]), except the swarm's own.
    pub const INTERNET: u64 = 1;
    /// A value of `peer` that marks a special entry. That entry lists the service's container ports that are
    /// published in host mode. See [`crate::REPLY_ONLY_MARK`].
    pub const HOST_PORTS: u64 = 2;
    /// A value of `peer` that matches the gateway's addresses in overlay networks.
    pub const GATEWAY: u64 = 3;
    /// A value of `peer` whose entry lists the service's ports that the gateway may connect to.
    pub const ROUTES: u64 = 16;
}

/// The max number of port ranges in one rule.
pub const MAX_PORT_RANGES: usize = 16;

/// An inclusive range of ports, in host order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct PortRange {
    pub first: u16,
    pub last: u16,
    /// A combination of [`Self::TCP`], [`Self::UDP`] and [`Self::OTHER`]. 0 marks an unused range.
    pub protocols: u16,
}

impl PortRange {
    pub const TCP: u16 = 1;
    pub const UDP: u16 = 2;
    /// All protocols without ports, such as ICMP.
    pub const OTHER: u16 = 4;
    pub const ALL: Self = Self {
        first: 0,
        last: u16::MAX,
        protocols: Self::TCP | Self::UDP | Self::OTHER,
    };
}

/// A set of ports. The used ranges come first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct Ports {
    /// While a rule changes, its entry holds both the old and the new ranges.
    pub ranges: [PortRange; 2 * MAX_PORT_RANGES],
}

impl Ports {
    /// A bit in `protocols` of the first range. It is no protocol, so it opens no port.
    const EXCLUDED: u16 = 8;

    /// Marks a value of `EGRESS_NETWORKS` whose network lies within an exclusion. Only the value's own ports
    /// are open there: `internet` and DNS names do not apply.
    pub const fn set_excluded(&mut self) {
        self.ranges[0].protocols |= Self::EXCLUDED;
    }

    /// Returns these ports without the flag that [`Self::set_excluded`] sets.
    pub const fn without_exclusion(mut self) -> Self {
        self.ranges[0].protocols &= !Self::EXCLUDED;
        self
    }

    /// See [`Self::set_excluded`].
    #[inline(always)]
    pub const fn is_excluded(&self) -> bool {
        self.ranges[0].protocols & Self::EXCLUDED != 0
    }

    /// Whether the set has this port (host order) of the IP protocol.
    #[inline(always)]
    pub fn contains(&self, protocol: u8, port: u16) -> bool {
        let bit = match protocol {
            TCP => PortRange::TCP,
            UDP => PortRange::UDP,
            _ => PortRange::OTHER,
        };
        let mut ranges = self.ranges.iter().take_while(|range| range.protocols != 0);
        ranges.any(|range| range.protocols & bit != 0 && range.first <= port && port <= range.last)
    }
}

/// A destination of a service's egress traffic. It is the key of `EGRESS_NETWORKS` (a prefix) and of
/// `RESOLVED` (an address).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct EgressKey {
    /// The service's identity. For IPv6 its bits are inverted, so that `::/0` matches no IPv4-mapped address.
    pub subject: u64,
    pub address: Address,
}

impl EgressKey {
    /// The length of the whole key, in bits.
    pub const BITS: u32 = 8 * size_of::<Self>() as u32;

    #[inline(always)]
    pub const fn new(service: u64, address: Address) -> Self {
        let subject = if address.to_v4().is_some() {
            service
        } else {
            !service
        };
        Self { subject, address }
    }
}

/// How long a resolved address stays usable after its last DNS response or packet, in seconds. Many
/// programs cache addresses beyond their TTL (cilium/cilium#14320).
pub const RESOLVED_LIFETIME_S: u32 = 3600;

/// See [`ResolvedValue::patterns`].
pub const RULE_PATTERNS: usize = 8;

/// The value of `RESOLVED`: an address that the node's DNS server has returned to a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct ResolvedValue {
    /// The identities of the DNS patterns whose names resolved to this address. Unused slots are 0. The
    /// allowed ports are looked up in `RULES`, so adding or removing a pattern's rule takes effect at once.
    ///
    /// The first [`RULE_PATTERNS`] slots are for patterns that had a rule at the time of the response. The
    /// others are for patterns that a later rule may have. Both parts start with their newest pattern.
    pub patterns: [u64; 2 * RULE_PATTERNS],
    /// The time after which no new connection is allowed, in seconds of CLOCK_MONOTONIC.
    pub expires_s: u32,
    pub pad: u32,
}

/// The key of `VIOLATIONS`. The value is the number of packets that violated a rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C)]
pub struct ViolationKey {
    /// The identity of the service that opened the connection.
    pub client: u64,
    /// The identity of the service that was called, or 0 for a destination outside the network.
    pub server: u64,
    /// The number of the [`crate::DropReason`].
    pub reason: u32,
    /// 1 if the packets were forwarded, because the rule is in audit mode.
    pub is_audited: u32,
}

/// IPv4 ranges that are not part of the internet (RFC 6890), as address and prefix length. The last entry is
/// Azure's metadata service, which has a public address.
const NOT_PUBLIC: [([u8; 4], u32); 11] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([224, 0, 0, 0], 3),
    ([168, 63, 129, 16], 32),
];
/// The first word of NAT64's well-known prefix, 64:ff9b::/96 (RFC 6052).
const NAT64_BE: u32 = 0x0064_ff9b_u32.to_be();

/// Whether the address is on the internet. Private, shared, link-local and cloud metadata addresses are not.
#[inline(always)]
pub fn is_public(address: Address) -> bool {
    let [first, second, third, last] = address.words_be;
    let is_nat64 = first == NAT64_BE && second == 0 && third == 0;
    if address.to_v4().is_none() && !is_nat64 {
        // Global unicast is 2000::/3.
        return u32::from_be(first) >> 29 == 1;
    }
    let v4 = u32::from_be(last);
    let mut ranges = NOT_PUBLIC.iter();
    !ranges.any(|&(network, length)| (v4 ^ u32::from_be_bytes(network)) >> (32 - length) == 0)
}

const _: () = assert!(size_of::<Workload>() == 24);
const _: () = assert!(size_of::<Ports>() == 192);
const _: () = assert!(size_of::<EgressKey>() == 24);
const _: () = assert!(size_of::<ResolvedValue>() == 136);
const _: () = assert!(size_of::<ViolationKey>() == 24);
