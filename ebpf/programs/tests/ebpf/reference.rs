//! A reference implementation of the eBPF programs' verdicts on IPv4 packets. `malformed.rs` uses it to check
//! random packets. It works on whole tables and packets, and shares no code with the programs.
//!
//! The programs may have evicted a flow or fragment in the meantime, so the result is a set of possible
//! verdicts.

mod direct_paths;
mod peer_mesh;

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use skep_ebpf_loader::*;

use crate::lab::{Lab, MESH, RESOLVER, node_address};
use crate::packets::{ICMP, TCP, UDP};

const IGMP: u8 = 2;
/// VNI of mesh packets on their first hop.
const MESH_VNI: u32 = 1;
/// UDP port of VXLAN.
const TUNNEL_PORT: u16 = 4789;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Flow {
    protocol: u8,
    source: Ipv4Addr,
    source_port: u16,
    destination: Ipv4Addr,
    destination_port: u16,
}

/// An IPv4 packet, as its headers describe it.
struct Packet {
    /// The packet's own addresses.
    source: Ipv4Addr,
    destination: Ipv4Addr,
    /// The tuple that a packet of its flow has in this direction.
    flow: Flow,
    /// Set for an ICMP error about a TCP or UDP packet.
    is_error: bool,
    /// Set for any ICMP error.
    has_error_type: bool,
    /// Set only for an unfragmented packet.
    is_echo_request: bool,
    tcp_flags: u8,
    id: u16,
    /// Protocol of the packet itself.
    carried: u8,
    /// In bytes.
    offset: usize,
    more: bool,
    dont_fragment: bool,
    length: usize,
    headers: usize,
    /// The number of bytes that are present from the transport header on.
    transport: usize,
}

impl Packet {
    fn read(frame: &[u8]) -> Option<Self> {
        let ip = frame.get(14..)?;
        let word = |bytes: &[u8], at: usize| Some(u16::from_be_bytes([*bytes.get(at)?, *bytes.get(at + 1)?]));
        let address = |bytes: &[u8], at: usize| {
            let octets: [u8; 4] = bytes.get(at..at + 4)?.try_into().ok()?;
            Some(Ipv4Addr::from(octets))
        };
        ip.get(19)?;
        let header = usize::from(ip[0] & 15) * 4;
        let length = usize::from(word(ip, 2)?);
        let fragment = word(ip, 6)?;
        let offset = usize::from(fragment & 0x1fff) * 8;
        if ip[0] >> 4 != 4 || header < 20 || length < header || offset + length - header > 65_535 {
            return None;
        }
        let source = address(ip, 12)?;
        let destination = address(ip, 16)?;
        let transport = ip.get(header..).unwrap_or_default();
        let mut packet = Self {
            source,
            destination,
            flow: Flow {
                protocol: ip[9],
                source,
                source_port: 0,
                destination,
                destination_port: 0,
            },
            is_error: false,
            has_error_type: false,
            is_echo_request: false,
            tcp_flags: 0,
            id: word(ip, 4)?,
            carried: ip[9],
            offset,
            more: fragment & 0x2000 != 0,
            dont_fragment: fragment & 0x4000 != 0,
            length,
            headers: header,
            transport: transport.len(),
        };
        if offset > 0 {
            return Some(packet);
        }
        match ip[9] {
            TCP => {
                packet.tcp_flags = *transport.get(13)?;
                packet.headers += usize::from(transport[12] >> 4) * 4;
            }
            UDP => packet.headers += 8,
            ICMP => {
                transport.get(7)?;
                packet.headers += 8;
                packet.is_echo_request = transport[0] == 8 && !packet.more;
                packet.has_error_type = [3, 11, 12].contains(&transport[0]);
                if packet.has_error_type {
                    if packet.more {
                        return None;
                    }
                    packet.read_cause(transport.get(8..)?, word, address)?;
                }
                return Some(packet);
            }
            _ => return Some(packet),
        }
        packet.flow.source_port = word(transport, 0)?;
        packet.flow.destination_port = word(transport, 2)?;
        Some(packet)
    }

