//! Tests attacks on the flow tables with forged IPv4 and IPv6 packets. The attacker fakes handshakes without
//! knowing the task's sequence number. The attacker also sends resets and FINs for other clients'
//! connections, and floods of datagrams. See `flow_table_pressure.rs` for tests with a full table.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use crate::flow_table_pressure::{Pair, assert_all_alive};
use crate::forger::{Forger, Kind, TASK_ISN, VIP, forge, lab, node};
use crate::lab::Lab;
use crate::packets::{ACK, FIN, RST, SYN};
use crate::workloads::*;

const LIMIT: u32 = 256;
/// More flows than any flow table holds.
const FLOOD_FLOWS: u32 = 4096;
const HOUR: Duration = Duration::from_secs(3600);

/// Returns the address of a forged client. Every second one is IPv6.
fn forged_client(number: u32) -> SocketAddr {
    if number.is_multiple_of(2) {
        (Ipv4Addr::from(0xc612_0000 + number), 2000).into()
    } else {
        (Ipv6Addr::new(0x2001, 0xdb8, number as u16, 0, 0, 0, 0, 1), 2000).into()
    }
}

/// A real connection of each family.
fn connect(lab: &Lab, listener: &TcpListener) -> Vec<Pair> {
    let pair = |is_v6| {
        let stream = lab
            .client
            .run(|| TcpStream::connect_timeout(&node(is_v6), IO_TIMEOUT));
        let pair = (stream.expect("connect"), listener.accept().expect("accept").0);
        for end in [&pair.0, &pair.1] {
            end.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        }
        pair
    };
    vec![pair(false), pair(true)]
}

#[test]
fn forged_packets_fill_no_table_and_end_no_connection() {
    let mut lab = lab(LIMIT);
    let listener = lab.containers[0].space.run(|| TcpListener::bind("[::]:80"));
    let listener = listener.expect("listen");
    real_resets_end_flows(&mut lab, &listener);
    let mut pairs = connect(&lab, &listener);
    assert_all_alive(&mut pairs);
    forged_fins_and_resets_are_ignored(&mut lab, &mut pairs);
    forge(&mut lab, forged_handshakes_establish_nothing);
    forge(&mut lab, datagrams_evict_no_connection);
    assert_all_alive(&mut pairs);
    forge(&mut lab, floods_evict_no_handshake_of_another_kind);
    assert_all_alive(&mut pairs);
}

fn real_resets_end_flows(lab: &mut Lab, listener: &TcpListener) {
    let mut pairs = connect(lab, listener);
    assert_all_alive(&mut pairs);
    assert_eq!(forge(lab, |forger| forger.collect(Duration::ZERO)), 2);
    for (mut stream, mut served) in pairs {
        // This is far from the sequence number of the handshake.
        std::thread::scope(|scope| {
            scope.spawn(|| stream.write_all(&vec![0; 1 << 20]).expect("send"));
            served.read_exact(&mut vec![0; 1 << 20]).expect("receive");
        });
        // A socket that is closed with unread data sends a reset.
        served.write_all(b"unread").expect("send");
        stream.peek(&mut [0; 1]).expect("receive");
        drop(stream);
        served.peek(&mut [0; 1]).expect_err("a reset");
    }
    assert_eq!(forge(lab, |forger| forger.collect(Duration::ZERO)), 0);
}

fn forged_fins_and_resets_are_ignored(lab: &mut Lab, pairs: &mut [Pair]) {
    let clients = pairs
        .iter()
        .map(|(stream, _)| stream.local_addr().expect("an address"));
    let clients: Vec<SocketAddr> = clients.collect();
    forge(lab, |forger| {
        for client in &clients {
            for guess in (0..=u32::MAX).step_by(1 << 24) {
                for flags in [RST, RST | ACK, FIN | ACK, SYN] {
                    let is_passed_on = forger.client(*client, Kind::Tcp(flags, guess, guess));
                    assert!(is_passed_on, "the task judges each of them");
                }
            }
        }
        assert_eq!(forger.collect(2 * HOUR), 2);
    });
    assert_all_alive(pairs);
    assert_eq!(
        forge(lab, |forger| forger.collect(23 * HOUR)),
        2,
        "packets followed"
    );
}

fn forged_handshakes_establish_nothing(forger: &mut Forger<'_>) {
    let before = forger.collect(Duration::ZERO);
    for client in (0..LIMIT).map(forged_client) {
        forger.begin(client);
        for (flags, acknowledged) in [(0, TASK_ISN + 1), (FIN, TASK_ISN + 1), (ACK, TASK_ISN), (ACK, 0)] {
            forger.client(client, Kind::Tcp(flags, 1, acknowledged));
        }
    }
    assert_eq!(forger.collect(Duration::ZERO), before);
    for client in [0, 1].map(forged_client) {
        forger.client(client, Kind::Tcp(ACK, 1, TASK_ISN + 1));
        forger.client(client, Kind::Tcp(FIN | ACK, 1, TASK_ISN + 1));
    }
    assert_eq!(forger.collect(Duration::from_secs(60)), before + 2);
    assert_eq!(forger.collect(HOUR / 6), before, "one side has closed them");
}

fn datagrams_evict_no_connection(forger: &mut Forger<'_>) {
    for round in 0..4 {
        for client in (round * LIMIT..(round + 1) * LIMIT).map(forged_client) {
            assert!(forger.client(client, Kind::Udp) && forger.task(client, Kind::Udp));
            assert!(forger.client(client, Kind::Udp), "also in a full table");
        }
        let left = forger.collect(Duration::from_secs(5));
        assert_eq!(left, u64::from(LIMIT - LIMIT / 16), "the table was full");
    }
}

fn floods_evict_no_handshake_of_another_kind(forger: &mut Forger<'_>) {
    let last = Kind::Tcp(ACK, 1, TASK_ISN + 1);
    let clients = [FLOOD_FLOWS, FLOOD_FLOWS + 1].map(forged_client);
    assert!(forger.container(40_000, VIP, Kind::Tcp(SYN, 0, 0)));
    for client in clients {
        forger.begin(client);
    }
    for client in (0..FLOOD_FLOWS).map(forged_client) {
        assert!(forger.client(client, Kind::Udp));
    }
    assert!(clients.into_iter().all(|client| forger.client(client, last)));
    for client in (0..FLOOD_FLOWS).map(forged_client) {
        forger.begin(client);
    }
    assert!(forger.container(40_000, VIP, last));
}

/// A resolver or a proxy opens a flow for each query, and the task needs some time for each response.
/// Unanswered datagrams have filled the table of waiting flows, so these flows share an LRU table.
#[test]
fn replied_udp_flows_are_evicted_before_pending_ones() {
    /// An eighth of a table of finished UDP flows.
    const WAITING: u16 = 1024;
    let client = |number: u16| SocketAddr::from(([198, 51, 100, 7], 10_000 + number));
    let lost = forge(&mut lab(131_072), |forger| {
        for client in (0..32_768).map(forged_client) {
            assert!(forger.client(client, Kind::Udp));
        }
        let is_lost = |number: &u16| {
            assert!(forger.client(client(*number), Kind::Udp));
            let replied = number.checked_sub(WAITING);
            replied.is_some_and(|replied| !forger.task(client(replied), Kind::Udp))
        };
        (0..40_000).filter(is_lost).count()
    });
    assert_eq!(lost, 0);
}
