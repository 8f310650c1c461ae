//! The packets that test a direct path. They look like the traffic that they stand for: full-size TCP and UDP
//! packets with foreign addresses and random ports. The TCP packets have no handshake, because a connection
//! may change its path at any time. The receiver echoes each packet, which tests the other direction.
//!
//! A stateful firewall sees only a part of such a connection, and then takes its segments for invalid ones. It
//! may still pass a lone ACK (`nf_conntrack_tcp_loose`), but not a lone FIN. So each round has both.
//!
//! A hypervisor's connection tracker stores each new pair of addresses and ports, for TCP up to five days. So a path
//! repeats a few of them.
//!
//! The signature covers the addresses, the ports and the size, so a rewritten packet does not count.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use ring::hmac;
use skep_ebpf_loader::{DIRECT_TEST_MAGIC, DIRECT_TEST_OFFSET, DIRECT_TEST_TTL, DirectTraffic};

use crate::direct_paths::core::segment::Peer;

const ETHERNET_LEN: usize = 14;
/// The record follows the magic number, and the signature follows the record.
const RECORD_OFFSET: usize = DIRECT_TEST_OFFSET + 8;
const TAG_OFFSET: usize = RECORD_OFFSET + 20;
const TAG_LEN: usize = 32;
const TCP: u8 = 6;
const UDP: u8 = 17;
const TCP_FIN: u8 = 0x01;
const TCP_ACK: u8 = 0x10;
/// Divide the ports, so that a firewall that passes only high ones fails the test.
const PORT_SHIFTS: [u32; 3] = [0, 3, 7];
/// Addresses for documentation (RFC 5737, RFC 3849). They stand for clients, and for a missing subnet.
const CLIENTS: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 128)), 25);
const SUBNET_V6: IpNet =
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xdb8, 0, 0, 0, 0, 0)), 64);

/// A round of test packets for one kind of traffic to a peer. The round passes if all packets return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Round {
    /// `sender` and `receiver` are node indexes.
    pub sender: u32,
    pub receiver: u32,
    pub traffic: DirectTraffic,
    /// A random number.
    pub id: u64,
}

impl Round {
    /// Builds the round's packets. `turn` selects one of the `subnets` of the traffic's family, and a range of
    /// ports. `seed` chooses the addresses and ports in them. No packet has `vxlan_port`, because the data plane sends no such packet directly.
    pub fn packets(
        self,
        peer: &Peer,
        subnets: &[IpNet],
        turn: usize,
        seed: u64,
        vxlan_port: u16,
    ) -> Vec<TestPacket> {
        let random = (seed >> 32) as u32;
        let shift = PORT_SHIFTS[turn % PORT_SHIFTS.len()];
        let within = |fallback: IpNet| {
            let is_of_family = |subnet: &&IpNet| subnet.addr().is_ipv4() == fallback.addr().is_ipv4();
            let family: Vec<&IpNet> = subnets.iter().filter(is_of_family).collect();
            let subnet = family
                .get(turn % family.len().max(1))
                .map_or(fallback, |subnet| **subnet);
            vec![(host(subnet, random), host(subnet, random ^ 1))]
        };
        let addresses: Vec<(IpAddr, IpAddr)> = match self.traffic {
            DirectTraffic::Ipv4 => within(CLIENTS),
            DirectTraffic::Ipv6 => within(SUBNET_V6),
            // A request of a client of this node, and a reply to a client of the other node.
            DirectTraffic::Mesh => {
                let client = host(CLIENTS, random);
                vec![(client, peer.own_address.into()), (peer.address.into(), client)]
            }
        };
        let port = |bits: u16| match bits.max(2) {
            port if port == vxlan_port => port ^ 1,
            port => port,
        };
        let kinds = [(TCP, TCP_ACK), (UDP, 0), (TCP, TCP_FIN | TCP_ACK)];
        let kinds = addresses
            .into_iter()
            .flat_map(|pair| kinds.map(|kind| (pair, kind)));
        let packet = |(((source, destination), (protocol, tcp_flags)), number)| TestPacket {
            destination_mac: peer.link.peer_mac,
            source_mac: peer.link.own_mac,
            // The FIN has another port, so that the ACK does not open a connection for it.
            source: SocketAddr::new(source, port((seed as u16 >> shift) ^ u16::from(tcp_flags) << 8)),
            destination: SocketAddr::new(destination, port((seed >> 16) as u16 >> shift)),
            protocol,
            tcp_flags,
            size: peer.link.mtu.min(u16::MAX.into()) as u16,
            round: self,
            number,
            echo: None,
        };
        kinds.zip(0_u8..).map(packet).collect()
    }
}

