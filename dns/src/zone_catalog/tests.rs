//! Sends queries for a zone through hickory's catalog, and checks the responses.

use std::collections::BTreeSet;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RecordType};

use super::zone::TTL_S;
use super::*;
use crate::zones::{Entry, Port, SERVER};

fn zones() -> Zones {
    let entry = |addresses: &[&str]| Entry {
        addresses: addresses.iter().map(|text| text.parse().unwrap()).collect(),
        ports: Vec::new(),
    };
    let mut zones = Zones::default();
    zones.add_zone("swarm.example.lan");
    let zone = "swarm.example.lan";
    zones.add(zone, SERVER, entry(&["192.0.2.1"]));
    zones.add(zone, "Web", entry(&["192.0.2.1", "192.0.2.2", "2001:db8::1"]));
    zones.add(zone, "asleep", entry(&[]));
    let addresses = (0..200).map(|last| IpAddr::from([192, 0, 2, last])).collect();
    zones.add(
        zone,
        "many",
        Entry {
            addresses,
            ..Entry::default()
        },
    );
    let port = Port {
        host: "web".to_string(),
        number: 8080,
    };
    zones.add(
        zone,
        "_http._tcp.web",
        Entry {
            ports: vec![port],
            ..Entry::default()
        },
    );
    zones
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

/// Returns the response and its size.
fn exchange(catalog: &Catalog, query: &[u8], transport: Transport) -> (Message, usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let bytes = runtime
        .block_on(respond(catalog, [192, 0, 2, 9].into(), query, transport))
        .unwrap();
    (Message::from_vec(&bytes).unwrap(), bytes.len())
}

fn resolve(name: &str, kind: RecordType) -> Message {
    exchange(
        &build(zones()),
        &query(name, kind).to_vec().unwrap(),
        Transport::Udp,
    )
    .0
}

fn data(records: &[Record]) -> Vec<String> {
    let mut all: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
    all.sort();
    all
}

#[test]
fn resolves_addresses_by_family_ignoring_case() {
    let reply = resolve("wEb.Swarm.example.LAN.", RecordType::A);
    assert_eq!(data(&reply.answers), ["192.0.2.1", "192.0.2.2"]);
    assert_eq!(reply.answers[0].name.to_ascii(), "wEb.Swarm.example.LAN.");
    assert_eq!(
        data(&resolve("web.swarm.example.lan.", RecordType::AAAA).answers),
        ["2001:db8::1"]
    );
}

#[test]
fn many_additionals_do_not_truncate_the_response() {
    let mut zones = zones();
    let ports = vec![Port {
        host: "many".to_string(),
        number: 8080,
    }];
    let addresses = Default::default();
    zones.add("swarm.example.lan", "_http._tcp.many", Entry { addresses, ports });
    let query = query("_http._tcp.many.swarm.example.lan.", RecordType::SRV);
    let (response, _) = exchange(&build(zones), &query.to_vec().unwrap(), Transport::Udp);
    assert_eq!(response.answers.len(), 1);
    assert!(!response.metadata.truncation);
}

#[test]
fn srv_response_includes_addresses() {
    let reply = resolve("_http._tcp.web.swarm.example.lan.", RecordType::SRV);
    assert_eq!(data(&reply.answers), ["0 0 8080 web.swarm.example.lan."]);
    assert_eq!(reply.additionals.len(), 3);
}

#[test]
fn negative_response_includes_soa() {
    let code = |name, kind| {
        let reply = resolve(name, kind);
        let is_soa = |record: &Record| record.record_type() == RecordType::SOA && record.ttl == TTL_S;
        assert!(
            reply.answers.is_empty() && reply.authorities.iter().all(is_soa),
            "{reply:?}"
        );
        (reply.metadata.response_code, reply.authorities.len())
    };
    assert_eq!(
        code("nobody.swarm.example.lan.", RecordType::A),
        (ResponseCode::NXDomain, 1)
    );
    for (name, kind) in [
        ("asleep.swarm.example.lan.", RecordType::A),
        ("web.swarm.example.lan.", RecordType::MX),
        // This name exists because it has a subdomain.
        ("_tcp.web.swarm.example.lan.", RecordType::A),
    ] {
        assert_eq!(code(name, kind), (ResponseCode::NoError, 1), "{name}");
    }
    for name in ["example.lan.", "swarm.example.lan.org.", "."] {
        assert_eq!(code(name, RecordType::A), (ResponseCode::Refused, 0), "{name}");
    }
}

#[test]
fn zone_has_ns_and_soa_records() {
    let reply = resolve("swarm.example.lan.", RecordType::NS);
    assert_eq!(data(&reply.answers), ["skep-dns.swarm.example.lan."]);
    assert_eq!(data(&reply.additionals), ["192.0.2.1"]);
    assert_eq!(resolve("swarm.example.lan.", RecordType::SOA).answers.len(), 1);
    for kind in [RecordType::AXFR, RecordType::IXFR] {
        assert_eq!(
            resolve("swarm.example.lan.", kind).metadata.response_code,
            ResponseCode::Refused
        );
    }
}

#[test]
fn udp_response_size_is_capped() {
    let catalog = build(zones());
    let mut query = query("many.swarm.example.lan.", RecordType::A);
    let mut edns = Edns::new();
    edns.set_max_payload(u16::MAX);
    query.set_edns(edns);
    let query = query.to_vec().unwrap();
    let (udp, size) = exchange(&catalog, &query, Transport::Udp);
    assert!(size <= usize::from(message::UDP_PAYLOAD));
    assert!(udp.metadata.truncation && !udp.answers.is_empty());
    assert_eq!(udp.max_payload(), message::UDP_PAYLOAD);
    assert_eq!(exchange(&catalog, &query, Transport::Tcp).0.answers.len(), 200);
}

#[test]
fn the_order_of_addresses_varies() {
    let catalog = build(zones());
    let query = query("web.swarm.example.lan.", RecordType::A).to_vec().unwrap();
    let first = |_| {
        exchange(&catalog, &query, Transport::Udp).0.answers[0]
            .data
            .ip_addr()
    };
    assert_eq!((0..20).map(first).collect::<BTreeSet<_>>().len(), 2);
}

#[test]
fn a_question_that_points_into_the_header_is_malformed() {
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\xc0\x02\0\x01\0\x01";
    let (response, _) = exchange(&build(zones()), query, Transport::Udp);
    assert_eq!(response.metadata.response_code, ResponseCode::FormErr);
}
