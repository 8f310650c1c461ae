//! Decides whether published ports can use direct server return (mode `dsr`). In that mode a node sends
//! packets with another node's source address, so the network must let these packets pass. Sets how often the
//! network is tested, and how long test packets must be missing before `dsr` counts as broken.
//! `floating_ip/io/dsr_check.rs` sends the test packets.
//!
//! Nodes send each other UDP datagrams (RFC 768, RFC 791) with a foreign source address. If a node's probes
//! arrive but its datagrams do not, the receiver concludes that the network drops such datagrams.
//! Each datagram also says whether those of its receiver arrive, so a node learns whether it may reply
//! directly.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ring::hmac;
use skep_ebpf_loader::{DSR_PROBE_LENGTH, DSR_PROBE_MAGIC};
use skep_model::{Assignments, Dsr, IngressMode};

/// Interval between two test datagrams to a node.
pub const SEND_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node's test datagrams must be missing before the network counts as dropping them. The node
/// sends several datagrams in this time.
const LOSS_TIMEOUT: Duration = Duration::from_secs(22);
const MAGIC: u32 = u32::from_be_bytes(DSR_PROBE_MAGIC);
const IP_HEADER_LEN: usize = 20;
const UDP_HEADER_LEN: usize = 8;
/// The signed part of the payload: the magic number and the fields of [`Datagram`]. The signature also covers
/// the receiver's index.
const SIGNED_LEN: usize = 12;
/// The length of a test packet in bytes, including all headers.
pub const PACKET_LEN: usize = IP_HEADER_LEN + UDP_HEADER_LEN + SIGNED_LEN + 32;
const _: () = assert!(PACKET_LEN == DSR_PROBE_LENGTH);
const UDP_PROTOCOL: u8 = 17;
const TTL: u8 = 64;

/// Whether the test may run. Some providers treat foreign source addresses as abuse, so a user must have
/// asked for mode `dsr`.
pub fn is_requested(assignments: &Assignments) -> bool {
    let mut services = assignments.published.values();
    services.any(|service| service.mode() == IngressMode::Dsr)
}

/// The `responsive` nodes that must send test datagrams. A node that is down may still respond to probes, but
/// it may not know that the test was requested.
pub fn expected_senders(assignments: &Assignments, responsive: &BTreeSet<u32>) -> BTreeSet<u32> {
    let ready = assignments.peers.values().filter(|peer| peer.ready);
    let indexes = ready.map(|peer| peer.index);
    indexes.filter(|index| responsive.contains(index)).collect()
}

/// The content of a test datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Datagram {
    pub sender: u32,
    /// Whether the receiver's datagrams arrive at the sender.
    pub is_ack: bool,
}

/// Builds a test datagram for the UDP port of the liveness probes. `source` is the spoofed source address.
pub fn build_packet(
    key: &hmac::Key,
    (datagram, source): (Datagram, Ipv4Addr),
    (receiver, destination): (u32, Ipv4Addr),
    port: u16,
) -> [u8; PACKET_LEN] {
    let mut packet = [0; PACKET_LEN];
    // The kernel fills in the total length, the id and the checksum (raw(7)); the UDP checksum may be left
    // out.
    packet[0] = 0x45;
    packet[8] = TTL;
    packet[9] = UDP_PROTOCOL;
    packet[12..16].copy_from_slice(&source.octets());
    packet[16..20].copy_from_slice(&destination.octets());
    packet[20..22].copy_from_slice(&port.to_be_bytes());
    packet[22..24].copy_from_slice(&port.to_be_bytes());
    packet[24..26].copy_from_slice(&((PACKET_LEN - IP_HEADER_LEN) as u16).to_be_bytes());
    packet[28..32].copy_from_slice(&MAGIC.to_be_bytes());
    packet[32..36].copy_from_slice(&datagram.sender.to_be_bytes());
    packet[36..40].copy_from_slice(&u32::from(datagram.is_ack).to_be_bytes());
    let (signed, tag) = packet[IP_HEADER_LEN + UDP_HEADER_LEN..].split_at_mut(SIGNED_LEN);
    tag.copy_from_slice(hmac::sign(key, &with_receiver(signed, receiver)).as_ref());
    packet
}

fn with_receiver(signed: &[u8], receiver: u32) -> Vec<u8> {
    [signed, receiver.to_be_bytes().as_slice()].concat()
}

