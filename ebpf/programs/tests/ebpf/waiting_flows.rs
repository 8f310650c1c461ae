//! Tests that flows which wait for a response or for the end of a handshake survive a busy node's other
//! traffic. The tests count flows, so the machine's speed does not matter.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;

use skep_ebpf_loader::max_flows;

use crate::forger::{Forger, Kind, TASK_ISN, VIP, forge, lab};
use crate::packets::{ACK, FIN, SYN};

/// The source ports of the other traffic. They are over twice as many as any LRU table of flows holds.
const LOAD: Range<u16> = 10_000..50_000;
const BUSY: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 7));
const QUIET: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 7, 0, 0, 0, 0, 1));
const HANDSHAKE_ACK: Kind = Kind::Tcp(ACK, 1, TASK_ISN + 1);

#[derive(Debug, Clone, Copy)]
enum Client {
    /// The container, which dials the VIP.
    Container,
    /// An outside address, which dials the published port.
    Outside(IpAddr),
}

impl Client {
    /// Returns whether the packet from this port reaches the task.
    fn send(self, forger: &mut Forger<'_>, port: u16, kind: Kind) -> bool {
        match self {
            Self::Container => forger.container(port, VIP, kind),
            Self::Outside(address) => forger.client(SocketAddr::new(address, port), kind),
        }
    }

    /// Returns whether the task's packet to this port is translated and delivered.
    fn receive(self, forger: &mut Forger<'_>, port: u16, kind: Kind) -> bool {
        match self {
            Self::Container => forger.reply_to_container(port, kind) == VIP,
            Self::Outside(address) => forger.task(SocketAddr::new(address, port), kind),
        }
    }

    fn begin_handshake(self, forger: &mut Forger<'_>, port: u16) {
        assert!(self.send(forger, port, Kind::Tcp(SYN, 0, 0)));
        assert!(self.receive(forger, port, Kind::Tcp(SYN | ACK, TASK_ISN, 1)));
    }

    fn connect_and_close(self, forger: &mut Forger<'_>, port: u16) {
        self.begin_handshake(forger, port);
        assert!(self.send(forger, port, Kind::Tcp(FIN | ACK, 1, TASK_ISN + 1)));
        assert!(self.receive(forger, port, Kind::Tcp(FIN | ACK, TASK_ISN + 1, 2)));
        assert!(self.send(forger, port, Kind::Tcp(ACK, 2, TASK_ISN + 2)));
    }

    fn exchange(self, forger: &mut Forger<'_>, port: u16) {
        assert!(self.send(forger, port, Kind::Udp) && self.receive(forger, port, Kind::Udp));
    }

    /// Leaves a datagram without its response, and a handshake without its last ACK.
    fn begin_waiting(self, forger: &mut Forger<'_>, port: u16) {
        assert!(self.send(forger, port, Kind::Udp));
        self.begin_handshake(forger, port);
    }

    /// Returns whether the UDP flow and the TCP flow of [`Self::begin_waiting`] still exist.
    fn end_waiting(self, forger: &mut Forger<'_>, port: u16) -> [bool; 2] {
        [
            self.receive(forger, port, Kind::Udp),
            self.send(forger, port, HANDSHAKE_ACK),
        ]
    }
}

#[test]
fn finished_flows_evict_no_waiting_flow() {
    let busy = [Client::Container, Client::Outside(BUSY)];
    let waiting = [Client::Container, Client::Outside(BUSY), Client::Outside(QUIET)];
    let survivors = forge(&mut lab(max_flows(2 << 30)), |forger| {
        // The busy client has used up its quota when its flows begin to wait.
        (2000..2200).for_each(|port| Client::Outside(BUSY).exchange(forger, port));
        waiting
            .iter()
            .for_each(|client| client.begin_waiting(forger, 5000));
        for port in LOAD {
            for client in busy {
                client.connect_and_close(forger, port);
                client.exchange(forger, port);
            }
            // Each of these senders stays within its quota.
            Client::Outside(Ipv4Addr::from(0xc612_0000 + u32::from(port)).into()).exchange(forger, port);
        }
        waiting.map(|client| client.end_waiting(forger, 5000))
    });
    assert_eq!(survivors, [[true; 2]; 3], "UDP and TCP of {waiting:?}");
}

#[test]
fn further_responses_pass_after_traffic_of_other_classes() {
    let clients = [Client::Container, Client::Outside(QUIET)];
    let survivors = forge(&mut lab(max_flows(2 << 30)), |forger| {
        clients.iter().for_each(|client| client.exchange(forger, 5000));
        for port in LOAD {
            Client::Outside(BUSY).connect_and_close(forger, port);
            Client::Outside(BUSY).exchange(forger, port);
        }
        clients.map(|client| client.receive(forger, 5000, Kind::Udp))
    });
    assert_eq!(survivors, [true; 2], "{clients:?}");
}

#[test]
fn unanswered_flows_stay_bounded_and_displace_no_others() {
    let mut lab = lab(8192);
    let outside = Client::Outside(BUSY);
    forge(&mut lab, |forger| {
        outside.begin_waiting(forger, 5000);
        outside.begin_handshake(forger, 5001);
        assert!(outside.send(forger, 5001, HANDSHAKE_ACK));
        LOAD.for_each(|port| assert!(outside.send(forger, port, Kind::Udp)));
        assert_eq!(outside.end_waiting(forger, 5000), [true; 2]);
        assert!(outside.send(forger, 5001, HANDSHAKE_ACK));

        // The full table of outside clients leaves the containers' table free.
        Client::Container.begin_waiting(forger, 5000);
        LOAD.for_each(|port| Client::Container.exchange(forger, port));
        assert_eq!(Client::Container.end_waiting(forger, 5000), [true; 2]);

        // New flows get through while both tables are full.
        for client in [outside, Client::Container] {
            (50_000..54_000).for_each(|port| assert!(client.send(forger, port, Kind::Udp)));
            client.begin_waiting(forger, 5002);
            assert_eq!(client.end_waiting(forger, 5002), [true; 2], "{client:?}");
        }
    });
    let usage = lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    assert_eq!(usage.established.used, 5, "the completed handshakes");
    for table in [usage.waiting_mesh, usage.waiting_vip] {
        assert_eq!((table.used, table.limit), (2048, 2048));
    }
}

#[test]
fn flows_that_find_their_table_full_are_counted() {
    let mut lab = lab(8192);
    forge(&mut lab, |forger| {
        for (client, excess) in [(Client::Outside(BUSY), 30), (Client::Container, 7)] {
            (10_000..12_048 + excess).for_each(|port| assert!(client.send(forger, port, Kind::Udp)));
        }
    });
    let usage = lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    let counts = [usage.waiting_mesh, usage.waiting_vip].map(|table| table.overflows);
    assert_eq!(counts, [Some(30), Some(7)]);
}
