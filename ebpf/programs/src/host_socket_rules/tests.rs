//! Tests the rules for sockets of a node's own processes. Covers connecting to published ports, binding these
//! ports, and remembering the address that was dialed.

use super::*;
use proptest::prelude::*;

const TCP: u16 = 6;
const MESH: u32 = u32::from_ne_bytes([169, 254, 1, 1]);
const DEDICATED: u32 = u32::from_ne_bytes([169, 254, 128, 7]);
const OWN: [u8; 4] = [192, 0, 2, 1];
const BRIDGE: [u8; 4] = [172, 17, 0, 1];
const FLOATING: [u8; 4] = [192, 0, 2, 50];

/// Ports 80 and 53 are published on all addresses, and port 81 only on the floating IP. A local resolver
/// listens on 127.0.1.1.
struct Fake;

impl Node for Fake {
    fn local(&mut self, address: &Address) -> Option<LocalAddressValue> {
        let (placeholder_be, outside) = match address.to_v4().map(u32::to_ne_bytes)? {
            OWN => (MESH, 1),
            BRIDGE => (MESH, 0),
            FLOATING => (DEDICATED, 1),
            _ => return None,
        };
        Some(LocalAddressValue {
            placeholder_be,
            outside,
        })
    }

    fn mesh_address(&mut self) -> u32 {
        MESH
    }

    fn is_published(&mut self, protocol: u16, address_be: u32, port_be: u16) -> bool {
        protocol == TCP
            && match u16::from_be(port_be) {
                80 | 53 => address_be == MESH,
                81 => address_be == DEDICATED,
                _ => false,
            }
    }

    fn has_listener(&mut self, _protocol: u16, address: &Address, port_be: u16) -> bool {
        *address == v4([127, 0, 1, 1]) && port_be == DNS_PORT_BE
    }
}

fn v4(octets: [u8; 4]) -> Address {
    Address::v4(u32::from_ne_bytes(octets))
}

fn v6(words: [u32; 4]) -> Address {
    Address {
        words_be: words.map(u32::to_be),
    }
}

#[test]
fn loopback_and_own_addresses_map_to_mesh() {
    let dial = |address: &Address, port: u16| destination(&mut Fake, TCP, address, port.to_be());
    for octets in [[127, 0, 0, 1], [127, 9, 9, 9], OWN, BRIDGE] {
        assert_eq!(dial(&v4(octets), 80), Some(MESH), "{octets:?}");
        assert_eq!(dial(&v4(octets), 82), None, "{octets:?}");
    }
    assert_eq!(dial(&v6([0, 0, 0, 1]), 80), Some(MESH));
    assert_eq!(dial(&v6([0, 0, 0, 2]), 80), None);
    assert_eq!(dial(&v4([192, 0, 2, 2]), 80), None);
    assert_eq!(dial(&v4([0, 0, 0, 0]), 80), None);
    assert_eq!(destination(&mut Fake, 17, &v4(OWN), 80_u16.to_be()), None);
    // A dedicated address serves only its own ports.
    assert_eq!(dial(&v4(FLOATING), 80), None);
    assert_eq!(dial(&v4(FLOATING), 81), Some(DEDICATED));
    assert_eq!(dial(&v4(OWN), 81), None);
    // A server that was listening before the port was published stays reachable.
    for resolver in [[127, 0, 1, 1], [127, 0, 0, 53], [127, 0, 0, 54]] {
        assert_eq!(dial(&v4(resolver), 53), None);
    }
    assert_eq!(dial(&v4([127, 0, 0, 1]), 53), Some(MESH));
}

#[test]
fn published_ports_are_guarded() {
    let guarded = |address: &Address, port: u16| is_reserved(&mut Fake, TCP, address, port.to_be());
    let anywhere = [
        v4([0; 4]),
        v4([127, 0, 0, 1]),
        v4(OWN),
        v4(BRIDGE),
        v4([10, 0, 0, 1]),
    ];
    for address in anywhere {
        assert!(guarded(&address, 80), "{address:?}");
        assert!(!guarded(&address, 82), "{address:?}");
        assert!(!guarded(&address, 0), "{address:?}");
    }
    for address in [v6([0; 4]), v6([0, 0, 0, 1])] {
        assert!(guarded(&address, 80), "{address:?}");
    }
    assert!(!guarded(&v6([0xfd00_0000, 0, 0, 1]), 80));
    // Resolvers keep the addresses that are not the node's.
    assert!(guarded(&v4([0; 4]), 53) && guarded(&v4(OWN), 53));
    for address in [
        v4([127, 0, 0, 53]),
        v4(BRIDGE),
        v4([10, 0, 0, 1]),
        v6([0, 0, 0, 1]),
    ] {
        assert!(!guarded(&address, 53), "{address:?}");
    }
    assert!(guarded(&v4(FLOATING), 81) && !guarded(&v4(OWN), 81));
}

proptest! {
    /// As long as there are no more destinations than slots, each reply appears to come from the address that
    /// was last dialed for it.
    #[test]
    fn original_destination_is_recorded(dialed in proptest::collection::vec((0_u8..=255, 0_u16..DIALED_SLOTS as u16), 1..40)) {
        let mut value = DialedValue::default();
        let mut model = [None; DIALED_SLOTS];
        for (last, port) in dialed {
            let address = v4([127, 0, 0, last]);
            record_destination(&mut value, &address, MESH, port.to_be());
            model[usize::from(port)] = Some(address);
        }
        for (port, expected) in (0_u16..).zip(model) {
            prop_assert_eq!(original_destination(&value, MESH, port.to_be()), expected);
            prop_assert_eq!(original_destination(&value, DEDICATED, port.to_be()), None);
        }
    }
}

#[test]
fn evicts_oldest_destination() {
    let mut value = DialedValue::default();
    for port in 0..=DIALED_SLOTS as u16 {
        record_destination(&mut value, &v4(OWN), MESH, port);
    }
    assert_eq!(original_destination(&value, MESH, 0), None);
    assert_eq!(
        original_destination(&value, MESH, DIALED_SLOTS as u16),
        Some(v4(OWN))
    );
}