    /// Parses the packet that an ICMP error quotes. That packet went in the other direction.
    fn read_cause(
        &mut self,
        cause: &[u8],
        word: impl Fn(&[u8], usize) -> Option<u16>,
        address: impl Fn(&[u8], usize) -> Option<Ipv4Addr>,
    ) -> Option<()> {
        cause.get(19)?;
        let header = usize::from(cause[0] & 15) * 4;
        let is_first_fragment = word(cause, 6)? & 0x1fff == 0;
        if cause[0] >> 4 != 4 || header < 20 || !is_first_fragment || ![TCP, UDP].contains(&cause[9]) {
            return Some(());
        }
        self.flow = Flow {
            protocol: cause[9],
            source: address(cause, 16)?,
            source_port: word(cause, header + 2)?,
            destination: address(cause, 12)?,
            destination_port: word(cause, header)?,
        };
        self.is_error = true;
        Some(())
    }

    fn opens(&self) -> bool {
        let first = self.flow.protocol == TCP && self.tcp_flags & 0x12 == 2;
        !self.is_error && (first || self.flow.protocol == UDP)
    }

    /// Returns whether enough of the packet is present to update its checksum.
    fn can_be_translated(&self) -> bool {
        let needed = match self.carried {
            _ if self.offset > 0 => 0,
            TCP => 18,
            UDP => 8,
            _ => 0,
        };
        self.transport >= needed
    }

    fn is_too_big(&self, segment: u32, mtu: u32) -> bool {
        if segment > 0 {
            return segment as usize + self.headers > mtu as usize;
        }
        self.dont_fragment && self.length > mtu as usize
    }

    fn is_for_node_port(&self) -> bool {
        let flow = &self.flow;
        let is_harmless_error = self.is_error
            && flow.source == self.source
            && !is_node_port(flow.protocol, flow.destination, flow.source_port);
        is_node_port(flow.protocol, flow.destination, flow.destination_port)
            || self.has_error_type && is_node(self.destination) && !is_harmless_error
    }

    fn is_from_node_port(&self) -> bool {
        is_node_port(self.flow.protocol, self.flow.source, self.flow.source_port)
    }

    fn invalid_reason(&self) -> Option<DropReason> {
        let is_martian = |address: Ipv4Addr| address.is_loopback() || address.octets()[0] == 0;
        if self.carried == TCP && (8..20).contains(&self.offset) {
            Some(DropReason::OverlappingFragment)
        } else if is_martian(self.source) || is_martian(self.destination) || self.source.octets()[0] >= 224 {
            Some(DropReason::Martian)
        } else if self.source == self.destination {
            Some(DropReason::Land)
        } else if self.flow.destination != self.destination {
            Some(DropReason::MisdirectedError)
        } else {
            None
        }
    }
}

fn is_node(address: Ipv4Addr) -> bool {
    [node_address(1), node_address(2)].contains(&address)
}

fn is_node_port(protocol: u8, address: Ipv4Addr, port: u16) -> bool {
    match protocol {
        UDP => port == TUNNEL_PORT || (port == 7946 && is_node(address)),
        TCP => port == 2377 && is_node(address),
        _ => false,
    }
}

/// The first node's view, and what it may remember.
pub struct Reference {
    tables: Tables,
    uplink: u32,
    host: u32,
    vxlan: u32,
    opened: HashSet<Flow>,
    /// Flows of published ports as the task sees them.
    served: HashSet<Flow>,
    /// The clients whose flows entered the mesh on the second node.
    remote_clients: HashSet<Ipv4Addr>,
    fragments: HashMap<FragmentId, HashSet<(u16, u16)>>,
}

type Allowed = Vec<Verdict>;
/// Network, source, destination, identification, protocol.
type FragmentId = (u32, Ipv4Addr, Ipv4Addr, u16, u8);

fn drop(reason: DropReason) -> Allowed {
    vec![Verdict::Drop(reason)]
}

fn redirect(how: Redirect, ifindex: u32) -> Verdict {
    Verdict::Redirect {
        how,
        ifindex,
        vni: 0,
        remote: 0,
    }
}

fn v4(address: IpAddr) -> Ipv4Addr {
    match address {
        IpAddr::V4(address) => address,
        IpAddr::V6(_) => unreachable!("IPv4 only"),
    }
}

impl Reference {
    pub fn new(lab: &Lab) -> Self {
        Self {
            tables: lab.tables_of(0),
            uplink: lab.nodes[0].uplink,
            host: lab.nodes[0].config.host_ifindex,
            vxlan: lab.nodes[0].config.vxlan_ifindex,
            opened: HashSet::new(),
            served: HashSet::new(),
            remote_clients: HashSet::new(),
            fragments: HashMap::new(),
        }
    }

