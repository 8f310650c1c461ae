//! The JSON of `floating-ip`, `ingress`, `dns`, `net`, `flows` and `swarm encrypt-all`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_model::api::{dns, ingress, net, policy};

use super::define::{Time, documents, enums, list, non_empty, views};

enums! {
    enum HookState(ingress::HookState) { NoHook, Checking, Moving, Assigned, Failed }
}

documents! {
    struct Isolation {
        /// Whether any network is isolated.
        on: bool,
        rules: Vec<Rule>,
    }
}

views! {
    struct FloatingIp(ip: ingress::FloatingIpStatus) {
        /// The address, without a prefix length.
        address: String,
        /// Null if no node holds the address.
        active_node: Option<String>,
        /// When `active_node` last changed.
        since: Option<Time> = ip.since.as_ref().map(Time::from_rfc3339),
        /// Why `active_node` changed.
        reason: Option<String>,
        /// The node that held it before.
        previous: Option<String>,
        /// The nodes that may hold it, in order of preference.
        owners: Vec<String>,
        /// Null if no node has a floating IP hook.
        provider: Option<Provider> = ip.provider.as_ref().map(Into::into),
    }

    /// The state of a floating IP at the cloud provider.
    struct Provider(provider: ingress::ProviderInfo) {
        state: HookState = provider.state.into(),
        /// The hook's output or error. May be empty.
        detail: String,
    }

    struct FloatingIpSettings(ip: ingress::FloatingIpInfo) {
        /// In CIDR notation.
        address: String,
        /// Null if each node chooses the interface.
        interface: Option<String> = non_empty(&ip.interface),
        constraints: Vec<String>,
        allow_minority: bool,
        /// The nodes that may hold the address, in order of preference.
        owners: Vec<String>,
        /// The nodes that vote on who holds it.
        observers: Vec<String>,
        /// The node to which a user moved it.
        moved_to: Option<String> = non_empty(&ip.moved_to),
        /// The services that are published only on this address.
        services: Vec<String>,
    }

    struct AllowLists(lists: ingress::AllowLists) {
        /// The networks of the clients that may connect by default, or the single entry `all`.
        allow: Vec<String>,
        /// The services with a list of their own.
        services: Vec<ServiceAllowList> = list(&lists.services),
    }

    struct ServiceAllowList(service: ingress::ServiceAllowList) {
        service: String,
        allow: Vec<String>,
    }

    struct Ban(ban: ingress::BanInfo) {
        /// In CIDR notation.
        network: String,
        /// Null if the ban is permanent.
        expires_at: Option<Time> = ban.expires_at.as_ref().map(Time::from_rfc3339),
    }

    struct Ipv6(status: ingress::Ipv6Status) {
        /// Whether published ports accept IPv6 clients by default.
        on: bool = status.enabled,
        /// All services with a port in the routing mesh.
        services: Vec<ServiceIpv6> = list(&status.services),
    }

    struct ServiceIpv6(service: ingress::ServiceIpv6) {
        service: String,
        on: bool = service.enabled,
    }

    struct Zones(zones: dns::ZoneList) {
        zones: BTreeSet<String>,
        nodes: Vec<ZoneServer> = list(&zones.nodes),
    }

    struct ZoneServer(server: dns::ZoneServer) {
        node: String,
        /// The addresses on which the node serves the zones.
        addresses: Vec<IpAddr>,
        /// Why it cannot use other addresses.
        problems: Vec<String>,
    }

    struct Drops(drops: net::Drops) {
        /// Only the reasons for which this node has dropped packets.
        drops: Vec<DropCount> = list(&drops.drops),
        /// Why the counters cannot be read.
        error: Option<String>,
    }

    struct DropCount(count: net::DropCount) {
        /// The name of the reason, such as `no_backend`.
        reason: String,
        packets: u64,
        meaning: String,
    }

    struct Capacity(capacity: net::FlowTables) {
        tables: Vec<FlowTable> = list(&capacity.tables),
        /// Why the tables cannot be read.
        error: Option<String>,
    }

    struct FlowTable(table: net::FlowTable) {
        /// `established`, `waiting_published`, `waiting_containers` or `finished`, as in the metric `skep_flows`.
        table: String,
        /// The number of entries.
        used: u64,
        limit: u32,
        /// The kernel memory of the table.
        bytes: u64,
        /// For a table of waiting flows: how many new flows found it full, and may have lost their response.
        overflows: Option<u64>,
    }

    struct Tunnel(tunnel: net::Tunnel) {
        up: bool,
        error: Option<String> = tunnel.error.clone().flatten(),
        /// This node's public keys in base64. There are two during a rotation.
        keys: Vec<String>,
        peers: Vec<TunnelPeer> = list(&tunnel.peers),
    }

    struct TunnelPeer(peer: net::TunnelPeer) {
        hostname: String,
        address: String,
    }

    struct DirectPaths(status: net::DirectPaths) {
        on: bool,
        paths: Vec<Path> = list(&status.paths),
        /// Why paths are missing.
        warnings: Vec<String>,
    }

    /// How packets go from one node to another.
    struct Path(path: net::PathInfo) {
        from: String,
        to: String,
        /// The kinds of traffic, such as `IPv4, routing mesh`.
        traffic: String,
        /// Whether the packets go without VXLAN.
        direct: bool,
        reason: String,
    }

    struct Encryption(status: net::Encryption) {
        /// Whether all networks are encrypted.
        on: bool = status.always,
        /// Whether unencrypted traffic between public addresses causes no warning.
        allow_public: bool,
        /// The names of the unencrypted networks.
        unencrypted: Vec<String>,
    }

    struct Policy(policy: policy::PolicyList) {
        rules: Vec<Rule> = list(&policy.rules),
    }

    /// A label of network policy.
    struct Rule(rule: policy::PolicyEntry) {
        /// The kind of object that has the label: `network`, `service` or `swarm`.
        kind: String,
        /// The name of that object. For the swarm, it is `(default)`.
        name: String,
        label: String,
        /// The label's value, or the proxies of an isolated network.
        allows: String,
        /// Whether the rule only reports what it would refuse.
        audit: bool,
        /// The services and stacks in `allows` that do not exist.
        unmatched: BTreeSet<String>,
    }

    struct Egress(egress: policy::EgressList) {
        /// The swarm's default rules, or `all`.
        allow: String,
        /// Whether the default only reports what it would refuse.
        audit: bool,
        /// The services with rules of their own.
        services: Vec<Rule> = list(&egress.services),
        /// The services to which the default cannot apply.
        unfiltered: Vec<UnfilteredService> = list(&egress.unfiltered),
    }

    struct UnfilteredService(service: policy::UnfilteredService) {
        service: String,
        reason: String,
    }

    /// The packets of one connection, in one direction, within about a second.
    struct Flow(flow: skep_model::Flow) {
        /// The time of the last packet.
        at: Time = Time::from_nanos(flow.at),
        /// The node that saw the packets.
        node: String,
        from: FlowEnd = (&flow.from).into(),
        to: FlowEnd = (&flow.to).into(),
        /// `tcp`, `udp`, `icmp`, `dns` for a query, or the number of another protocol.
        protocol: String,
        /// The overlay network. Empty for published ports.
        network: String,
        /// The drop reason, such as `no_backend`. Empty if the packets were not dropped.
        dropped: String,
        /// Whether nothing listens on the port.
        refused: bool,
        /// The rule of network policy that the packets violate, or empty. If `dropped` is empty, the rule
        /// only reports.
        rule: String,
        /// An estimate from samples. This field and `bytes` are 0 with `--since`.
        packets: u64,
        bytes: u64,
    }

    /// The source or the destination of a flow. A string is empty if its value is unknown.
    struct FlowEnd(end: skep_model::FlowEnd) {
        // The history stores clients outside the swarm with the unspecified address.
        address: String = match end.address.parse::<IpAddr>() {
            Ok(address) if address.is_unspecified() => String::new(),
            _ => end.address.clone(),
        },
        /// 0 if the port is unknown, or the protocol has none.
        port: u16,
        /// The external DNS name that the sender resolved to the address, or the name in a query.
        name: String,
        service: String,
        /// The name of a task, such as `web.3`, or of a plain container.
        task: String,
        node: String,
    }
}
