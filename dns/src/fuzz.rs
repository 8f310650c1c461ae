//! Fuzzes the DNS servers. Each input is sent as a query by containers and by a client outside the swarm. It
//! is also parsed as the response of an upstream server, whose addresses egress rules would allow.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use hickory_proto::op::{Message, MessageType, ResponseCode};
use hickory_proto::rr::{DNSClass, RData};
use hickory_server::zone_handler::Catalog;
use skep_fuzz::{Format, Run, Target, reach};

use crate::core::message::{
    Action, MAX_QUERY_SIZE, Transport, UDP_PAYLOAD, is_format_error, respond, truncated_reply,
};
use crate::core::relay::{RawQuery, address_records};
use crate::core::reply_cache::ReplyCache;
use crate::table::{Client, Table, Zone};
use crate::zone_catalog;
use crate::zones::{Entry, Port, SERVER, Zones};

const OPEN: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 1, 5));
const INTERNAL: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 5));
const UNKNOWN_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 9));
/// The address of `db`. Only [`INTERNAL`] is on that network.
const HIDDEN: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2));

fn target() -> Target {
    Target {
        name: "dns",
        format: Format::Bytes,
        samples: Vec::new(),
        words: [
            "\x03web",
            "\x02db\0",
            "\x04back\0",
            "\x03app\0",
            "\x05tasks",
            "\x05swarm\x03lan\0",
        ]
        .map(String::from)
        .to_vec(),
        inputs_per_seed: 200,
        seeds: 8,
        memory: 1 << 20,
        reaches: &["answered", "truncated", "forwarded", "relayed", "malformed"],
        start,
    }
}

#[test]
fn search_fuzz_dns() {
    target().search();
}

fn start() -> Run {
    let table = Arc::new(table());
    let catalog = zone_catalog::build(zones());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let query = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x01\0\x01";
    let Action::Forward(_, query) = respond(&table, OPEN, query, Transport::Udp, 0) else {
        panic!("example.com is forwarded");
    };
    Box::new(move |input| {
        let input = &input[..input.len().min(MAX_QUERY_SIZE)];
        query_from_inside(&table, input);
        runtime.block_on(query_from_outside(&catalog, input));
        relay_response(&query, input);
    })
}

fn many_addresses() -> Vec<IpAddr> {
    let v4 = (10..50).map(|last| IpAddr::from([10, 0, 1, last]));
    v4.chain([IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1))])
        .collect()
}

fn table() -> Table {
    let zone = |name: &str, service: &str, address: IpAddr| Zone {
        name: name.to_string(),
        names: BTreeMap::from([
            (service.to_string(), vec![address]),
            (format!("tasks.{service}"), many_addresses()),
        ]),
        reverse: BTreeMap::from([(address, service.to_string())]),
        ..Default::default()
    };
    let client = |network: &str, internal_only| Client {
        networks: vec![network.to_string()],
        internal_only,
        ..Client::default()
    };
    Table {
        clients: BTreeMap::from([(OPEN, client("1", false)), (INTERNAL, client("2", true))]),
        networks: BTreeMap::from([
            ("1".to_string(), zone("app", "web", [10, 0, 1, 2].into())),
            ("2".to_string(), zone("back", "db", HIDDEN)),
        ]),
    }
}

fn zones() -> Zones {
    let mut zones = Zones::default();
    zones.add_zone("swarm.lan");
    let entry = |addresses, ports| Entry { addresses, ports };
    let host = "web".to_string();
    zones.add("swarm.lan", "web", entry(many_addresses(), Vec::new()));
    zones.add("swarm.lan", SERVER, entry(vec![UNKNOWN_CLIENT], Vec::new()));
    zones.add(
        "swarm.lan",
        "_80._tcp.web",
        entry(Vec::new(), vec![Port { host, number: 8080 }]),
    );
    zones
}

fn query_from_inside(table: &Arc<Table>, query: &[u8]) {
    for (client, transport) in [
        (OPEN, Transport::Udp),
        (INTERNAL, Transport::Tcp),
        (UNKNOWN_CLIENT, Transport::Udp),
    ] {
        match respond(table, client, query, transport, 1) {
            Action::Ignore => {}
            Action::Forward(request, _) | Action::Deny(request) => {
                assert_eq!(client, OPEN, "a query leaves the node");
                check_reply(query, &request.empty_reply(ResponseCode::ServFail), transport);
                reach("forwarded");
            }
            Action::Reply(bytes) | Action::Audit(_, bytes) => {
                let reply = check_reply(query, &bytes, transport);
                let is_hidden = |data: &RData| data.ip_addr() == Some(HIDDEN);
                assert!(client == INTERNAL || !reply.answers.iter().any(|record| is_hidden(&record.data)));
                assert!(
                    client != UNKNOWN_CLIENT || reply.answers.is_empty(),
                    "an unknown client gets answers"
                );
                let mut replies = ReplyCache::default();
                replies.put(table, client, query, &bytes);
                assert!(
                    replies
                        .get(table, client, query)
                        .is_none_or(|cached| cached == bytes)
                );
            }
        }
    }
}

async fn query_from_outside(catalog: &Catalog, query: &[u8]) {
    if let Some(bytes) = zone_catalog::respond(catalog, UNKNOWN_CLIENT, query, Transport::Udp).await {
        let reply = check_reply(query, &bytes, Transport::Udp);
        assert!(
            !reply.metadata.recursion_available,
            "recursion is offered outside"
        );
    }
    if let Some(bytes) = truncated_reply(query) {
        check_reply(query, &bytes, Transport::Udp);
        assert!(bytes.len() <= query.len(), "a flood would be amplified");
    }
}

fn relay_response(query: &RawQuery, response: &[u8]) {
    let found = address_records(response);
    if query.is_answered_by(response) {
        assert_eq!(response[..2], query.bytes()[..2], "the id differs");
        reach("relayed");
    }
    let answers = Message::from_vec(response).map_or(Vec::new(), |message| message.answers);
    for record in answers {
        let is_address = record.dns_class == DNSClass::IN && record.data.ip_addr().is_some();
        assert!(
            !is_address || found.contains(&record),
            "egress rules miss an address"
        );
    }
}

/// Checks what holds for every reply.
fn check_reply(query: &[u8], bytes: &[u8], transport: Transport) -> Message {
    assert_eq!(query[2] & 0x80, 0, "a reply triggers a reply");
    assert_eq!(bytes[..2], query[..2], "the id differs");
    let reply = Message::from_vec(bytes).expect("a reply can be read");
    assert_eq!(reply.metadata.message_type, MessageType::Response);
    let limit = if reply.edns.is_some() { UDP_PAYLOAD } else { 512 };
    assert!(
        transport == Transport::Tcp || bytes.len() <= usize::from(limit),
        "the reply is too long"
    );
    for (is_reached, label) in [
        (!reply.answers.is_empty(), "answered"),
        (
            reply.metadata.truncation && !reply.answers.is_empty(),
            "truncated",
        ),
        (is_format_error(bytes), "malformed"),
    ] {
        if is_reached {
            reach(label);
        }
    }
    reply
}