    pub fn decide(&mut self, program: Program, ifindex: u32, frame: &[u8], segment: u32) -> Allowed {
        let ethertype = u16::from_be_bytes([frame[12], frame[13]]);
        match (program, ethertype) {
            (Program::Container, 0x0800) => self.container(ifindex, frame, segment),
            (Program::Container, 0x0806) => self.container_arp(ifindex, frame),
            (Program::Uplink, 0x0800) => self.uplink(frame, segment),
            (Program::Uplink, _) => vec![Verdict::Pass],
            (Program::Host, 0x0800) => self.host(frame, segment),
            (Program::Host, 0x0806) => self.host_arp(frame),
            _ => drop(DropReason::UnsupportedProtocol),
        }
    }

    /// Returns the VNI of an address, if the container behind the interface has that address.
    fn owned(&self, ifindex: u32, address: Ipv4Addr) -> Option<u32> {
        let local = |entry: &&EndpointEntry| entry.local.is_some_and(|local| local.ifindex == ifindex);
        let container = self.tables.endpoints.iter().find(local)?.local?.container;
        let mut own = self
            .tables
            .endpoints
            .iter()
            .filter(|entry| entry.local.is_some_and(|local| local.container == container));
        own.find(|entry| v4(entry.address) == address)
            .map(|entry| entry.vni)
    }

    fn endpoint(&self, vni: u32, address: Ipv4Addr) -> Option<&EndpointEntry> {
        let mut endpoints = self.tables.endpoints.iter();
        endpoints.find(|entry| entry.vni == vni && v4(entry.address) == address)
    }

    fn has_mac(&self, ifindex: u32, mac: &[u8]) -> bool {
        mac[..2] == [0x02, 0x42]
            && self
                .owned(ifindex, Ipv4Addr::new(mac[2], mac[3], mac[4], mac[5]))
                .is_some()
    }

    fn container_arp(&self, ifindex: u32, frame: &[u8]) -> Allowed {
        let Some(arp) = frame.get(14..42).filter(|arp| arp[..7] == [0, 1, 8, 0, 6, 4, 0]) else {
            return drop(DropReason::Malformed);
        };
        let address = |at: usize| Ipv4Addr::new(arp[at], arp[at + 1], arp[at + 2], arp[at + 3]);
        let sender = address(14);
        let target = address(24);
        let Some(network) = self
            .owned(ifindex, sender)
            .filter(|_| self.has_mac(ifindex, &arp[8..14]))
        else {
            return drop(DropReason::SpoofedArp);
        };
        let local = |entry: &&EndpointEntry| entry.local.is_some_and(|local| local.ifindex == ifindex);
        let here = self.tables.endpoints.iter().find(local).map(|entry| entry.vni);
        let is_there = [Some(network), here].into_iter().flatten().any(|vni| {
            target == RESOLVER
                || self.endpoint(vni, target).is_some()
                || self
                    .tables
                    .services
                    .iter()
                    .any(|s| s.vni == vni && v4(s.vip) == target)
                || self
                    .tables
                    .networks
                    .iter()
                    .any(|n| n.vni == vni && v4(n.gateway) == target)
        });
        let is_for_client = self.tables.networks.iter().any(|n| n.vni == network && n.ingress);
        if arp[7] != 1 || target == sender || !(is_there || is_for_client) {
            return drop(DropReason::ArpUnknown);
        }
        vec![redirect(Redirect::Peer, ifindex)]
    }

    /// Returns all ports that a fragment may have. The list is empty if the first fragment never arrived.
    fn ports(&mut self, vni: u32, packet: &Packet) -> Vec<(u16, u16)> {
        let own = (packet.flow.source_port, packet.flow.destination_port);
        let key = (vni, packet.source, packet.destination, packet.id, packet.carried);
        if packet.offset > 0 {
            let known = self.fragments.get(&key);
            return known
                .map(|ports| ports.iter().copied().collect())
                .unwrap_or_default();
        }
        if packet.more {
            self.fragments.entry(key).or_default().insert(own);
        }
        vec![own]
    }

