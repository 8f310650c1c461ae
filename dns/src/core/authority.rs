//! Answers queries from outside the swarm, using only the swarm's zones. Chooses the records and their TTL, and builds the answer for
//! a name or type that does not exist (RFC 2308).

use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{A, AAAA, NS, SOA, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::answer::shuffle;
use crate::zones::{Entry, Names, SERVER, Zones};

/// Seconds that an answer may be kept, also one that there is nothing: as long may a client call a node that has died.
pub const TTL_S: u32 = 5;

/// A reply without its header.
#[derive(Debug, Default, PartialEq)]
pub struct Reply {
    pub code: ResponseCode,
    pub answers: Vec<Record>,
    /// The zone's SOA record where there is no answer.
    pub authorities: Vec<Record>,
    pub additionals: Vec<Record>,
}

/// Answers a question. Several addresses come in an order that `turn` decides.
pub fn answer(zones: &Zones, asked: &Name, kind: RecordType, turn: u64) -> Reply {
    let mut text = asked.to_ascii().to_ascii_lowercase();
    if text.ends_with('.') {
        text.pop();
    }
    let refused = |code| Reply {
        code,
        ..Reply::default()
    };
    let Some((zone, names, front)) = zones.find(&text) else {
        return refused(ResponseCode::Refused);
    };
    if matches!(kind, RecordType::AXFR | RecordType::IXFR) {
        return refused(ResponseCode::Refused);
    }
    let Some(origin) = name_of("", zone) else {
        return refused(ResponseCode::ServFail);
    };
    let Some(entry) = names.get(front) else {
        let authorities = vec![soa(&origin)];
        return Reply {
            code: ResponseCode::NXDomain,
            authorities,
            ..Reply::default()
        };
    };
    let scene = Scene { names, zone, turn };
    let mut reply = Reply::default();
    match kind {
        RecordType::SOA if front.is_empty() => reply.answers.push(soa(&origin)),
        RecordType::NS if front.is_empty() => scene.add_server(&origin, &mut reply),
        RecordType::SRV => scene.add_ports(asked, entry, &mut reply),
        _ => reply.answers = scene.addresses(asked, entry, kind),
    }
    if reply.answers.is_empty() {
        reply.authorities.push(soa(&origin));
    }
    reply
}

/// A zone that is asked.
struct Scene<'a> {
    names: &'a Names,
    zone: &'a str,
    turn: u64,
}

impl Scene<'_> {
    fn addresses(&self, owner: &Name, entry: &Entry, kind: RecordType) -> Vec<Record> {
        let fits = |address: &&IpAddr| match kind {
            RecordType::A => address.is_ipv4(),
            RecordType::AAAA => address.is_ipv6(),
            RecordType::ANY => true,
            _ => false,
        };
        let mut addresses: Vec<IpAddr> = entry.addresses.iter().filter(fits).copied().collect();
        shuffle(&mut addresses, self.turn);
        let records = addresses.into_iter().map(|address| match address {
            IpAddr::V4(address) => record(owner, RData::A(A(address))),
            IpAddr::V6(address) => record(owner, RData::AAAA(AAAA(address))),
        });
        records.collect()
    }

    /// The addresses of another name of the zone, for who would ask for them next.
    fn also(&self, host: &str, reply: &mut Reply) -> Option<Name> {
        let name = name_of(host, self.zone)?;
        if let Some(entry) = self.names.get(host)
            && !reply.additionals.iter().any(|known| known.name == name)
        {
            reply
                .additionals
                .extend(self.addresses(&name, entry, RecordType::ANY));
        }
        Some(name)
    }

    fn add_server(&self, origin: &Name, reply: &mut Reply) {
        let server = self.also(SERVER, reply);
        reply
            .answers
            .extend(server.map(|server| record(origin, RData::NS(NS(server)))));
    }

    fn add_ports(&self, owner: &Name, entry: &Entry, reply: &mut Reply) {
        for port in &entry.ports {
            let host = self.also(&port.host, reply);
            let data = host.map(|host| RData::SRV(SRV::new(0, 0, port.number, host)));
            reply.answers.extend(data.map(|data| record(owner, data)));
        }
    }
}

