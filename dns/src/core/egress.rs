//! Applies a container's egress rules to DNS. Decides which names may be forwarded, and which addresses of a
//! response the container may then connect to.

use std::net::IpAddr;

use hickory_proto::rr::{Name, RData, Record};

/// The max number of CNAME records that are followed.
const MAX_ALIASES: usize = 16;
/// The metadata services of Scaleway, Akamai, AWS and Google Cloud over IPv6. Their IPv4 addresses are
/// link-local. `control/model/src/egress_exclusion.rs` lists the same services.
const METADATA_V6: [[u16; 8]; 4] = [
    [0xfd00, 0x42, 0, 0, 0, 0, 0, 0x42],
    [0xfd00, 0xa9fe, 0xa9fe, 0, 0, 0, 0, 1],
    [0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254],
    [0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254],
];
/// The metadata services of Alibaba Cloud and Azure.
const METADATA_V4: [[u8; 4]; 2] = [[100, 100, 100, 200], [168, 63, 129, 16]];
/// The first segments of NAT64's well-known prefix, 64:ff9b::/96 (RFC 6052).
const NAT64: [u16; 6] = [0x64, 0xff9b, 0, 0, 0, 0];

/// The DNS part of a container's egress rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Egress {
    /// The allowed name patterns, in lower case and without a final dot. Each comes with its identity, the
    /// hash by which the data plane knows it. `*.example.com` matches all names below `example.com`.
    pub patterns: Vec<(String, u64)>,
    /// Whether names that match no pattern are forwarded too. This is the case if the rules allow the
    /// internet.
    pub forwards_all: bool,
    /// Whether violations are only reported.
    pub is_audited: bool,
}

impl Egress {
    /// The identities of the patterns that match `name`. The name may be in any case, and has no final dot.
    pub fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = u64> + use<'a> {
        let name = name.to_ascii_lowercase();
        let matching = self
            .patterns
            .iter()
            .filter(move |(pattern, _)| match pattern.strip_prefix('*') {
                // An escaped dot does not separate labels: `a\.example.com` is not below `example.com`.
                Some(suffix) => name
                    .strip_suffix(suffix)
                    .is_some_and(|rest| !rest.is_empty() && !rest.ends_with('\\')),
                None => name == *pattern,
            });
        matching.map(|(_, identity)| *identity)
    }

    /// Whether a query for `name` may leave the node. This is restricted because a container could exfiltrate
    /// data in the query itself.
    pub fn may_forward(&self, name: &str) -> bool {
        self.forwards_all || self.matching(name).next().is_some()
    }
}

/// The addresses of `name` in `answers`, each with its TTL in seconds. Follows CNAME records from `name`
/// only. Omits the addresses that an allowed name must never give access to (see `is_host_service`).
pub(crate) fn addresses(name: &Name, answers: &[Record]) -> Vec<(IpAddr, u32)> {
    let mut name = name;
    let mut found = Vec::new();
    for _ in 0..=MAX_ALIASES {
        let mut alias = None;
        for record in answers.iter().filter(|record| record.name == *name) {
            match &record.data {
                RData::A(address) => found.push((IpAddr::V4(address.0), record.ttl)),
                RData::AAAA(address) => found.push((IpAddr::V6(address.0).to_canonical(), record.ttl)),
                RData::CNAME(target) => alias = Some(&target.0),
                _ => {}
            }
        }
        let Some(target) = alias else { break };
        name = target;
    }
    found.retain(|(address, _)| !is_host_service(*address));
    found
}

/// Whether the address belongs to the host itself or to a cloud's metadata service. Without this check, the
/// owner of an allowed name could give containers access to such an address.
fn is_host_service(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_loopback() || METADATA_V4.contains(&v4.octets()),
        IpAddr::V6(v6) if v6.segments().starts_with(&NAT64) => {
            let [.., a, b, c, d] = v6.octets();
            is_host_service(IpAddr::from([a, b, c, d]))
        }
        IpAddr::V6(v6) => {
            v6.is_unicast_link_local() || v6.is_loopback() || METADATA_V6.contains(&v6.segments())
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::{A, CNAME};

    use super::*;

    #[test]
    fn a_wildcard_matches_only_names_below_it() {
        let egress = Egress {
            patterns: vec![("*.example.com".into(), 1), ("api.test".into(), 2)],
            ..Egress::default()
        };
        for name in ["a.example.com", "A.b.Example.COM", "api.test"] {
            assert!(egress.may_forward(name), "{name}");
        }
        for name in [
            "example.com",
            "badexample.com",
            "a\\.example.com",
            "x.api.test",
            "a.example.com.evil",
        ] {
            assert!(!egress.may_forward(name), "{name}");
        }
    }

    #[test]
    fn no_name_opens_a_metadata_service_over_ipv6() {
        let is_closed = |text: &str| is_host_service(text.parse().unwrap());
        for address in ["fd00:42::42", "fd00:a9fe:a9fe::1", "64:ff9b::169.254.169.254"] {
            assert!(is_closed(address), "{address}");
        }
        assert!(!is_closed("64:ff9b::192.0.2.1"));
    }

    #[test]
    fn only_addresses_of_queried_name_are_allowed() {
        let name = |text: &str| Name::from_ascii(text).unwrap();
        let a = |owner, address: [u8; 4]| Record::from_rdata(name(owner), 60, RData::A(A(address.into())));
        let answers = [
            a("cdn.test.", [192, 0, 2, 1]),
            a("cdn.test.", [169, 254, 169, 254]),
            a("unrelated.test.", [192, 0, 2, 2]),
            Record::from_rdata(name("API.test."), 60, RData::CNAME(CNAME(name("cdn.test.")))),
        ];
        assert_eq!(
            addresses(&name("api.test."), &answers),
            [([192, 0, 2, 1].into(), 60)]
        );
    }
}