    fn container(&mut self, ifindex: u32, frame: &[u8], segment: u32) -> Allowed {
        let Some(mut packet) = Packet::read(frame) else {
            return drop(DropReason::Malformed);
        };
        // The MAC address that belongs to a forged source is as wrong as the source.
        let mac_matches_source = frame[6..8] == [0x02, 0x42] && frame[8..12] == packet.source.octets();
        if !mac_matches_source && !self.has_mac(ifindex, &frame[6..12]) {
            return drop(DropReason::SpoofedMac);
        }
        let Some(vni) = self.owned(ifindex, packet.source) else {
            return drop(DropReason::SpoofedAddress);
        };
        if let Some(reason) = packet.invalid_reason() {
            return drop(reason);
        }
        let is_multicast = packet.destination.is_multicast() || packet.destination.is_broadcast();
        if packet.destination.octets()[0] >= 224 {
            if packet.carried == IGMP {
                return drop(DropReason::MembershipReport);
            }
            if packet.carried != UDP || !is_multicast {
                return drop(DropReason::UnsupportedProtocol);
            }
        }
        let mut allowed = Vec::new();
        if packet.offset > 0 {
            allowed.extend(drop(DropReason::FragmentUnknown));
        }
        for (source_port, destination_port) in self.ports(vni, &packet) {
            packet.flow.source_port = source_port;
            packet.flow.destination_port = destination_port;
            if is_multicast {
                allowed.extend(self.multicast(vni, packet.source));
                continue;
            }
            if packet.destination == RESOLVER {
                allowed.extend(self.resolver(&packet.flow));
                continue;
            }
            let mut verdicts = self.served(vni, ifindex, &packet, segment);
            verdicts.extend(self.leaving(vni, ifindex, &packet, segment));
            allowed.extend(verdicts);
        }
        allowed
    }

    /// The packet itself goes to the receiver with the highest interface index.
    fn multicast(&self, vni: u32, source: Ipv4Addr) -> Allowed {
        if self.tables.networks.iter().any(|n| n.vni == vni && n.ingress) {
            return drop(DropReason::UnsupportedProtocol);
        }
        let endpoints = self.tables.endpoints.iter();
        let others = endpoints.filter(|entry| entry.vni == vni && v4(entry.address) != source);
        match others.filter_map(|entry| Some(entry.local?.ifindex)).max() {
            Some(ifindex) => vec![redirect(Redirect::Plain, ifindex)],
            None => drop(DropReason::NoReceiver),
        }
    }

    fn resolver(&self, flow: &Flow) -> Allowed {
        let is_dns = [TCP, UDP].contains(&flow.protocol) && flow.destination_port == 53;
        let is_metrics = flow.protocol == TCP && Some(flow.destination_port) == self.tables.metrics_port;
        if is_dns || is_metrics {
            return vec![Verdict::Pass];
        }
        drop(DropReason::NotForResolver)
    }

    /// Returns the verdicts for a packet that may be the reply of a published port's task.
    fn served(&self, vni: u32, ifindex: u32, packet: &Packet, segment: u32) -> Allowed {
        let ingress = |vni: u32| self.tables.networks.iter().any(|n| n.vni == vni && n.ingress);
        let mut own = self.tables.endpoints.iter().filter(|entry| ingress(entry.vni));
        let served = own.any(|entry| {
            let task = v4(entry.address);
            let may = if ingress(vni) {
                packet.flow.source == task
            } else {
                packet.flow.protocol == UDP && self.owned(ifindex, task).is_some()
            };
            let flow = Flow {
                protocol: packet.flow.protocol,
                source: packet.flow.destination,
                source_port: packet.flow.destination_port,
                destination: task,
                destination_port: packet.flow.source_port,
            };
            may && self.served.contains(&flow)
        });
        let is_remote = self.remote_clients.contains(&packet.flow.destination);
        match (served, packet.can_be_translated()) {
            (false, _) => Vec::new(),
            (true, _) if is_remote && packet.is_too_big(segment, 1450) => drop(DropReason::TooBig),
            (true, false) => drop(DropReason::RewriteFailed),
            (true, true) if is_remote => vec![self.tunnel(MESH_VNI, 2)],
            (true, true) => vec![
                redirect(Redirect::Neighbour, self.uplink),
                redirect(Redirect::Plain, self.host),
            ],
        }
    }

    fn leaving(&mut self, vni: u32, ifindex: u32, packet: &Packet, segment: u32) -> Allowed {
        let networks = self.tables.networks.iter();
        let network = networks
            .clone()
            .find(|network| network.vni == vni)
            .expect("a network");
        let IpNet::V4(subnet) = network.subnet else {
            unreachable!("IPv4 only")
        };
        let mtu = network.mtu;
        if subnet.contains(&packet.destination) && packet.destination != v4(network.gateway) {
            if network.ingress {
                return drop(DropReason::IngressNetwork);
            }
            let mut services = self.tables.services.iter();
            let service =
                services.find(|service| service.vni == vni && v4(service.vip) == packet.destination);
            let Some(backends) = service.map(|service| self.candidates(service)) else {
                let mut allowed = self.to_endpoint(vni, packet.destination, packet, segment, mtu);
                if !packet.can_be_translated() && self.may_get_substitute_port(&packet.flow) {
                    allowed.extend(drop(DropReason::RewriteFailed));
                }
                return allowed;
            };
            return self.service(vni, ifindex, packet, segment, &backends);
        }
        if network.internal {
            return drop(DropReason::InternalNetwork);
        }
        if packet.is_for_node_port() {
            return drop(DropReason::ControlPort);
        }
        vec![Verdict::Pass]
    }

