//! Parses a DNS query and writes the reply. Sets error codes such as REFUSED or NOTIMP, and truncates replies
//! that are too large for UDP. `lookup.rs` chooses the addresses for containers. Valid queries of outside
//! clients go to `../zone_catalog.rs`, and `relay.rs` handles forwarded messages.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

use super::lookup::{LookupResult, QueryKind, TTL_S, TableQuery, decide};
use super::relay::{HEADER_LEN, RawQuery};
use super::violation::Violation;
use crate::table::Table;

/// The UDP payload size that avoids fragmentation (DNS flag day 2020), in bytes. This server also advertises
/// it with EDNS.
pub const UDP_PAYLOAD: u16 = 1232;
/// Max query size in bytes. Real queries are far shorter. A longer datagram is cut off, which makes it
/// malformed.
pub const MAX_QUERY_SIZE: usize = 4096;
/// Size of the shortest record in bytes: the root name, type, class, TTL and length.
const MIN_RECORD_SIZE: usize = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

/// What to do with a received message.
#[derive(Debug)]
pub enum Action {
    /// The message is not a query. Responding could enable reflection attacks or start a loop.
    Ignore,
    Reply(Vec<u8>),
    Forward(Request, RawQuery),
    /// Network policy does not allow the query.
    Deny(Request),
    /// A reply to a query that a rule in audit mode would refuse.
    Audit(Request, Vec<u8>),
}

/// A well-formed query with one question, and the size limit of its reply.
#[derive(Clone, Debug)]
pub struct Request {
    metadata: Metadata,
    query: Query,
    has_edns: bool,
    /// The DO bit, which a reply must copy (RFC 3225 section 3).
    dnssec_ok: bool,
    limit: u16,
    /// Whether this server offers recursion to the client.
    recursion_available: bool,
    violations: Vec<Violation>,
}

/// Parses a query. The error holds the error reply to send, or `None` if the message is not a query.
pub(crate) fn parse_query(
    bytes: &[u8],
    transport: Transport,
    recursion_available: bool,
) -> Result<Request, Option<Vec<u8>>> {
    let header = bytes.first_chunk::<HEADER_LEN>().ok_or(None)?;
    if header[2] & 0x80 != 0 {
        return Err(None);
    }
    let malformed = || Some(bare_reply(header, ResponseCode::FormErr));
    // Check the header's counts before parsing, because the parser allocates memory for as many questions and
    // records as the header claims.
    let count = |at: usize| usize::from(u16::from_be_bytes([header[at], header[at + 1]]));
    if count(4) != 1 || (count(6) + count(8) + count(10)) * MIN_RECORD_SIZE > bytes.len() {
        return Err(malformed());
    }
    let message = Message::from_vec(bytes).map_err(|_| malformed())?;
    let request = Request::new(&message, transport, recursion_available).ok_or_else(malformed)?;
    let code = if message.version() > 0 {
        ResponseCode::BADVERS
    } else if message.metadata.op_code != OpCode::Query {
        ResponseCode::NotImp
    } else if request.query.query_class() != DNSClass::IN {
        ResponseCode::Refused
    } else {
        return Ok(request);
    };
    Err(Some(request.empty_reply(code)))
}

/// The EDNS record of all messages that this server sends.
pub(crate) fn edns() -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_PAYLOAD);
    edns
}

/// Returns an empty reply with the TC bit, which makes the client retry over TCP. The reply is never longer
/// than the query. Returns `None` if the query would fail over TCP too. Also returns `None` if the query's
/// name is compressed, because the reply would then be longer.
pub fn truncated_reply(bytes: &[u8]) -> Option<Vec<u8>> {
    let request = parse_query(bytes, Transport::Udp, false).ok()?;
    let mut message = request.response(ResponseCode::NoError);
    message.metadata.truncation = true;
    Some(request.encode(message)).filter(|reply| reply.len() <= bytes.len())
}

/// Whether a reply is a header-only FORMERR.
pub fn is_format_error(reply: &[u8]) -> bool {
    reply.len() == HEADER_LEN && reply[3] == ResponseCode::FormErr.low()
}

/// Answers the query in `bytes` from the table, or decides to forward it. `seed` determines the
/// order of the addresses.
pub fn respond(table: &Table, client: IpAddr, bytes: &[u8], transport: Transport, seed: u64) -> Action {
    let mut request = match parse_query(bytes, transport, true) {
        Ok(request) => request,
        Err(None) => return Action::Ignore,
        Err(Some(error)) => {
            return forward_unsupported(table, client, bytes, transport).unwrap_or(Action::Reply(error));
        }
    };
    let reply = match request.decide(table, client, seed) {
        LookupResult::Addresses(addresses) => request.records(addresses.into_iter().map(RData::from)),
        LookupResult::Name(name) => request.pointer(&name),
        LookupResult::NoData => request.empty_reply(ResponseCode::NoError),
        LookupResult::NxDomain => request.empty_reply(ResponseCode::NXDomain),
        LookupResult::Refused => request.empty_reply(ResponseCode::Refused),
        LookupResult::Denied => return Action::Deny(request),
        LookupResult::Forward => match RawQuery::new(bytes) {
            Some(query) => return Action::Forward(request, query),
            None => request.empty_reply(ResponseCode::FormErr),
        },
    };
    if request.violations.is_empty() {
        Action::Reply(reply)
    } else {
        Action::Audit(request, reply)
    }
}

