//! Schedules the announcements that a node sends after it takes over a floating IP. Also encodes ARP
//! (RFC 826) and neighbour discovery (RFC 4861), including the requests that test a router or probe an
//! address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

/// Ethernet header and ARP packet for IPv4.
const ARP_FRAME_LEN: usize = 42;
const BROADCAST: [u8; 6] = [0xff; 6];
const ZERO_MAC: [u8; 6] = [0; 6];
/// The EtherType of ARP.
pub const ETHERTYPE_ARP: u16 = 0x0806;
/// Hardware type (Ethernet), protocol type (IPv4), and their address lengths.
const ARP_HEADER_PREFIX: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: u8 = 1;
pub const REPLY: u8 = 2;

pub const ETHERTYPE_IPV6: u16 = 0x86dd;
pub const ICMPV6: u8 = 58;
/// Neighbour discovery accepts only this hop limit, which proves that no router has forwarded the packet.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
pub const ADVERTISEMENT: u8 = 136;
/// Ethernet header, IPv6 header and neighbour advertisement, without options.
pub const ADVERTISEMENT_FRAME_LEN: usize = 78;

/// The times of the first announcements after a takeover. The first is sent at once. The others are for
/// receivers that missed it or were not ready.
const INITIAL_SCHEDULE: [Duration; 5] = [
    Duration::ZERO,
    Duration::from_millis(20),
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_millis(1000),
];
/// The number of the first announcement after the initial ones.
pub const FIRST_REPEAT: usize = INITIAL_SCHEDULE.len();
/// The interval between later announcements. These reach switches and hosts that were down during the first
/// ones.
const REPEAT_INTERVAL: Duration = Duration::from_secs(4);
const REPEAT_DURATION: Duration = Duration::from_secs(60);

/// How long after the takeover the `nth` announcement (zero-based) is due.
pub fn announcement_delay(nth: usize) -> Option<Duration> {
    if let Some(&after) = INITIAL_SCHEDULE.get(nth) {
        return Some(after);
    }
    let steps = u32::try_from(nth - INITIAL_SCHEDULE.len() + 1).ok()?;
    let after = REPEAT_INTERVAL.checked_mul(steps)?;
    (after <= REPEAT_DURATION).then_some(after)
}

/// Returns the frames that announce to all neighbours that `address` is now at `mac`.
pub fn announcements(mac: [u8; 6], address: IpAddr) -> Vec<Vec<u8>> {
    match address {
        IpAddr::V4(address) => gratuitous_arp(mac, address).map(Vec::from).into(),
        IpAddr::V6(address) => vec![advertisement(mac, address)],
    }
}

/// Builds an unsolicited neighbour advertisement (RFC 4861, 7.2.6).
fn advertisement(mac: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    const OVERRIDE: u8 = 0x20;
    const TARGET_MAC_OPTION: [u8; 2] = [2, 1];

    let icmp_header = [ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let message = [&icmp_header[..], &address.octets(), &TARGET_MAC_OPTION, &mac].concat();
    icmpv6_frame((mac, address), (ALL_NODES_MAC, ALL_NODES), message)
}

/// Builds a frame that asks whether any host uses `address`. It has no source address, so it changes no
/// neighbour cache (RFC 5227, 2.1.1 and RFC 4862, 5.4.2).
pub fn address_probe(mac: [u8; 6], address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(mac, Ipv4Addr::UNSPECIFIED, address, None).into(),
        IpAddr::V6(address) => {
            let sender = (mac, Ipv6Addr::UNSPECIFIED);
            icmpv6_frame(sender, solicited_node(address), solicitation(address))
        }
    }
}

/// Like [`address_probe`], but the answer changes no neighbour cache either. An IPv6 host answers duplicate
/// address detection by multicast (RFC 4861, 7.2.4), and would thereby take the address's traffic.
pub fn unicast_answer_probe(mac: [u8; 6], address: IpAddr) -> Vec<u8> {
    let [a, b, c, d, e, f] = mac;
    // The modified EUI-64 address (RFC 4291, appendix A). The interface need not have it.
    let link_local = [0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f];
    let source = address.is_ipv6().then_some(IpAddr::from(link_local));
    router_request(mac, source, address, None)
}

