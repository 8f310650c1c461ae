//! Tests connections from and to the gateway across two nodes.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener, TcpStream};

use skep_ebpf_loader::*;

use super::{DB, WEB, address, address_v6, allow, connect, lab, set_flags, transfer};
use crate::lab::Lab;
use crate::workloads::IO_TIMEOUT;

/// Connects from `WEB` to `DB` by IPv4 and by IPv6. Returns the errors.
fn dial(lab: &Lab, port: u16) -> [Option<ErrorKind>; 2] {
    [IpAddr::V4(address(DB)), IpAddr::V6(address_v6(DB))].map(|ip| {
        let to = (ip, port).into();
        let stream = lab.containers[WEB]
            .space
            .run(|| TcpStream::connect_timeout(&to, IO_TIMEOUT));
        stream.err().map(|error| error.kind())
    })
}

/// Listens on a port of `DB` by IPv4 and by IPv6.
fn listen(lab: &Lab, port: u16) -> TcpListener {
    let listener = lab.containers[DB].space.run(|| TcpListener::bind(("::", port)));
    listener.expect("listen")
}

#[test]
fn the_gateway_reaches_only_routed_ports() {
    let mut lab = lab(Lab::new(2), 1);
    set_flags(&mut lab, WEB, WorkloadFlags::GATEWAY | WorkloadFlags::ROUTES_ONLY);
    allow(&mut lab, DB, RuleKey::ROUTES, 80);
    allow(&mut lab, DB, RuleKey::ROUTES, 81);
    lab.sync();
    let _listeners = [listen(&lab, 80), listen(&lab, 5432)];
    assert_eq!(dial(&lab, 80), [None; 2]);
    assert_eq!(dial(&lab, 5432), [Some(ErrorKind::ConnectionRefused); 2]);

    let [client, server] = connect(&lab, WEB, DB, 81);
    lab.tables.policy.rules.clear();
    lab.sync();
    assert_eq!(dial(&lab, 80), [Some(ErrorKind::ConnectionRefused); 2]);
    transfer(&server, &client);
    transfer(&client, &server);
}

#[test]
fn an_egress_rule_opens_the_gateway_on_an_isolated_network() {
    let mut lab = lab(Lab::new(2), 1);
    set_flags(&mut lab, DB, WorkloadFlags::ISOLATED | WorkloadFlags::GATEWAY);
    set_flags(&mut lab, WEB, WorkloadFlags::ISOLATED | WorkloadFlags::REMOTE);
    lab.sync();
    // Only the client's node knows its egress rules.
    set_flags(
        &mut lab,
        WEB,
        WorkloadFlags::ISOLATED | WorkloadFlags::CONFINED | WorkloadFlags::EGRESS_RULES,
    );
    allow(&mut lab, WEB, RuleKey::GATEWAY, 8080);
    lab.sync_one(0);
    let _listeners = [listen(&lab, 8080), listen(&lab, 8443)];
    assert_eq!(dial(&lab, 8080), [None; 2]);
    assert_eq!(dial(&lab, 8443), [Some(ErrorKind::ConnectionRefused); 2]);
}