/// Decides on a query that this server does not support, such as one of another class or EDNS version. The
/// upstream server may support it, so only the question counts. Returns `None` if the question is invalid, or
/// if this server must reply to it.
fn forward_unsupported(table: &Table, client: IpAddr, bytes: &[u8], transport: Transport) -> Option<Action> {
    let query = RawQuery::new(bytes)?;
    let mut decoder = BinDecoder::new(bytes);
    let mut message = Message::response(0, OpCode::Query);
    message.metadata = Header::read(&mut decoder).ok()?.metadata;
    message.add_query(Query::read(&mut decoder).ok()?);
    let mut request = Request::new(&message, transport, true)?;
    match request.decide(table, client, 0) {
        LookupResult::Forward => Some(Action::Forward(request, query)),
        LookupResult::Denied => Some(Action::Deny(request)),
        _ => None,
    }
}

/// Returns a reply that consists only of a header, for a query that could not be parsed.
fn bare_reply(header: &[u8; HEADER_LEN], code: ResponseCode) -> Vec<u8> {
    let mut reply = vec![0; HEADER_LEN];
    reply[..2].copy_from_slice(&header[..2]);
    // Set QR, and copy OPCODE and RD from the query.
    reply[2] = 0x80 | (header[2] & 0x79);
    reply[3] = code.low();
    reply
}

fn to_table_query(query: &Query) -> TableQuery {
    if query.query_type() == RecordType::PTR
        && let Ok(net) = query.name().parse_arpa_name()
        && net.prefix_len() == net.max_prefix_len()
    {
        return TableQuery::Reverse(net.addr());
    }
    let kind = match query.query_type() {
        RecordType::A => QueryKind::A,
        RecordType::AAAA => QueryKind::Aaaa,
        RecordType::ANY => QueryKind::Any,
        RecordType::MX => QueryKind::Mx,
        _ => QueryKind::Other,
    };
    let name = name_text(query);
    TableQuery::Name { name, kind }
}

/// The queried name without the final dot.
pub(crate) fn name_text(query: &Query) -> String {
    // `to_ascii` escapes special bytes, including a dot within a label, so the text cannot match a different
    // name.
    let mut name = query.name().to_ascii();
    if name.ends_with('.') {
        name.pop();
    }
    name
}

impl Request {
    fn new(message: &Message, transport: Transport, recursion_available: bool) -> Option<Self> {
        let query = message.queries.first()?.clone();
        let limit = match transport {
            Transport::Udp => message.max_payload().min(UDP_PAYLOAD),
            Transport::Tcp => u16::MAX,
        };
        Some(Self {
            metadata: message.metadata,
            query,
            has_edns: message.edns.is_some(),
            dnssec_ok: message.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok),
            limit,
            recursion_available,
            violations: Vec::new(),
        })
    }

    /// Looks the query up, and records the rules that it violates.
    fn decide(&mut self, table: &Table, client: IpAddr, seed: u64) -> LookupResult {
        let decision = decide(table, client, &to_table_query(&self.query), seed);
        self.violations = decision.violations;
        decision.result
    }

    /// The address, if this is a reverse lookup.
    pub(crate) fn reverse_address(&self) -> Option<IpAddr> {
        match to_table_query(&self.query) {
            TableQuery::Reverse(address) => Some(address),
            TableQuery::Name { .. } => None,
        }
    }

    pub(crate) fn violations(&self) -> &[Violation] {
        &self.violations
    }

    pub(crate) fn max_response_size(&self) -> u16 {
        self.limit
    }

    pub fn query(&self) -> &Query {
        &self.query
    }

    /// Returns a reply with a response code and no records.
    pub fn empty_reply(&self, code: ResponseCode) -> Vec<u8> {
        let mut message = self.response(code);
        message.metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        self.encode(message)
    }

    fn pointer(&self, name: &str) -> Vec<u8> {
        // A name that DNS cannot encode (over 255 bytes, or a label over 63) yields an empty answer.
        let name = Name::from_ascii(name).ok().map(|mut name| {
            name.set_fqdn(true);
            RData::PTR(PTR(name))
        });
        self.records(name.into_iter())
    }

    fn records(&self, data: impl Iterator<Item = RData>) -> Vec<u8> {
        let mut message = self.response(ResponseCode::NoError);
        message.metadata.authoritative = true;
        message.add_answers(data.map(|data| Record::from_rdata(self.query.name().clone(), TTL_S, data)));
        self.encode(message)
    }

    fn response(&self, code: ResponseCode) -> Message {
        let mut message = Message::response(self.metadata.id, self.metadata.op_code);
        message.metadata = Metadata::response_from_request(&self.metadata);
        // Without the RA bit, glibc treats an empty answer as a lame delegation and queries the next server.
        message.metadata.recursion_available = self.recursion_available;
        message.metadata.response_code = code;
        message.add_query(self.query.clone());
        if self.has_edns {
            let mut edns = edns();
            edns.set_dnssec_ok(self.dnssec_ok);
            message.set_edns(edns);
        }
        message
    }

    /// Encodes a message within the size limit. Drops answers from the end until it fits, and then sets TC.
    /// Resolvers without TCP support (musl before 1.2.4) use the remaining answers.
    fn encode(&self, mut message: Message) -> Vec<u8> {
        loop {
            let Ok(bytes) = message.to_vec() else {
                return self.server_failure();
            };
            if bytes.len() <= usize::from(self.limit) {
                return bytes;
            }
            let count = message.answers.len();
            if count == 0 {
                return self.server_failure();
            }
            let fitting = count * usize::from(self.limit) / bytes.len();
            message.answers.truncate(fitting.min(count - 1));
            message.metadata.truncation = true;
        }
    }

    fn server_failure(&self) -> Vec<u8> {
        let mut header = [0; HEADER_LEN];
        header[..2].copy_from_slice(&self.metadata.id.to_be_bytes());
        header[2] = u8::from(self.metadata.recursion_desired);
        bare_reply(&header, ResponseCode::ServFail)
    }
}

#[cfg(test)]
mod tests;
