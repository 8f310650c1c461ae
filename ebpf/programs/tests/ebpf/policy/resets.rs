//! Tests that a new rule resets both ends of the connections that it forbids, and no others.

use std::net::{IpAddr, Ipv6Addr, TcpListener, TcpStream};

use skep_ebpf_loader::*;

use super::{
    BLOG, DB, DB_PORT, DB_VIP, WEB, address, address_v6, allow, assert_reset, frame, identity, lab,
    protect_db, send, set_flags, transfer,
};
use crate::lab::Lab;
use crate::packets::{ACK, Frame, RST, SYN, TCP};
use crate::single_packets::OUTSIDE;
use crate::workloads::{APP, IO_TIMEOUT, connect_from};

/// A server port in the range of ephemeral ports.
const GRPC_PORT: u16 = 50_051;

/// Connects to each address of `DB`, starting with its VIP. Returns the client's and the server's ends.
fn connect_to_db(lab: &Lab, client: usize, port: u16) -> [[TcpStream; 2]; 3] {
    connect_to(lab, client, &listen(lab, port))
}

fn listen(lab: &Lab, port: u16) -> TcpListener {
    let listener = lab.containers[DB]
        .space
        .run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)));
    listener.expect("listen")
}

fn connect_to(lab: &Lab, client: usize, listener: &TcpListener) -> [[TcpStream; 2]; 3] {
    let port = listener.local_addr().expect("an address").port();
    [
        IpAddr::V4(DB_VIP),
        IpAddr::V4(address(DB)),
        IpAddr::V6(address_v6(DB)),
    ]
    .map(|to| {
        let stream = lab.containers[client]
            .space
            .run(|| TcpStream::connect_timeout(&(to, port).into(), IO_TIMEOUT));
        [stream.expect("connect"), listener.accept().expect("accept").0]
    })
}

#[test]
fn isolation_keeps_the_connections_of_the_gateway_and_resets_both_ends_of_others() {
    let mut lab = lab(Lab::new(2), 1);
    lab.sync();
    let allowed = connect_to_db(&lab, WEB, GRPC_PORT);
    let forbidden = [DB_PORT, GRPC_PORT + 1].map(|port| connect_to_db(&lab, BLOG, port));
    set_flags(&mut lab, WEB, WorkloadFlags::ISOLATED | WorkloadFlags::GATEWAY);
    set_flags(&mut lab, BLOG, WorkloadFlags::ISOLATED);
    set_flags(&mut lab, DB, WorkloadFlags::ISOLATED);
    lab.sync();
    for [client, server] in &allowed {
        transfer(server, client);
        transfer(client, server);
        transfer(server, client);
    }
    for [client, server] in forbidden.iter().flatten() {
        assert_reset(client, server);
    }
}

/// `DB` may connect to its clients, so the packets alone do not show that `BLOG`'s connections are forbidden.
#[test]
fn the_servers_sockets_reveal_a_forbidden_connection_between_high_ports() {
    for db_node in [0, 1] {
        let mut lab = lab(Lab::new(2), db_node);
        lab.sync();
        let listener = listen(&lab, GRPC_PORT);
        let [allowed, client_sends, server_sends] =
            [WEB, BLOG, BLOG].map(|client| connect_to(&lab, client, &listener));
        set_flags(&mut lab, DB, WorkloadFlags::INGRESS_RULES);
        allow(&mut lab, DB, identity(WEB), GRPC_PORT);
        lab.sync();
        let accepted = lab.containers[DB].space.run(open_connections).expect("sockets");
        let servers = [IpAddr::V4(address(DB)), IpAddr::V6(address_v6(DB))];
        lab.nodes[db_node].with(|d| {
            assert!(d.has_untracked_connections(APP, servers[0]));
            d.track_connections(APP, &servers, &accepted).expect("flows");
        });
        for [client, server] in &allowed {
            transfer(server, client);
            transfer(client, server);
        }
        for [client, server] in &server_sends {
            assert_reset(server, client);
        }
        // Only the server's node has the flows, and it resets only when its own container sends.
        if db_node == 0 {
            for [client, server] in &client_sends {
                assert_reset(client, server);
            }
        }
    }
}

#[test]
fn only_older_connections_get_replies_from_a_forbidden_peer() {
    for peer_node in [0, 1] {
        // `DB` is the peer here, and `WEB` gets a rule that allows nobody.
        let mut lab = lab(Lab::new(2), peer_node);
        lab.sync();
        let listener = listen(&lab, DB_PORT);
        let older = connect_to(&lab, WEB, &listener);
        // The second connection gets a substitute port.
        let colliding = [DB_VIP, address(DB)].map(|to| {
            let stream = connect_from(&lab.containers[WEB].space, 40_000, to, DB_PORT);
            [stream.expect("connect"), listener.accept().expect("accept").0]
        });
        set_flags(&mut lab, WEB, WorkloadFlags::INGRESS_RULES);
        lab.sync();
        let open = lab.containers[WEB].space.run(open_connections).expect("sockets");
        let own = [IpAddr::V4(address(WEB)), IpAddr::V6(address_v6(WEB))];
        lab.nodes[0]
            .with(|d| d.track_connections(APP, &own, &open))
            .expect("flows");
        lab.sync();
        // Another node takes a substitute port for a server's, because it is not an ephemeral one.
        let colliding = colliding.iter().filter(|_| peer_node == 0);
        for [client, server] in older.iter().chain(colliding) {
            transfer(server, client);
            transfer(client, server);
        }
        let forged = frame(BLOG, 80, address(WEB), 40_001, TCP, ACK);
        let refused = Some(DropReason::IngressRule);
        assert_eq!(send(&mut lab, BLOG, &forged.bytes()), refused);
    }
}

#[test]
fn a_removed_rule_resets_both_ends_whichever_sends() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    protect_db(&mut lab);
    lab.sync();
    let client_sends = connect_to_db(&lab, WEB, DB_PORT);
    let server_sends = connect_to_db(&lab, WEB, DB_PORT);
    lab.tables.policy.rules.clear();
    lab.sync();
    for [client, server] in &client_sends {
        assert_reset(client, server);
    }
    for [client, server] in &server_sends {
        assert_reset(server, client);
    }
}

#[test]
fn resets_do_not_carry_data_around_the_rules() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    protect_db(&mut lab);
    set_flags(&mut lab, BLOG, WorkloadFlags::EGRESS_RULES);
    lab.sync();
    for flags in [SYN, ACK] {
        let segment = frame(WEB, 40_000, address(DB), DB_PORT, TCP, flags);
        assert_eq!(send(&mut lab, WEB, &segment.bytes()), None);
    }
    lab.tables.policy.rules.clear();
    lab.sync();
    let (ingress, egress) = (Some(DropReason::IngressRule), Some(DropReason::EgressRule));
    // Only the first empty reset of a known connection passes.
    for (container, to, payload, expected) in [
        (BLOG, OUTSIDE, "", egress),
        (BLOG, address(DB), "", ingress),
        (WEB, address(DB), "data", ingress),
        (WEB, address(DB), "", None),
        (WEB, address(DB), "", ingress),
    ] {
        let reset = Frame {
            payload: payload.into(),
            ..frame(container, 40_000, to, DB_PORT, TCP, RST)
        };
        assert_eq!(send(&mut lab, container, &reset.bytes()), expected, "{reset:?}");
    }
}
