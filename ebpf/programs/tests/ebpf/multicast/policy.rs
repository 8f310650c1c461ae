//! Tests that network policy applies to each copy of a broadcast or multicast datagram, and admits its
//! replies.

use std::net::IpAddr;

use skep_ebpf_loader::*;

use super::{
    FIRST, LENGTHS, PORT, SECOND, SENDER, address, address_v6, assert_delivered, assert_silent, bind,
    destinations, lab, listen, query, receive,
};
use crate::lab::Lab;
use crate::workloads::APP;

fn identity(container: usize) -> u64 {
    100 + container as u64
}

/// Makes each container a service and a stack of its own, with these flags.
fn set_flags(lab: &mut Lab, flags: [WorkloadFlags; 3]) {
    for (container, flags) in flags.into_iter().enumerate() {
        let workload = Workload {
            service: identity(container),
            stack: identity(container),
            flags,
            pad: 0,
        };
        for ip in [IpAddr::V4(address(container)), IpAddr::V6(address_v6(container))] {
            lab.tables.policy.workloads.insert((APP, ip), workload);
        }
    }
}

/// Lets `SENDER` send to one UDP port of the container.
fn allow(lab: &mut Lab, container: usize, port: u16) {
    let key = RuleKey {
        subject: identity(container),
        peer: identity(SENDER),
    };
    let range = PortRange {
        first: port,
        last: port,
        protocols: PortRange::UDP,
    };
    lab.tables.policy.rules.insert(key, PortSet::from([range]));
}

/// Nobody may connect to `SENDER`. It may send to `PORT` of `FIRST`, and to another port of `SECOND`.
fn closed_lab() -> Lab {
    let mut lab = lab(Lab::new(1));
    set_flags(&mut lab, [WorkloadFlags::INGRESS_RULES; 3]);
    allow(&mut lab, FIRST, PORT);
    allow(&mut lab, SECOND, PORT + 1);
    lab.sync();
    lab
}

#[test]
fn only_allowed_receivers_get_a_datagram_and_may_reply() {
    let mut lab = closed_lab();
    for to in destinations() {
        let [first, second] = [FIRST, SECOND].map(|container| listen(&lab, container, to));
        for length in LENGTHS {
            println!("{length} bytes to {to}");
            let sender = query(&lab, to, length);
            let source = receive(&first, length);
            // An SSDP server replies from another port.
            let other_port = bind(&lab.containers[FIRST].space, to, 0);
            for socket in [&first, &other_port] {
                socket.send_to(&vec![8; length], source).expect("reply");
                receive(&sender, length);
            }
            // The scope of a link-local address differs between containers. Without one, the route decides.
            second.send_to(b"x", (source.ip(), source.port())).expect("send");
            let unused = bind(&lab.containers[SENDER].space, to, PORT);
            first.send_to(b"x", (source.ip(), PORT)).expect("send");
            for socket in [&sender, &second, &unused] {
                assert_silent(socket);
            }
        }
    }
    // For each destination, four copies and four unicast datagrams were denied.
    let denied = lab.nodes[0].drops(DropReason::IngressRule);
    assert_eq!(denied, 8 * destinations().len() as u64);
}

#[test]
fn a_removed_rule_ends_the_replies() {
    let mut lab = closed_lab();
    let to = destinations()[0];
    let first = listen(&lab, FIRST, to);
    let sender = query(&lab, to, 5);
    let source = receive(&first, 5);
    lab.tables.policy.rules.clear();
    lab.sync();
    first.send_to(b"x", source).expect("reply");
    assert_silent(&sender);
}

#[test]
fn isolation_stops_multicast_unless_it_is_audited() {
    let mut lab = lab(Lab::new(1));
    set_flags(&mut lab, [WorkloadFlags::ISOLATED; 3]);
    lab.sync();
    for to in destinations() {
        let first = listen(&lab, FIRST, to);
        query(&lab, to, 5);
        assert_silent(&first);
    }
    let sent = destinations().len() as u64;
    assert_eq!(lab.nodes[0].drops(DropReason::Isolated), 2 * sent);
    assert_eq!(lab.nodes[0].drops(DropReason::NoReceiver), sent);

    set_flags(&mut lab, [WorkloadFlags::ISOLATED_AUDIT; 3]);
    lab.sync();
    assert_delivered(&lab, &[FIRST, SECOND]);
}

/// Egress rules are about destinations outside the container's networks.
#[test]
fn egress_rules_do_not_stop_multicast() {
    let mut lab = lab(Lab::new(1));
    set_flags(&mut lab, [WorkloadFlags::EGRESS_RULES; 3]);
    lab.sync();
    assert_delivered(&lab, &[FIRST, SECOND]);
}