/// Verifies a test packet for the node `self_index`, and returns its content. `packet` starts at the IP
/// header.
pub fn verify_packet(key: &hmac::Key, self_index: u32, packet: &[u8]) -> Option<Datagram> {
    let header = usize::from(packet.first()? & 0xf) * 4;
    let payload = packet.get(header + UDP_HEADER_LEN..)?;
    let (signed, tag) = payload.get(..SIGNED_LEN + 32)?.split_at(SIGNED_LEN);
    hmac::verify(key, &with_receiver(signed, self_index), tag).ok()?;
    let number = |at: usize| Some(u32::from_be_bytes(signed.get(at..at + 4)?.try_into().ok()?));
    let datagram = Datagram {
        sender: number(4)?,
        is_ack: number(8)? != 0,
    };
    (number(0)? == MAGIC).then_some(datagram)
}

/// Tracks the received test datagrams. Times are relative to an arbitrary origin before the first call.
#[derive(Debug, Default)]
pub struct DsrDetector {
    /// The time since which each node has responded to probes without interruption.
    responsive_since: BTreeMap<u32, Duration>,
    last_received: BTreeMap<u32, Duration>,
    /// The nodes whose last datagram was an acknowledgement.
    acknowledging: BTreeSet<u32>,
}

impl DsrDetector {
    pub fn record_packet(&mut self, datagram: Datagram, now: Duration) {
        self.last_received.insert(datagram.sender, now);
        if datagram.is_ack {
            self.acknowledging.insert(datagram.sender);
        } else {
            self.acknowledging.remove(&datagram.sender);
        }
    }

    /// Whether the node's datagrams arrive.
    pub fn receives_from(&self, node: u32, now: Duration) -> bool {
        is_recent(self.last_received.get(&node), now)
    }

    /// Whether the test has shown that this node's datagrams arrive at all `responsive` nodes.
    pub fn is_acknowledged(&self, responsive: &BTreeSet<u32>, now: Duration) -> bool {
        let acknowledges = |node: &u32| self.acknowledging.contains(node) && self.receives_from(*node, now);
        !responsive.is_empty() && responsive.iter().all(acknowledges)
    }

    /// Returns whether mode `dsr` works, and the nodes whose test datagrams do not arrive. `responsive` has
    /// the nodes that respond to liveness probes.
    pub fn evaluate(&mut self, responsive: &BTreeSet<u32>, now: Duration) -> (Dsr, BTreeSet<u32>) {
        self.responsive_since.retain(|node, _| responsive.contains(node));
        self.last_received.retain(|node, _| responsive.contains(node));
        self.acknowledging.retain(|node| responsive.contains(node));
        for &node in responsive {
            self.responsive_since.entry(node).or_insert(now);
        }
        let missing: BTreeSet<u32> = responsive
            .iter()
            .copied()
            .filter(|node| {
                !is_recent(self.responsive_since.get(node), now) && !self.receives_from(*node, now)
            })
            .collect();
        let verdict = if !missing.is_empty() {
            Dsr::Dropped
        } else if self.last_received.is_empty() {
            Dsr::Unknown
        } else {
            Dsr::Works
        };
        (verdict, missing)
    }
}

