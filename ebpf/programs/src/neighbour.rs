//! Reads and writes the messages of IPv6 neighbour discovery (RFC 4861). `bin/datapath/neighbour.rs` decides
//! which ones to answer.

use skep_ebpf_common::Address;

use crate::checksum::{finish, pseudo, sum};
use crate::family::Ip;
use crate::headers::{FORM_UNFRAGMENTED, Headers, ICMPV6};
use crate::packet::{AccessError, L3, Packet};

pub const ROUTER_SOLICITATION: u8 = 133;
pub const ROUTER_ADVERTISEMENT: u8 = 134;
pub const SOLICITATION: u8 = 135;
pub const ADVERTISEMENT: u8 = 136;
pub const REDIRECT: u8 = 137;

/// The length of a solicitation or advertisement with one option.
const LENGTH: usize = 32;
/// The length of an advertisement's frame.
pub const ADVERTISEMENT_LEN: usize = L3 + Address::HEADER + LENGTH;

/// Whether the packet is a neighbour discovery message.
#[inline(always)]
pub const fn is_discovery(headers: &Headers<Address>) -> bool {
    headers.protocol == ICMPV6 && matches!(headers.icmp_type, ROUTER_SOLICITATION..=REDIRECT)
}

/// The target of a solicitation or advertisement. Returns `None` if the message is truncated, is fragmented
/// (RFC 6980), or has passed a router.
#[inline(always)]
pub fn target<P: Packet>(packet: &P, headers: &Headers<Address>) -> Option<Address> {
    let [hop_limit]: [u8; 1] = packet.load(L3 + 7).ok()?;
    let mut target = Address::default();
    packet
        .load_ipv6_address(headers.l4 as usize + 8, &mut target)
        .ok()?;
    (headers.form == FORM_UNFRAGMENTED && hop_limit == 255).then_some(target)
}

/// Writes an advertisement that maps `target` to `mac`, without the Ethernet header. The packet must have
/// [`ADVERTISEMENT_LEN`] bytes.
#[inline(always)]
pub fn advertise<P: Packet>(
    packet: &mut P,
    target: &Address,
    requester: &Address,
    mac: [u8; 6],
) -> Result<(), AccessError> {
    Address::write_header(packet, ICMPV6, LENGTH as u16, target, requester)?;
    // Sets the flags Solicited and Override. The option holds the target's MAC address.
    let mut start = [ADVERTISEMENT, 0, 0, 0, 0x60, 0, 0, 0];
    let option = [2, 1, mac[0], mac[1], mac[2], mac[3], mac[4], mac[5]];
    let total = pseudo(*target, *requester, ICMPV6, LENGTH as u16) + target.sum();
    [start[2], start[3]] = finish(sum(&option, sum(&start, total))).to_be_bytes();
    let l4 = L3 + Address::HEADER;
    packet.store(l4, &start)?;
    packet.store_ipv6_address(l4 + 8, target)?;
    packet.store(l4 + 24, &option)
}

#[cfg(test)]
mod tests {
    extern crate std;
    use super::*;
    use crate::checksum::fold;
    use crate::packet::memory::MemoryPacket;
    use crate::parse;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn advertisement_is_valid_and_has_given_addresses(target: [u32; 4], requester: [u32; 4], mac: [u8; 6]) {
            let target = Address { words_be: target };
            let requester = Address { words_be: requester };
            let mut packet = MemoryPacket(std::vec![0; ADVERTISEMENT_LEN]);
            advertise(&mut packet, &target, &requester, mac).unwrap();
            let headers = parse::ip::<Address, _>(&packet).unwrap();
            prop_assert!(is_discovery(&headers));
            prop_assert_eq!((headers.source_be, headers.destination_be), (target, requester));
            prop_assert_eq!(super::target(&packet, &headers), Some(target));
            prop_assert_eq!(&packet.0[ADVERTISEMENT_LEN - 6..], &mac);
            let message = &packet.0[L3 + 40..];
            prop_assert_eq!(fold(sum(message, pseudo(target, requester, ICMPV6, 32))), 0xffff);
        }
    }

    #[test]
    fn routed_solicitation_has_no_target() {
        let mut packet = MemoryPacket(std::vec![0; ADVERTISEMENT_LEN]);
        let address = Address { words_be: [1; 4] };
        advertise(&mut packet, &address, &address, [2; 6]).unwrap();
        packet.0[L3 + 7] = 254;
        let headers = parse::ip::<Address, _>(&packet).unwrap();
        assert_eq!(target(&packet, &headers), None);
    }
}