    /// Returns the tasks that may get a new flow. Any of them may be next, because round robin starts at
    /// random.
    fn candidates(&self, service: &ServiceEntry) -> Vec<Ipv4Addr> {
        let all = service.backends.iter().copied().map(v4);
        let is_local = |task: &Ipv4Addr| {
            self.endpoint(service.vni, *task)
                .is_some_and(|task| task.local.is_some())
        };
        let local: Vec<Ipv4Addr> = all.clone().filter(is_local).collect();
        if service.prefers_local && !local.is_empty() {
            return local;
        }
        all.collect()
    }

    /// Whether a connection to a task's own address may collide with a connection to a VIP.
    fn may_get_substitute_port(&self, flow: &Flow) -> bool {
        let mut vips = self.tables.services.iter().map(|service| v4(service.vip));
        flow.protocol == TCP && vips.any(|destination| self.opened.contains(&Flow { destination, ..*flow }))
    }

    fn to_endpoint(&self, vni: u32, to: Ipv4Addr, packet: &Packet, segment: u32, mtu: u32) -> Allowed {
        let Some(endpoint) = self.endpoint(vni, to) else {
            return drop(DropReason::NoSuchEndpoint);
        };
        if let Some(local) = endpoint.local {
            let mut allowed = vec![redirect(Redirect::Peer, local.ifindex)];
            // The packet may be a reply to a client of its service's VIP.
            if !packet.can_be_translated() {
                allowed.extend(drop(DropReason::RewriteFailed));
            }
            return allowed;
        }
        if packet.is_too_big(segment, mtu) {
            return drop(DropReason::TooBig);
        }
        vec![self.tunnel(vni, endpoint.node)]
    }

    fn tunnel(&self, vni: u32, node: u32) -> Verdict {
        Verdict::Redirect {
            how: Redirect::Tunnel,
            ifindex: self.vxlan,
            vni,
            remote: u32::from(node_address(node)),
        }
    }

    fn service(
        &mut self,
        vni: u32,
        ifindex: u32,
        packet: &Packet,
        segment: u32,
        backends: &[Ipv4Addr],
    ) -> Allowed {
        if packet.is_echo_request {
            return vec![redirect(Redirect::Peer, ifindex)];
        }
        if ![TCP, UDP].contains(&packet.flow.protocol) {
            return drop(DropReason::UnsupportedProtocol);
        }
        let mut allowed = Vec::new();
        if packet.opens() && !backends.is_empty() {
            self.opened.insert(packet.flow);
        } else if packet.opens() {
            return drop(DropReason::NoBackend);
        } else {
            allowed.extend(drop(DropReason::UnknownFlow));
        }
        // A task that calls its own service replies to itself.
        let itself = backends.contains(&packet.source);
        if self.opened.contains(&packet.flow) || itself {
            for backend in backends {
                if packet.can_be_translated() {
                    allowed.extend(self.to_endpoint(vni, *backend, packet, segment, 1450));
                } else {
                    allowed.extend(drop(DropReason::RewriteFailed));
                    allowed.extend(drop(DropReason::TooBig));
                }
            }
        }
        allowed
    }

    fn uplink(&mut self, frame: &[u8], segment: u32) -> Allowed {
        let Some(packet) = Packet::read(frame).filter(|packet| packet.destination == node_address(1)) else {
            return vec![Verdict::Pass];
        };
        // Malformed tunnel packets are left to the stack.
        let is_plain = frame[14] == 0x45 && packet.offset == 0 && !packet.more && packet.transport >= 8;
        if is_plain && packet.carried == UDP && packet.flow.destination_port == TUNNEL_PORT {
            return vec![Verdict::Pass];
        }
        if let Some(reason) = packet.invalid_reason() {
            return drop(reason);
        }
        let syn = packet.carried == TCP && packet.opens();
        let mut allowed = self.published(packet, segment, vec![Verdict::Pass], vec![Verdict::Pass]);
        let is_tasks = |verdict: &Verdict| {
            matches!(
                verdict,
                Verdict::Redirect {
                    how: Redirect::Peer,
                    ..
                }
            ) || *verdict == Verdict::Drop(DropReason::RewriteFailed)
        };
        // There may be too many of them.
        if syn && allowed.iter().any(is_tasks) {
            allowed.extend(drop(DropReason::SynFlood));
        }
        allowed
    }