/// Builds a frame that asks `router` for its MAC. It is unicast to the last known MAC, if there is one.
pub fn router_request(
    mac: [u8; 6],
    source: Option<IpAddr>,
    router: IpAddr,
    cached_mac: Option<[u8; 6]>,
) -> Vec<u8> {
    const SOURCE_MAC_OPTION: [u8; 2] = [1, 1];

    match (source, router) {
        (Some(IpAddr::V4(source)), IpAddr::V4(router)) => arp_request(mac, source, router, cached_mac).into(),
        (_, IpAddr::V4(router)) => arp_request(mac, Ipv4Addr::UNSPECIFIED, router, cached_mac).into(),
        (Some(IpAddr::V6(source)), IpAddr::V6(router)) => {
            let to = cached_mac.map_or(solicited_node(router), |cached| (cached, router));
            let message = [&solicitation(router)[..], &SOURCE_MAC_OPTION, &mac].concat();
            icmpv6_frame((mac, source), to, message)
        }
        (_, IpAddr::V6(_)) => address_probe(mac, router),
    }
}

/// Builds a neighbour solicitation without options.
fn solicitation(target: Ipv6Addr) -> Vec<u8> {
    [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &target.octets()].concat()
}

/// Returns the MAC and the address of the multicast group that a host with `address` joins (RFC 4291, 2.7.1).
fn solicited_node(address: Ipv6Addr) -> ([u8; 6], Ipv6Addr) {
    let [.., a, b, c] = address.octets();
    let group = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c];
    ([0x33, 0x33, 0xff, a, b, c], Ipv6Addr::from(group))
}

