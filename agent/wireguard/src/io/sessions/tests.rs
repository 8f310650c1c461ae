//! Tests devices that exchange datagrams in memory. Device 0 is the only peer of all others.

use std::collections::{BTreeMap, VecDeque};

use super::*;
use crate::core::fixtures::ipv4;

const SECRET: &[u8] = b"this must not be readable";

fn key(number: u8) -> PrivateKey {
    PrivateKey::new([number; 32])
}

fn endpoint(number: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, number], u16::from(number)))
}

/// Gives the peer `number` the tunnel address that ends in `address`.
fn put(number: u8, address: u8) -> Change {
    let peer = Peer {
        endpoint: endpoint(number),
        address: Ipv4Addr::new(240, 0, 0, address),
    };
    Change {
        put: BTreeMap::from([(key(number).public(), peer)]),
        ..Change::default()
    }
}

fn packet(source: u8, destination: u8) -> Vec<u8> {
    ipv4(&[240, 0, 0, source, 240, 0, 0, destination], 17, 0, SECRET)
}

struct Network(Vec<Sessions>);

impl Network {
    fn new(peers: u8) -> Self {
        let mut devices = Vec::new();
        for number in 0..=peers {
            let mut device = Sessions::default();
            device.set_key(&key(number));
            devices.push(device);
        }
        for number in 1..=peers {
            devices[0].apply(&put(number, number)).unwrap();
            devices[usize::from(number)].apply(&put(0, 0)).unwrap();
        }
        Self(devices)
    }

    /// Lets a device send `packet`, and returns the devices that receive it.
    fn send(&mut self, sender: u8, packet: &[u8]) -> Vec<u8> {
        let mut wire = VecDeque::new();
        self.0[usize::from(sender)].encrypt(packet, |to, bytes| wire.push_back((sender, to, bytes.to_vec())));
        let mut receivers = Vec::new();
        while let Some((from, to, datagram)) = wire.pop_front() {
            assert!(!datagram.windows(SECRET.len()).any(|bytes| bytes == SECRET));
            let receiver = to.port() as u8;
            let reply = |to: SocketAddr, bytes: &[u8]| wire.push_back((receiver, to, bytes.to_vec()));
            if let Some(received) = self.0[usize::from(receiver)].decrypt(endpoint(from), &datagram, reply) {
                assert_eq!(received.to_vec(), packet);
                receivers.push(receiver);
            }
        }
        receivers
    }
}

#[test]
fn each_packet_reaches_only_its_peer() {
    let mut network = Network::new(8);
    // The first round needs handshakes, and the second one uses the sessions.
    for _ in 0..2 {
        for number in 1..=8 {
            assert_eq!(network.send(0, &packet(0, number)), [number]);
            assert_eq!(network.send(number, &packet(number, 0)), [0]);
        }
        network.0[0].tick(|_, _| {});
    }
    assert_eq!(network.0[0].status(0).handshakes.len(), 8);
    assert!(network.send(0, &packet(0, 9)).is_empty(), "no such peer");
    assert!(network.send(1, &packet(2, 0)).is_empty(), "a forged source");
}

#[test]
fn a_new_peer_lacks_a_session_until_its_handshake() {
    let mut network = Network::new(2);
    for number in [1, 2] {
        assert!(!network.0[0].has_all_sessions());
        assert_eq!(network.send(0, &packet(0, number)), [number]);
    }
    assert!(network.0[0].has_all_sessions());
    network.0[0].apply(&put(3, 3)).unwrap();
    assert!(!network.0[0].has_all_sessions());
}

#[test]
fn changes_take_effect_in_established_sessions() {
    let mut network = Network::new(2);
    for number in [1, 2] {
        assert_eq!(network.send(number, &packet(number, 0)), [0]);
    }
    // Peer 2 takes over the address of peer 1.
    network.0[0].apply(&put(2, 1)).unwrap();
    assert!(network.send(1, &packet(1, 0)).is_empty());
    assert!(network.send(2, &packet(2, 0)).is_empty());
    assert_eq!(network.send(2, &packet(1, 0)), [0]);

    let remove = |number| Change {
        remove: vec![key(number).public()],
        ..Change::default()
    };
    network.0[0].apply(&remove(1)).unwrap();
    assert_eq!(network.send(0, &packet(0, 1)), [2]);
    network.0[0].apply(&remove(2)).unwrap();
    assert!(network.send(0, &packet(0, 1)).is_empty());
    assert!(network.send(2, &packet(1, 0)).is_empty());
}

#[test]
fn only_new_authentic_datagrams_move_a_peer() {
    let mut network = Network::new(1);
    assert_eq!(network.send(1, &packet(1, 0)), [0]);
    let mut datagram = Vec::new();
    network.0[1].encrypt(&packet(1, 0), |_, bytes| datagram = bytes.to_vec());
    let mut forged = datagram.clone();
    forged[20] ^= 1;
    for (case, bytes, from, is_accepted, location) in [
        ("plaintext", &packet(1, 0), 7, false, 1),
        ("forged", &forged, 7, false, 1),
        ("authentic", &datagram, 8, true, 8),
        ("replayed", &datagram, 9, false, 8),
    ] {
        let received = network.0[0].decrypt(endpoint(from), bytes, |_, _| {});
        assert_eq!(received.is_some(), is_accepted, "{case}");
        let peers = network.0[0].status(0).device.peers;
        assert_eq!(peers[&key(1).public()].endpoint, endpoint(location), "{case}");
    }
}

#[test]
fn a_flood_from_forged_addresses_needs_cookies() {
    const RESPONSE: u8 = 2;
    const COOKIE: u8 = 3;
    let mut network = Network::new(2);
    let initiate = |device: &mut Sessions| {
        let session = device.peers.get_mut(&key(0).public()).unwrap();
        let message = session.noise.format_handshake_initiation(true).unwrap();
        let mut datagram = Vec::new();
        let mut send = |_: SocketAddr, bytes: &[u8]| datagram = bytes.to_vec();
        session.transmit(message.into(), &mut device.by_index, &mut send);
        datagram
    };
    let reply_of = |device: &mut Sessions, from: u8, datagram: &[u8]| {
        let mut reply = Vec::new();
        let received = device.decrypt(endpoint(from), datagram, |_, bytes| reply = bytes.to_vec());
        assert!(received.is_none());
        reply
    };
    let [device, peer, victim] = &mut network.0[..] else {
        panic!("three devices");
    };
    let replayed = initiate(victim);
    let replies: Vec<_> = (100..200).map(|from| reply_of(device, from, &replayed)).collect();
    let cookies = replies.iter().filter(|reply| reply.first() == Some(&COOKIE));
    assert_eq!(cookies.count(), 100 - INITIATION_LIMIT - 2);

    // A real peer gets through with its second attempt.
    let cookie = reply_of(device, 1, &initiate(peer));
    assert_eq!(cookie[0], COOKIE);
    assert!(reply_of(peer, 0, &cookie).is_empty());
    assert_eq!(reply_of(device, 1, &initiate(peer))[0], RESPONSE);

    device.tick(|_, _| {});
    assert!(reply_of(device, 200, &replayed).is_empty(), "the load has ended");
}