fn is_recent(at: Option<&Duration>, now: Duration) -> bool {
    at.is_some_and(|&at| now < at + LOSS_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use skep_model::{PeerAssignment, PublishedServiceAssignment};

    use super::*;

    fn key(byte: u8) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &[byte; 32])
    }

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn ack(sender: u32) -> Datagram {
        Datagram { sender, is_ack: true }
    }

    proptest! {
        #[test]
        fn only_addressed_node_with_key_accepts_packet(sender: u32, is_ack: bool, receiver: u32, other: u32, flip in 0..SIGNED_LEN + 32) {
            let to = (receiver, Ipv4Addr::new(192, 0, 2, 2));
            let datagram = Datagram { sender, is_ack };
            let mut packet = build_packet(&key(1), (datagram, Ipv4Addr::new(192, 0, 2, 9)), to, 7946);
            prop_assert_eq!(verify_packet(&key(1), receiver, &packet), Some(datagram));
            prop_assert_eq!(verify_packet(&key(2), receiver, &packet), None);
            if other != receiver {
                prop_assert_eq!(verify_packet(&key(1), other, &packet), None);
            }
            packet[IP_HEADER_LEN + UDP_HEADER_LEN + flip] ^= 1;
            prop_assert_eq!(verify_packet(&key(1), receiver, &packet), None);
        }

        #[test]
        fn random_input_is_rejected(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(verify_packet(&key(1), 1, &bytes), None);
        }
    }

    #[test]
    fn headers_match_standards() {
        let packet = build_packet(
            &key(1),
            (ack(3), Ipv4Addr::new(192, 0, 2, 9)),
            (4, Ipv4Addr::new(192, 0, 2, 2)),
            7946,
        );
        let ip = [
            0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0, 192, 0, 2, 9, 192, 0, 2, 2,
        ];
        assert_eq!(packet[..20], ip);
        assert_eq!(packet[20..28], [0x1f, 0x0a, 0x1f, 0x0a, 0, 52, 0, 0]);
        assert_eq!(packet[28..40], [b's', b'k', b'e', b'f', 0, 0, 0, 3, 0, 0, 0, 1]);
    }

    #[test]
    fn only_a_dsr_service_requests_the_test() {
        assert!(!is_requested(&Assignments::default()));
        for mode in [IngressMode::Mesh, IngressMode::Local, IngressMode::Dsr] {
            let assignments = Assignments::single(PublishedServiceAssignment {
                service_id: "web".into(),
                mode: mode.into(),
                ..Default::default()
            });
            assert_eq!(is_requested(&assignments), mode == IngressMode::Dsr);
        }
    }

    #[test]
    fn a_node_that_is_down_need_not_send_datagrams() {
        let peers = [("n2", 2, true), ("n3", 3, false), ("n4", 4, true)].map(|(id, index, ready)| {
            Assignments::single(PeerAssignment {
                node_id: id.into(),
                index,
                ready,
                ..Default::default()
            })
        });
        let assignments: Assignments = peers.into_iter().collect();
        let senders = expected_senders(&assignments, &BTreeSet::from([2, 3]));
        assert_eq!(senders, BTreeSet::from([2]));
    }

    #[test]
    fn every_responsive_node_must_acknowledge() {
        let mut detector = DsrDetector::default();
        let both = BTreeSet::from([2, 3]);
        assert!(!detector.is_acknowledged(&BTreeSet::new(), seconds(0)));
        detector.record_packet(ack(2), seconds(0));
        assert!(!detector.is_acknowledged(&both, seconds(0)));
        detector.record_packet(ack(3), seconds(5));
        assert!(detector.is_acknowledged(&both, seconds(5)));
        assert!(!detector.is_acknowledged(&both, LOSS_TIMEOUT));
        // A filter on this node's port drops only the datagrams that this node sends.
        let is_ack = false;
        detector.record_packet(Datagram { sender: 3, is_ack }, seconds(10));
        assert!(detector.receives_from(3, seconds(10)));
        assert!(!detector.is_acknowledged(&both, seconds(10)));
    }

    #[test]
    fn responsive_node_without_test_packets_is_filtered() {
        let mut foreign = DsrDetector::default();
        let both = BTreeSet::from([2, 3]);
        assert_eq!(
            foreign.evaluate(&both, seconds(0)),
            (Dsr::Unknown, BTreeSet::new())
        );
        foreign.record_packet(ack(2), seconds(5));
        assert_eq!(foreign.evaluate(&both, seconds(6)), (Dsr::Works, BTreeSet::new()));
        foreign.record_packet(ack(2), seconds(20));
        assert_eq!(
            foreign.evaluate(&both, seconds(23)),
            (Dsr::Dropped, BTreeSet::from([3]))
        );
        foreign.record_packet(ack(3), seconds(24));
        assert_eq!(foreign.evaluate(&both, seconds(25)).0, Dsr::Works);
        // A dead node says nothing about the network, and gets a new grace period when it returns.
        assert_eq!(foreign.evaluate(&BTreeSet::from([2]), seconds(41)).0, Dsr::Works);
        foreign.record_packet(ack(2), seconds(60));
        assert_eq!(foreign.evaluate(&both, seconds(61)).0, Dsr::Works);
        foreign.record_packet(ack(2), seconds(80));
        assert_eq!(
            foreign.evaluate(&both, seconds(84)),
            (Dsr::Dropped, BTreeSet::from([3]))
        );
    }
}