/// Adds the checksum and the headers to an ICMPv6 message.
fn icmpv6_frame(from: ([u8; 6], Ipv6Addr), to: ([u8; 6], Ipv6Addr), mut message: Vec<u8>) -> Vec<u8> {
    let length = message.len() as u8;
    let addresses = [from.1.octets(), to.1.octets()].concat();
    let sum = checksum(&[&addresses[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let ip_header = [0x60, 0, 0, 0, 0, length, ICMPV6, HOP_LIMIT];
    let ethertype = ETHERTYPE_IPV6.to_be_bytes();
    [&to.0[..], &from.0, &ethertype, &ip_header, &addresses, &message].concat()
}

/// If the frame is an ARP reply or a neighbour advertisement, returns the address and the MAC that has it.
pub fn parse_reply(frame: &[u8]) -> Option<(IpAddr, [u8; 6])> {
    if let Some((address, mac)) = parse_arp_reply(frame) {
        return Some((address.into(), mac));
    }
    let frame = frame.first_chunk::<ADVERTISEMENT_FRAME_LEN>()?;
    let is_advertisement = frame[12..14] == ETHERTYPE_IPV6.to_be_bytes()
        && frame[20..22] == [ICMPV6, HOP_LIMIT]
        && frame[54] == ADVERTISEMENT;
    let target: [u8; 16] = frame[62..].try_into().ok()?;
    is_advertisement.then_some((target.into(), frame[6..12].try_into().ok()?))
}

/// Computes the Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks::<2>().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

/// Builds a gratuitous ARP in both forms: some receivers update their cache on a request, some on a reply
/// (RFC 5944, 4.6).
fn gratuitous_arp(mac: [u8; 6], address: Ipv4Addr) -> [[u8; ARP_FRAME_LEN]; 2] {
    [
        frame(BROADCAST, REQUEST, (mac, address), (ZERO_MAC, address)),
        frame(BROADCAST, REPLY, (mac, address), (mac, address)),
    ]
}

/// Builds an ARP request for `target`. It is unicast to the last known MAC, or else broadcast.
fn arp_request(
    mac: [u8; 6],
    source: Ipv4Addr,
    target: Ipv4Addr,
    cached_mac: Option<[u8; 6]>,
) -> [u8; ARP_FRAME_LEN] {
    frame(
        cached_mac.unwrap_or(BROADCAST),
        REQUEST,
        (mac, source),
        (ZERO_MAC, target),
    )
}

/// Returns the sender's addresses if the frame is an ARP reply.
fn parse_arp_reply(frame: &[u8]) -> Option<(Ipv4Addr, [u8; 6])> {
    let frame: &[u8; ARP_FRAME_LEN] = frame.get(..ARP_FRAME_LEN)?.try_into().ok()?;
    let is_reply = frame[12..14] == ETHERTYPE_ARP.to_be_bytes()
        && frame[14..20] == ARP_HEADER_PREFIX
        && frame[20..22] == [0, REPLY];
    let address: [u8; 4] = frame[28..32].try_into().ok()?;
    is_reply.then_some((address.into(), frame[22..28].try_into().ok()?))
}

fn frame(
    to: [u8; 6],
    operation: u8,
    sender: ([u8; 6], Ipv4Addr),
    target: ([u8; 6], Ipv4Addr),
) -> [u8; ARP_FRAME_LEN] {
    let mut frame = [0; ARP_FRAME_LEN];
    frame[..6].copy_from_slice(&to);
    frame[6..12].copy_from_slice(&sender.0);
    frame[12..14].copy_from_slice(&ETHERTYPE_ARP.to_be_bytes());
    frame[14..20].copy_from_slice(&ARP_HEADER_PREFIX);
    frame[21] = operation;
    frame[22..28].copy_from_slice(&sender.0);
    frame[28..32].copy_from_slice(&sender.1.octets());
    frame[32..38].copy_from_slice(&target.0);
    frame[38..].copy_from_slice(&target.1.octets());
    frame
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 100);

    #[test]
    fn gratuitous_arp_forms_match_standard() {
        let [request, reply] = gratuitous_arp(MAC, ADDRESS);
        let golden = [
            0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0, 1, 8, 6, 0, 1, 8, 0, 6, 4, 0, 1, 2, 0, 0, 0,
            0, 1, 192, 168, 50, 100, 0, 0, 0, 0, 0, 0, 192, 168, 50, 100,
        ];
        assert_eq!(request, golden);
        let mut expected = golden;
        expected[21] = 2;
        expected[32..38].copy_from_slice(&MAC);
        assert_eq!(reply, expected);
    }

    #[test]
    fn probes_have_no_source_address() {
        let probe = address_probe(MAC, ADDRESS.into());
        assert_eq!(probe[..6], BROADCAST);
        assert_eq!(probe[28..32], [0; 4]);
        assert_eq!(probe[38..], ADDRESS.octets());

        let address: Ipv6Addr = "2001:db8::12:3456".parse().unwrap();
        let group: Ipv6Addr = "ff02::1:ff12:3456".parse().unwrap();
        let probe = address_probe(MAC, address.into());
        assert_eq!(probe[..6], [0x33, 0x33, 0xff, 0x12, 0x34, 0x56]);
        assert_eq!(probe[22..38], [0; 16]);
        assert_eq!(probe[38..54], group.octets());
        assert_eq!(probe[62..], address.octets());
        assert_eq!(checksum(&[&probe[22..], &[0, 24, 0, ICMPV6]].concat()), 0);
    }

    #[test]
    fn ipv6_router_is_asked_by_unicast_once_its_mac_is_known() {
        let [source, router] = ["fe80::2", "fe80::1"].map(|text| text.parse::<Ipv6Addr>().unwrap());
        let request = |cached| router_request(MAC, Some(source.into()), router.into(), cached);
        assert_eq!(request(None)[..6], [0x33, 0x33, 0xff, 0, 0, 1]);
        let unicast = request(Some([4; 6]));
        assert_eq!(unicast[..6], [4; 6]);
        assert_eq!(unicast[22..38], source.octets());
        assert_eq!(unicast[38..54], router.octets());
        assert_eq!(unicast[78..], [1, 1, 2, 0, 0, 0, 0, 1]);
        assert_eq!(checksum(&[&unicast[22..], &[0, 32, 0, ICMPV6]].concat()), 0);
    }

    #[test]
    fn announcements_are_replies_and_probes_are_not() {
        for address in [IpAddr::V4(ADDRESS), "2001:db8::100".parse().unwrap()] {
            let announcement = announcements(MAC, address).pop().unwrap();
            assert_eq!(parse_reply(&announcement), Some((address, MAC)));
            assert_eq!(parse_reply(&announcement[..40]), None);
            assert_eq!(parse_reply(&address_probe(MAC, address)), None);
        }
    }

    #[test]
    fn announces_immediately_then_repeats_for_a_minute() {
        let times: Vec<u128> = (0..)
            .map_while(announcement_delay)
            .map(|after| after.as_millis())
            .collect();
        assert_eq!(times[..7], [0, 20, 100, 300, 1000, 4000, 8000]);
        assert_eq!(times.last(), Some(&60_000));
        assert!(times.is_sorted());
        assert_eq!(announcement_delay(usize::MAX), None);
    }

    proptest! {
        #[test]
        fn arp_reply_yields_its_sender(mac: [u8; 6], address: [u8; 4], tail in prop::collection::vec(any::<u8>(), 0..20)) {
            let mut bytes = gratuitous_arp(mac, address.into())[1].to_vec();
            bytes.extend(tail);
            prop_assert_eq!(parse_arp_reply(&bytes), Some((address.into(), mac)));
            // An ARP request is not a reply.
            prop_assert_eq!(parse_arp_reply(&arp_request(mac, address.into(), ADDRESS, None)), None);
        }

        #[test]
        fn random_input_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            if let Some((address, mac)) = parse_arp_reply(&bytes) {
                prop_assert_eq!(&bytes[22..28], &mac);
                prop_assert_eq!(&bytes[28..32], &address.octets());
            }
        }
    }
}