fn host(subnet: IpNet, random: u32) -> IpAddr {
    match subnet {
        IpNet::V4(v4) => (v4.network() | (v4.hostmask() & Ipv4Addr::from(random))).into(),
        IpNet::V6(v6) => (v6.network() | (v6.hostmask() & Ipv6Addr::from(u128::from(random)))).into(),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TestPacket {
    pub destination_mac: [u8; 6],
    pub source_mac: [u8; 6],
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    protocol: u8,
    tcp_flags: u8,
    /// The length of the IP packet, in bytes.
    size: u16,
    pub round: Round,
    /// The packet's position in its round.
    pub number: u8,
    /// Set in an echo: whether its sender accepts traffic on the path.
    pub echo: Option<bool>,
}

impl TestPacket {
    pub fn echo(self, accepts: bool) -> Self {
        Self {
            destination_mac: self.source_mac,
            source_mac: self.destination_mac,
            source: self.destination,
            destination: self.source,
            echo: Some(accepts),
            ..self
        }
    }

    /// The indexes of the nodes that send and receive this packet.
    pub fn nodes(&self) -> (u32, u32) {
        match self.echo {
            None => (self.round.sender, self.round.receiver),
            Some(_) => (self.round.receiver, self.round.sender),
        }
    }

    /// Builds the signed Ethernet frame.
    pub fn encode(&self, key: &hmac::Key) -> Vec<u8> {
        let (mut frame, l4) = self.unsigned();
        let tag = hmac::sign(key, &frame);
        frame[l4 + TAG_OFFSET..][..TAG_LEN].copy_from_slice(tag.as_ref());
        let length = (frame.len() - l4) as u16;
        let pseudo_header = [&self.addresses()[..], &[0, self.protocol], &length.to_be_bytes()].concat();
        // UDP reserves the checksum 0, and 0xffff is equivalent.
        let sum = match checksum(&[&pseudo_header[..], &frame[l4..]].concat()) {
            0 => u16::MAX,
            sum => sum,
        };
        let field = l4 + if self.protocol == TCP { 16 } else { 6 };
        frame[field..field + 2].copy_from_slice(&sum.to_be_bytes());
        frame
    }

    /// Parses and verifies a frame. Its EtherType is ignored, because the data plane has replaced it.
    pub fn decode(key: &hmac::Key, frame: &[u8]) -> Option<Self> {
        let ip = frame.get(ETHERNET_LEN..)?;
        let (source, destination, protocol, l4) = if *ip.first()? >> 4 == 4 {
            let address = |at| bytes_at::<4>(ip, at).map(IpAddr::from);
            (address(12)?, address(16)?, *ip.get(9)?, ip.get(20..)?)
        } else {
            let address = |at| bytes_at::<16>(ip, at).map(IpAddr::from);
            (address(8)?, address(24)?, *ip.get(6)?, ip.get(40..)?)
        };
        let record = l4.get(RECORD_OFFSET..)?;
        let [traffic, number, is_echo, accepts] = bytes_at::<4>(record, 16)?;
        let packet = Self {
            destination_mac: bytes_at(frame, 0)?,
            source_mac: bytes_at(frame, 6)?,
            source: SocketAddr::new(source, u16::from_be_bytes(bytes_at(l4, 0)?)),
            destination: SocketAddr::new(destination, u16::from_be_bytes(bytes_at(l4, 2)?)),
            protocol,
            tcp_flags: if protocol == TCP { *l4.get(13)? } else { 0 },
            size: ip.len().try_into().ok()?,
            round: Round {
                sender: u32::from_be_bytes(bytes_at(record, 0)?),
                receiver: u32::from_be_bytes(bytes_at(record, 4)?),
                id: u64::from_be_bytes(bytes_at(record, 8)?),
                traffic: *DirectTraffic::ALL.get(usize::from(traffic))?,
            },
            number,
            echo: (is_echo != 0).then_some(accepts != 0),
        };
        let tag = bytes_at::<TAG_LEN>(l4, TAG_OFFSET)?;
        hmac::verify(key, &packet.unsigned().0, &tag).ok()?;
        Some(packet)
    }

    /// Builds the frame without its signature and transport checksum. Also returns the offset of the
    /// transport header.
    fn unsigned(&self) -> (Vec<u8>, usize) {
        let ip_len: u16 = if self.source.is_ipv4() { 20 } else { 40 };
        let length = self
            .size
            .saturating_sub(ip_len)
            .max((TAG_OFFSET + TAG_LEN) as u16);
        let mut frame = [self.destination_mac, self.source_mac].concat();
        frame.extend(if self.source.is_ipv4() {
            [0x08_u8, 0x00]
        } else {
            [0x86, 0xdd]
        });
        frame.extend(self.ip_header(length));
        let l4 = frame.len();
        frame.extend(self.source.port().to_be_bytes());
        frame.extend(self.destination.port().to_be_bytes());
        if self.protocol == TCP {
            // The id fills the sequence and acknowledgement numbers.
            frame.extend(self.round.id.to_be_bytes());
            frame.extend([0x50, self.tcp_flags, 0xff, 0xff]);
        } else {
            frame.extend(length.to_be_bytes());
        }
        frame.resize(l4 + DIRECT_TEST_OFFSET, 0);
        frame.extend(DIRECT_TEST_MAGIC.to_be_bytes());
        frame.extend(self.round.sender.to_be_bytes());
        frame.extend(self.round.receiver.to_be_bytes());
        frame.extend(self.round.id.to_be_bytes());
        frame.extend([self.round.traffic as u8, self.number]);
        frame.extend([self.echo.is_some(), self.echo == Some(true)].map(u8::from));
        frame.resize(l4 + usize::from(length), 0);
        (frame, l4)
    }

    /// Builds the IP header for a payload of `length` bytes.
    fn ip_header(&self, length: u16) -> Vec<u8> {
        if self.source.is_ipv6() {
            let [high, low] = length.to_be_bytes();
            let fields = [0x60, 0, 0, 0, high, low, self.protocol, DIRECT_TEST_TTL];
            return [&fields[..], &self.addresses()[..]].concat();
        }
        let [high, low] = (length + 20).to_be_bytes();
        let fields = [
            0x45,
            0,
            high,
            low,
            0,
            0,
            0x40,
            0,
            DIRECT_TEST_TTL,
            self.protocol,
            0,
            0,
        ];
        let mut header = [&fields[..], &self.addresses()[..]].concat();
        let sum = checksum(&header);
        header[10..12].copy_from_slice(&sum.to_be_bytes());
        header
    }

    fn addresses(&self) -> Vec<u8> {
        let octets = |address: SocketAddr| match address.ip() {
            IpAddr::V4(v4) => v4.octets().to_vec(),
            IpAddr::V6(v6) => v6.octets().to_vec(),
        };
        [octets(self.source), octets(self.destination)].concat()
    }
}

/// The Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let word = |pair: &[u8]| u64::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    let mut sum: u64 = bytes.chunks(2).map(word).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

/// Returns the field at this offset, or `None` if `bytes` is too short.
fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(byte: u8) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[byte; 32])
    }

    fn packets(traffic: DirectTraffic, id: u64, mtu: u32, turn: usize) -> Vec<TestPacket> {
        let peer = Peer::example(mtu);
        let subnets: [IpNet; 3] =
            ["10.0.1.0/24", "fd00::/64", "10.0.2.0/24"].map(|text| text.parse().unwrap());
        let round = Round {
            sender: 1,
            receiver: 2,
            traffic,
            id,
        };
        round.packets(&peer, &subnets, turn, id, 4789)
    }

    proptest! {
        #[test]
        fn a_rewritten_packet_is_not_read(kind in 0..3_usize, id: u64, mtu in 576_u32..9000, accepts: bool) {
            for request in packets(DirectTraffic::ALL[kind], id, mtu, 0) {
                for packet in [request, request.echo(accepts)] {
                    let frame = packet.encode(&key(1));
                    prop_assert_eq!(frame.len(), ETHERNET_LEN + mtu as usize);
                    prop_assert_eq!(TestPacket::decode(&key(1), &frame), Some(packet));
                    prop_assert_eq!(TestPacket::decode(&key(2), &frame), None);
                    prop_assert_eq!(TestPacket::decode(&key(1), &frame[..frame.len() - 1]), None);
                    // The last bytes of the source MAC address, the destination address and the source port.
                    let l4 = packet.unsigned().1;
                    for at in [11, l4 - 1, l4 + 1] {
                        let mut changed = frame.clone();
                        changed[at] ^= 1;
                        prop_assert_eq!(TestPacket::decode(&key(1), &changed), None);
                    }
                }
            }
        }
    }

    #[test]
    fn checksums_are_valid() {
        for packet in packets(DirectTraffic::Mesh, 0x1234_5678_9abc_def0, 1451, 0) {
            let frame = packet.encode(&key(1));
            assert_eq!(checksum(&frame[14..34]), 0);
            let [high, low] = 1431_u16.to_be_bytes();
            let pseudo_header = [0, packet.protocol, high, low];
            assert_eq!(checksum(&[&pseudo_header[..], &frame[26..]].concat()), 0);
        }
    }

    #[test]
    fn subnets_take_turns_and_the_vxlan_port_is_avoided() {
        let destination =
            |traffic, turn| packets(traffic, (5 << 32) | (4789 << 16), 1450, turn)[1].destination;
        assert_eq!(destination(DirectTraffic::Ipv4, 0).to_string(), "10.0.1.4:4788");
        assert_eq!(destination(DirectTraffic::Ipv4, 1).to_string(), "10.0.2.4:598");
        assert_eq!(destination(DirectTraffic::Ipv6, 1).to_string(), "[fd00::4]:598");
    }
}
