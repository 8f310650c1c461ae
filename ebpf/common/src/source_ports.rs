//! The layout of the maps that let a task send UDP from its service's published port.
//! `ebpf/programs/src/bin/datapath/source_ports.rs` has the rules.

use crate::{Address, EndpointKey};

/// The number of slots in `UDP_CLIENTS` (512 KiB).
pub const CLIENT_SLOTS: u32 = 1 << 16;
/// How long a claim or a client is remembered after its last datagram, in seconds. This is the longest idle
/// timeout of a UDP flow ([`crate::flow_state::lifetime_s`]).
pub const UDP_PEER_LIFETIME_S: u32 = 120;

/// The key of `SOURCE_PORTS`: a service and one of its UDP target ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(C)]
pub struct SourcePortKey {
    pub service: u64,
    pub target_port_be: u16,
    pub pad: [u16; 3],
}

/// The key of `PORT_CLAIMS`: an outside peer, and a published UDP port of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct ClaimKey {
    pub peer: Address,
    pub peer_port_be: u16,
    pub published_port_be: u16,
}

/// A *claim*: the local task that has sent first to the peer, and therefore gets the peer's datagrams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct ClaimValue {
    /// The address from which the task has sent.
    pub task: EndpointKey,
    /// In seconds of CLOCK_MONOTONIC.
    pub expires_s: u32,
    pub target_port_be: u16,
    pub pad: u16,
}

/// A slot of `UDP_CLIENTS`. It remembers the recent clients whose flow hash selects the slot.
///
/// A slot with several clients matches every hash. So a flood can make a peer look like a client, but cannot
/// hide a client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C)]
pub struct ClientSlot {
    fingerprint: u32,
    /// In seconds of CLOCK_MONOTONIC.
    expires_s: u32,
}

impl ClientSlot {
    /// The fingerprint of a slot with several clients. Other fingerprints are odd.
    const SHARED: u32 = 0;

    /// Records a client's datagram.
    #[inline(always)]
    pub const fn record(&mut self, hash: u32, now_s: u32) {
        let is_alone = self.expires_s <= now_s || self.fingerprint == hash | 1;
        self.fingerprint = if is_alone { hash | 1 } else { Self::SHARED };
        self.expires_s = now_s + UDP_PEER_LIFETIME_S;
    }

    /// Whether a client with this hash may have been recorded recently.
    #[inline(always)]
    pub const fn may_contain(&self, hash: u32, now_s: u32) -> bool {
        now_s < self.expires_s && (self.fingerprint == hash | 1 || self.fingerprint == Self::SHARED)
    }
}

const _: () = assert!(size_of::<SourcePortKey>() == 16);
const _: () = assert!(size_of::<ClaimKey>() == 20);
const _: () = assert!(size_of::<ClaimValue>() == 28);

// SAFETY: repr(C), Copy, made of integers, without padding.
#[cfg(feature = "user")]
unsafe impl aya::Pod for SourcePortKey {}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: u32 = CLIENT_SLOTS;
    const SECOND: u32 = 2 * CLIENT_SLOTS;

    #[test]
    fn a_client_is_remembered_until_it_is_idle() {
        let mut slot = ClientSlot::default();
        assert!(!slot.may_contain(FIRST, 0));
        slot.record(FIRST, 0);
        slot.record(FIRST, 100);
        assert!(slot.may_contain(FIRST, 99 + UDP_PEER_LIFETIME_S));
        assert!(!slot.may_contain(SECOND, 100));
        assert!(!slot.may_contain(FIRST, 100 + UDP_PEER_LIFETIME_S));
    }

    #[test]
    fn another_client_does_not_hide_the_first() {
        let mut slot = ClientSlot::default();
        slot.record(FIRST, 10);
        slot.record(SECOND, 11);
        slot.record(SECOND, 12);
        assert!(slot.may_contain(FIRST, 13) && slot.may_contain(SECOND, 13));
        let later = 12 + UDP_PEER_LIFETIME_S;
        slot.record(SECOND, later);
        assert!(!slot.may_contain(FIRST, later) && slot.may_contain(SECOND, later));
    }
}
