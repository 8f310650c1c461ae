//! The format of the packets with which nodes test the path of overlay networks.
//!
//! A test looks like a container's packet in VXLAN: a VXLAN header, an Ethernet header, and the test in place
//! of an IP packet. The test is signed with the probes' key. The eBPF fast path ignores the test's EtherType,
//! so the packet goes through the receiver's firewall and VXLAN device before it reaches the agent.

use ring::hmac;
use skep_ebpf_loader::ETHERTYPE_TEST;

/// The VNI of test packets. The swarm's networks use no VNI below 16. The other low VNIs are in
/// `core/constants.rs`.
const VNI: u32 = 3;
const VXLAN_HEADER_LEN: usize = 8;
const ETHERNET_HEADER_LEN: usize = 14;
const MAGIC: [u8; 4] = *b"skpt";
const SIGNED_LEN: usize = 4 + 1 + 1 + 4 + 4 + 8;
const TAG_LEN: usize = 32;
/// The destination and source MAC addresses of test packets. No interface has these addresses; the agent
/// filters by EtherType.
const MACS: [u8; 12] = [2, b's', b'k', 0, 0, 2, 2, b's', b'k', 0, 0, 1];

/// The kind of a test packet. A variant's position is its number on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestKind {
    Request,
    Response,
    /// A request that is padded to the containers' MTU.
    LargeRequest,
    /// A small response, which confirms that a large request has arrived.
    LargeAck,
    /// The response to a large request. It is padded to the containers' MTU.
    LargeResponse,
    /// Asks the receiver to open its end of the network for the test of offloads.
    OffloadRequest,
    OffloadReady,
}

impl TestKind {
    /// All variants, in the order of their declaration.
    const ALL: [TestKind; 7] = [
        TestKind::Request,
        TestKind::Response,
        TestKind::LargeRequest,
        TestKind::LargeAck,
        TestKind::LargeResponse,
        TestKind::OffloadRequest,
        TestKind::OffloadReady,
    ];

    pub fn is_for_offloads(self) -> bool {
        matches!(self, TestKind::OffloadRequest | TestKind::OffloadReady)
    }

    pub fn is_large(self) -> bool {
        matches!(self, TestKind::LargeRequest | TestKind::LargeResponse)
    }
}

/// Whether a test packet travels unencrypted or through the tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathKind {
    Plain,
    /// The packet travels through WireGuard, like the packets of encrypted networks.
    Tunnel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TestFrame {
    pub kind: TestKind,
    pub path: PathKind,
    /// `sender` and `receiver` are node indexes.
    pub sender: u32,
    pub receiver: u32,
    /// Identifies the test run. The requesting node chooses the id, and the response echoes it.
    pub run_id: u64,
}

impl TestFrame {
    /// Signs the test and encodes it as a UDP payload. The part after the inner Ethernet header is padded to
    /// `size` bytes.
    pub fn encode(&self, key: &hmac::Key, size: u32) -> Vec<u8> {
        let mut bytes = vec![8, 0, 0, 0];
        bytes.extend((VNI << 8).to_be_bytes());
        bytes.extend(MACS);
        bytes.extend(ETHERTYPE_TEST.to_be_bytes());
        bytes.extend(MAGIC);
        bytes.push(self.kind as u8);
        bytes.push(u8::from(self.path == PathKind::Tunnel));
        bytes.extend(self.sender.to_be_bytes());
        bytes.extend(self.receiver.to_be_bytes());
        bytes.extend(self.run_id.to_be_bytes());
        let tag = hmac::sign(key, &bytes[VXLAN_HEADER_LEN + ETHERNET_HEADER_LEN..]);
        bytes.extend(tag.as_ref());
        let length = VXLAN_HEADER_LEN + ETHERNET_HEADER_LEN + size as usize;
        bytes.resize(bytes.len().max(length), 0);
        bytes
    }

    /// Parses a frame from the VXLAN device, starting at its Ethernet header. Returns `None` unless it is a
    /// test for the node `self_index`.
    pub fn decode(key: &hmac::Key, self_index: u32, frame: &[u8]) -> Option<TestFrame> {
        let (signed, rest) = frame.get(ETHERNET_HEADER_LEN..)?.split_at_checked(SIGNED_LEN)?;
        hmac::verify(key, signed, rest.get(..TAG_LEN)?).ok()?;
        let (magic, signed) = signed.split_first_chunk::<4>()?;
        let ([kind, path], signed) = signed.split_first_chunk::<2>()?;
        let (sender, signed) = signed.split_first_chunk::<4>()?;
        let (receiver, signed) = signed.split_first_chunk::<4>()?;
        let test = TestFrame {
            kind: *TestKind::ALL.get(usize::from(*kind))?,
            path: if *path == 0 {
                PathKind::Plain
            } else {
                PathKind::Tunnel
            },
            sender: u32::from_be_bytes(*sender),
            receiver: u32::from_be_bytes(*receiver),
            run_id: u64::from_be_bytes(*signed.first_chunk()?),
        };
        (*magic == MAGIC && test.receiver == self_index).then_some(test)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_addressed_node_with_key_accepts_packet(word in 0..5usize, tunnel: bool, sender: u32, receiver: u32, number: u64, size in 0u32..1500, flip in 0..SIGNED_LEN + TAG_LEN) {
            let key = |byte| hmac::Key::new(hmac::HMAC_SHA256, &[byte; 32]);
            let way = if tunnel { PathKind::Tunnel } else { PathKind::Plain };
            let test = TestFrame { kind: TestKind::ALL[word], path: way, sender, receiver, run_id: number };
            let bytes = test.encode(&key(1), size);
            prop_assert_eq!(bytes.len(), VXLAN_HEADER_LEN + ETHERNET_HEADER_LEN + (size as usize).max(SIGNED_LEN + TAG_LEN));
            let mut frame = bytes[VXLAN_HEADER_LEN..].to_vec();
            prop_assert_eq!(TestFrame::decode(&key(1), receiver, &frame), Some(test));
            prop_assert_eq!(TestFrame::decode(&key(2), receiver, &frame), None);
            prop_assert_eq!(TestFrame::decode(&key(1), receiver.wrapping_add(1), &frame), None);
            frame[ETHERNET_HEADER_LEN + flip] ^= 1;
            prop_assert_eq!(TestFrame::decode(&key(1), receiver, &frame), None);
            prop_assert_eq!(TestFrame::decode(&key(1), receiver, &frame[..flip]), None);
        }
    }
}
