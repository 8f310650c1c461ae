//! The hickory zone handler for one of the swarm's zones. Chooses the records and their TTL.
//!
//! Hickory's `InMemoryZoneHandler` is unsuitable: it scans the whole zone for each negative answer, which
//! makes floods expensive, and it always returns addresses in the same order.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use hickory_proto::ProtoError;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType, TSigResponseContext};
use hickory_server::server::{Request, RequestInfo};
use hickory_server::zone_handler::{
    AuthLookup, AxfrPolicy, LookupControlFlow, LookupError, LookupOptions, LookupRecords, ZoneHandler,
    ZoneTransfer, ZoneType,
};

use crate::core::lookup::shuffle;
use crate::zones::{Entry, Names, SERVER};

/// The TTL of all answers, including negative answers. A client may keep connecting to a dead node for this
/// many seconds.
pub const TTL_S: u32 = 5;

/// The max number of additional records. Hickory sets TC if the additional section overflows, which would
/// needlessly make the client retry over TCP (RFC 2181, section 9).
const MAX_ADDITIONALS: usize = 8;

pub struct Zone {
    origin: LowerName,
    names: Names,
    /// A counter that seeds the shuffling of addresses.
    shuffle_seed: AtomicU64,
}

impl Zone {
    pub fn new(origin: &str, names: Names) -> Result<Zone, ProtoError> {
        Ok(Zone {
            origin: Name::from_ascii(format!("{origin}."))?.into(),
            names,
            shuffle_seed: AtomicU64::new(0),
        })
    }

    fn records(&self, name: &Name, kind: RecordType) -> Result<AuthLookup, LookupError> {
        if kind == RecordType::IXFR {
            return Err(ResponseCode::Refused.into());
        }
        let entry = self.entry(name).ok_or(ResponseCode::NXDomain)?;
        let is_apex = *name == *self.origin;
        let data: Vec<RData> = match kind {
            RecordType::SOA if is_apex => vec![self.soa()],
            RecordType::NS if is_apex => vec![RData::NS(NS(self.qualify_or_origin(SERVER)))],
            RecordType::SRV => self.ports(entry),
            _ => self.addresses(entry, kind),
        };
        if data.is_empty() {
            return Err(LookupError::NameExists);
        }
        let additionals = Some(self.additionals(&data)).filter(|records| records.len() <= MAX_ADDITIONALS);
        Ok(AuthLookup::answers(
            LookupRecords::Section(to_records(name, data)),
            additionals.map(LookupRecords::Section),
        ))
    }

    fn entry(&self, name: &Name) -> Option<&Entry> {
        let depth = name.iter().len().checked_sub(self.origin.iter().len())?;
        let mut relative = Name::from_labels(name.iter().take(depth)).ok()?;
        relative.set_fqdn(false);
        self.names.get(&relative.to_ascii().to_ascii_lowercase())
    }

    fn addresses(&self, entry: &Entry, kind: RecordType) -> Vec<RData> {
        let fits = |address: &&IpAddr| match kind {
            RecordType::A => address.is_ipv4(),
            RecordType::AAAA => address.is_ipv6(),
            RecordType::ANY => true,
            _ => false,
        };
        let mut addresses: Vec<IpAddr> = entry.addresses.iter().filter(fits).copied().collect();
        shuffle(&mut addresses, self.shuffle_seed.fetch_add(1, Ordering::Relaxed));
        addresses.into_iter().map(RData::from).collect()
    }

    fn ports(&self, entry: &Entry) -> Vec<RData> {
        let ports = entry
            .ports
            .iter()
            .filter_map(|port| Some(SRV::new(0, 0, port.number, self.qualify(&port.host)?)));
        ports.map(RData::SRV).collect()
    }

    /// Returns the addresses of the hosts named in `answers`, which saves the client a second query.
    fn additionals(&self, answers: &[RData]) -> Vec<Record> {
        let hosts = answers.iter().filter_map(|data| match data {
            RData::NS(server) => Some(&server.0),
            RData::SRV(port) => Some(&port.target),
            _ => None,
        });
        let mut records = Vec::new();
        for host in BTreeSet::from_iter(hosts) {
            if let Some(entry) = self.entry(host) {
                records.extend(to_records(host, self.addresses(entry, RecordType::ANY)));
            }
        }
        records
    }

    /// Returns the SOA record. Its MINIMUM field is the TTL of negative answers (RFC 2308). The serial and
    /// the timers do not matter, because no server transfers the zone.
    fn soa(&self) -> RData {
        let server = self.qualify_or_origin(SERVER);
        let admin = self.qualify_or_origin("hostmaster");
        RData::SOA(SOA::new(server, admin, 1, 3600, 600, 86_400, TTL_S))
    }

    /// Appends the zone's name. Returns `None` if the result is too long for DNS.
    fn qualify(&self, host: &str) -> Option<Name> {
        Name::from_ascii(host).ok()?.append_domain(&self.origin).ok()
    }

    fn qualify_or_origin(&self, host: &str) -> Name {
        self.qualify(host).unwrap_or_else(|| Name::from(&self.origin))
    }
}

fn to_records(owner: &Name, data: Vec<RData>) -> Vec<Record> {
    let record = |data| Record::from_rdata(owner.clone(), TTL_S, data);
    data.into_iter().map(record).collect()
}

#[async_trait]
impl ZoneHandler for Zone {
    fn zone_type(&self) -> ZoneType {
        ZoneType::Primary
    }

    fn axfr_policy(&self) -> AxfrPolicy {
        AxfrPolicy::Deny
    }

    fn origin(&self) -> &LowerName {
        &self.origin
    }

    async fn lookup(
        &self,
        name: &LowerName,
        kind: RecordType,
        _: Option<&RequestInfo<'_>>,
        _: LookupOptions,
    ) -> LookupControlFlow<AuthLookup> {
        LookupControlFlow::Break(self.records(name, kind))
    }

    async fn search(
        &self,
        request: &Request,
        _: LookupOptions,
    ) -> (LookupControlFlow<AuthLookup>, Option<TSigResponseContext>) {
        // Use the name as the client spelled it, because some resolvers check its case in the response.
        let query = request.request_info().map(|info| info.query.original());
        let records = query.and_then(|query| self.records(query.name(), query.query_type()));
        (LookupControlFlow::Break(records), None)
    }

    /// Returns no NSEC records, because the zone is not signed with DNSSEC.
    async fn nsec_records(&self, _: &LowerName, _: LookupOptions) -> LookupControlFlow<AuthLookup> {
        LookupControlFlow::Break(Ok(AuthLookup::Empty))
    }

    async fn zone_transfer(
        &self,
        _: &Request,
        _: LookupOptions,
        _: u64,
    ) -> Option<(Result<ZoneTransfer, LookupError>, Option<TSigResponseContext>)> {
        Some((Err(ResponseCode::Refused.into()), None))
    }

    fn metrics_label(&self) -> &'static str {
        "skep"
    }
}