    fn host_arp(&self, frame: &[u8]) -> Allowed {
        let Some(arp) = frame.get(14..42).filter(|arp| arp[..7] == [0, 1, 8, 0, 6, 4, 0]) else {
            return drop(DropReason::Malformed);
        };
        let target = Ipv4Addr::new(arp[24], arp[25], arp[26], arp[27]);
        if arp[7] != 1 || !is_placeholder(target) {
            return drop(DropReason::ArpUnknown);
        }
        vec![redirect(Redirect::Plain, self.host)]
    }

    fn host(&mut self, frame: &[u8], segment: u32) -> Allowed {
        let Some(packet) = Packet::read(frame) else {
            return drop(DropReason::Malformed);
        };
        if !is_placeholder(packet.destination) {
            return drop(DropReason::HostToOverlay);
        }
        if let Some(reason) = packet.invalid_reason() {
            return drop(reason);
        }
        // No port has a floating IP of its own here.
        if packet.destination != MESH {
            let mut allowed = drop(DropReason::NoBackend);
            if packet.offset > 0 {
                allowed.extend(drop(DropReason::FragmentUnknown));
            }
            return allowed;
        }
        let unknown = drop(DropReason::FragmentUnknown);
        self.published(packet, segment, drop(DropReason::NoBackend), unknown)
    }

    /// `other` has the verdicts for packets to unpublished ports, and `unknown` those for fragments without a
    /// first fragment.
    fn published(&mut self, mut packet: Packet, segment: u32, other: Allowed, unknown: Allowed) -> Allowed {
        let mut allowed = if packet.offset > 0 { unknown } else { Vec::new() };
        for (source_port, destination_port) in self.ports(0, &packet) {
            packet.flow.source_port = source_port;
            packet.flow.destination_port = destination_port;
            let entry = self.tables.published.iter().find(|entry| {
                entry.protocol.number() == packet.flow.protocol && entry.published_port == destination_port
            });
            let Some(entry) = entry else {
                allowed.extend(other.clone());
                continue;
            };
            let target_port = entry.target_port;
            match entry.tasks.first().map(|task| (v4(task.address), task.node)) {
                // The uplink's program refuses a port without tasks before it looks at the client.
                None if packet.is_from_node_port() => {
                    allowed.extend([DropReason::NoBackend, DropReason::ControlPort].map(Verdict::Drop));
                }
                Some(_) if packet.is_from_node_port() => allowed.extend(drop(DropReason::ControlPort)),
                None if packet.opens() => allowed.extend(drop(DropReason::NoBackend)),
                None => allowed.extend([DropReason::NoBackend, DropReason::UnknownFlow].map(Verdict::Drop)),
                Some((task, 1)) => allowed.extend(self.task(&packet, task, target_port)),
                Some(_) if packet.is_too_big(segment, 1450) => allowed.extend(drop(DropReason::TooBig)),
                Some((_, node)) => allowed.push(self.tunnel(MESH_VNI, node)),
            }
        }
        allowed
    }

    fn task(&mut self, packet: &Packet, task: Ipv4Addr, target_port: u16) -> Allowed {
        let mut allowed = Vec::new();
        if packet.opens() {
            self.opened.insert(packet.flow);
            self.served.insert(Flow {
                destination: task,
                destination_port: target_port,
                ..packet.flow
            });
        } else {
            allowed.extend(drop(DropReason::UnknownFlow));
        }
        if self.opened.contains(&packet.flow) {
            let ingress = self
                .tables
                .endpoints
                .iter()
                .find(|entry| v4(entry.address) == task);
            let local = ingress.and_then(|entry| entry.local).expect("a local task");
            allowed.extend(if packet.can_be_translated() {
                vec![redirect(Redirect::Peer, local.ifindex)]
            } else {
                drop(DropReason::RewriteFailed)
            });
        }
        allowed
    }
}

/// Does the node's own traffic carry this address in place of the one that was dialed?
fn is_placeholder(address: Ipv4Addr) -> bool {
    let prefix = u32::MAX << (32 - u32::from(PLACEHOLDERS_PREFIX));
    address == MESH || u32::from(address) & prefix == u32::from(Ipv4Addr::from(PLACEHOLDERS))
}