fn record(owner: &Name, data: RData) -> Record {
    Record::from_rdata(owner.clone(), TTL_S, data)
}

/// `None`: it is too long for DNS.
fn name_of(front: &str, zone: &str) -> Option<Name> {
    let text = match front {
        "" => format!("{zone}."),
        front => format!("{front}.{zone}."),
    };
    Name::from_ascii(text).ok()
}

/// Its TTL and its last number say how long "there is nothing" may be kept. No server copies the zone, so the others do not matter.
fn soa(origin: &Name) -> Record {
    let below = |label: &str| Name::from_ascii(label).and_then(|name| name.append_domain(origin));
    let (server, admin) = (below(SERVER), below("hostmaster"));
    let data = SOA::new(
        server.unwrap_or_else(|_| origin.clone()),
        admin.unwrap_or_else(|_| origin.clone()),
        1,
        3600,
        600,
        86_400,
        TTL_S,
    );
    record(origin, RData::SOA(data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zones::Port;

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

    fn ask(name: &str, kind: RecordType) -> Reply {
        answer(&zones(), &Name::from_ascii(name).unwrap(), kind, 0)
    }

    fn data(records: &[Record]) -> Vec<String> {
        let mut all: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
        all.sort();
        all
    }

    #[test]
    fn addresses_by_family_in_any_case() {
        let reply = ask("wEb.Swarm.example.LAN.", RecordType::A);
        assert_eq!(data(&reply.answers), ["192.0.2.1", "192.0.2.2"]);
        assert_eq!(reply.answers[0].name.to_ascii(), "wEb.Swarm.example.LAN.");
        assert_eq!(
            data(&ask("web.swarm.example.lan.", RecordType::AAAA).answers),
            ["2001:db8::1"]
        );
    }

    #[test]
    fn ports_come_with_their_addresses() {
        let reply = ask("_http._tcp.web.swarm.example.lan.", RecordType::SRV);
        assert_eq!(data(&reply.answers), ["0 0 8080 web.swarm.example.lan."]);
        assert_eq!(reply.additionals.len(), 3);
    }

    #[test]
    fn what_is_not_there_may_be_kept_for_a_moment() {
        let code = |name, kind| {
            let reply = ask(name, kind);
            let is_soa = |record: &Record| record.record_type() == RecordType::SOA && record.ttl == TTL_S;
            assert!(
                reply.answers.is_empty() && reply.authorities.iter().all(is_soa),
                "{reply:?}"
            );
            (reply.code, reply.authorities.len())
        };
        assert_eq!(
            code("nobody.swarm.example.lan.", RecordType::A),
            (ResponseCode::NXDomain, 1)
        );
        for (name, kind) in [
            ("asleep.swarm.example.lan.", RecordType::A),
            ("web.swarm.example.lan.", RecordType::MX),
            // There is a name below it.
            ("_tcp.web.swarm.example.lan.", RecordType::A),
        ] {
            assert_eq!(code(name, kind), (ResponseCode::NoError, 1), "{name}");
        }
        for name in ["example.lan.", "swarm.example.lan.org.", "."] {
            assert_eq!(code(name, RecordType::A), (ResponseCode::Refused, 0), "{name}");
        }
    }

    #[test]
    fn a_zone_says_who_answers_for_it() {
        let reply = ask("swarm.example.lan.", RecordType::NS);
        assert_eq!(data(&reply.answers), ["skep-dns.swarm.example.lan."]);
        assert_eq!(data(&reply.additionals), ["192.0.2.1"]);
        assert_eq!(ask("swarm.example.lan.", RecordType::SOA).answers.len(), 1);
        assert_eq!(
            ask("swarm.example.lan.", RecordType::AXFR).code,
            ResponseCode::Refused
        );
    }
}
