//! Inspects the messages that pass between a container and an upstream server. The messages stay in wire
//! format, and only their id changes. Decoding and encoding them would lose what the decoder does not know,
//! and could break signatures.

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{DNSClass, Name, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

pub const HEADER_LEN: usize = 12;
const ID_LEN: usize = 2;
/// Size of a question's type and class, in bytes.
const TYPE_AND_CLASS_LEN: usize = 4;
const MAX_LABEL_LEN: usize = 63;

/// A container's query, as it arrived.
#[derive(Clone, Debug)]
pub struct RawQuery {
    bytes: Vec<u8>,
    /// The offset of the first byte after the question's name.
    name_end: usize,
}

impl RawQuery {
    /// Returns `None` unless the message is a standard query with one question.
    ///
    /// Other operations are not forwarded, because a server on the node's loopback may accept updates from
    /// there. The name must not be compressed: it could point at the id, and the upstream server would then
    /// see another name than the egress rules did.
    pub fn new(bytes: &[u8]) -> Option<Self> {
        let header = bytes.first_chunk::<HEADER_LEN>()?;
        // The mask covers QR and OPCODE.
        if header[2] & 0xf8 != 0 || header[4..6] != [0, 1] {
            return None;
        }
        let mut name_end = HEADER_LEN;
        loop {
            let length = usize::from(*bytes.get(name_end)?);
            name_end += 1 + length;
            match length {
                0 => break,
                1..=MAX_LABEL_LEN => {}
                _ => return None,
            }
        }
        (name_end + TYPE_AND_CLASS_LEN <= bytes.len()).then(|| Self {
            bytes: bytes.to_vec(),
            name_end,
        })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether the query has records in its answer section. Some servers copy them into an error response.
    pub fn has_answers(&self) -> bool {
        self.bytes[6..8] != [0, 0]
    }

    /// Returns the same query with another id.
    pub fn with_id(&self, id: u16) -> Self {
        let mut query = self.clone();
        query.bytes[..ID_LEN].copy_from_slice(&id.to_be_bytes());
        query
    }

    /// Returns the query for the IPv4 addresses of the same name.
    pub fn for_ipv4(&self) -> Self {
        let mut query = self.clone();
        query.bytes[self.name_end..self.name_end + 2]
            .copy_from_slice(&u16::from(RecordType::A).to_be_bytes());
        query
    }

    /// Whether `response` has this query's id and question (RFC 5452 section 9.1). The name's case may
    /// differ. The question may be absent, because servers omit it from some errors.
    pub fn is_answered_by(&self, response: &[u8]) -> bool {
        let Some(header) = response.first_chunk::<HEADER_LEN>() else {
            return false;
        };
        let question_end = self.name_end + TYPE_AND_CLASS_LEN;
        let (name, rest) = (HEADER_LEN..self.name_end, self.name_end..question_end);
        let has_question = header[4..6] == [0, 1]
            && response.get(rest.clone()) == self.bytes.get(rest)
            && response[name.clone()].eq_ignore_ascii_case(&self.bytes[name]);
        let has_no_question = header[4..6] == [0, 0] || response.len() == HEADER_LEN;
        header[..ID_LEN] == self.bytes[..ID_LEN] && header[2] & 0x80 != 0 && (has_question || has_no_question)
    }

    /// Gives `response` this query's id.
    pub fn restore_id(&self, response: &mut [u8]) {
        if let Some(id) = response.get_mut(..ID_LEN) {
            id.copy_from_slice(&self.bytes[..ID_LEN]);
        }
    }
}

/// Whether the response is SERVFAIL or REFUSED. Another server may then have a better one.
pub fn is_server_failure(response: &[u8]) -> bool {
    let failures = [ResponseCode::ServFail.low(), ResponseCode::Refused.low()];
    response
        .get(3)
        .is_some_and(|flags| failures.contains(&(flags & 0x0f)))
}

/// Whether the response code is NOERROR, which means that the name exists.
pub fn is_success(response: &[u8]) -> bool {
    response.get(3).is_some_and(|flags| flags & 0x0f == 0)
}

/// Whether the response is NOERROR, and has neither an answer nor an authority record.
pub fn is_bare_no_data(response: &[u8]) -> bool {
    is_success(response) && response.get(6..10).is_some_and(|counts| counts == [0; 4])
}

/// Returns the A, AAAA and CNAME records of a response's answer section. If the message is damaged or cut
/// off, returns the records before that point, because a client may use them too.
pub fn address_records(response: &[u8]) -> Vec<Record> {
    let mut decoder = BinDecoder::new(response);
    let count = skip_to_answers(&mut decoder).unwrap_or(0);
    let records = (0..count).map_while(|_| {
        let start = u16::try_from(decoder.index()).ok()?;
        let kind = skip_record(&mut decoder)?;
        let is_wanted = matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME);
        Some(is_wanted.then(|| Record::read(&mut decoder.clone(start))))
    });
    let records = records.flatten().filter_map(Result::ok);
    records
        .filter(|record| record.dns_class == DNSClass::IN)
        .collect()
}

/// Skips the header and the questions. Returns the number of answers.
fn skip_to_answers(decoder: &mut BinDecoder<'_>) -> Option<u16> {
    let header = decoder.read_slice(HEADER_LEN).ok()?.unverified();
    for _ in 0..u16::from_be_bytes([header[4], header[5]]) {
        Name::read(decoder).ok()?;
        decoder.read_slice(TYPE_AND_CLASS_LEN).ok()?;
    }
    Some(u16::from_be_bytes([header[6], header[7]]))
}

/// Skips a record without decoding its data. Returns its type.
fn skip_record(decoder: &mut BinDecoder<'_>) -> Option<RecordType> {
    Name::read(decoder).ok()?;
    // The type, class, TTL and length of the data.
    let fields = decoder.read_slice(10).ok()?.unverified();
    let length = u16::from_be_bytes([fields[8], fields[9]]);
    decoder.read_slice(usize::from(length)).ok()?;
    Some(u16::from_be_bytes([fields[0], fields[1]]).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03wWw\0\0\x41\0\x01";

    fn changed(message: &[u8], at: usize, byte: u8) -> Vec<u8> {
        let mut message = message.to_vec();
        message[at] = byte;
        message
    }

    #[test]
    fn only_standard_queries_with_a_plain_name_are_forwarded() {
        assert!(RawQuery::new(QUERY).is_some());
        let update = changed(QUERY, 2, 5 << 3);
        let two_questions = changed(QUERY, 5, 2);
        let compressed = b"\x01a\0\0\0\x01\0\0\0\0\0\0\xc0\0\0\x01\0\x01".to_vec();
        for message in [update, two_questions, compressed, QUERY[..20].to_vec()] {
            assert!(RawQuery::new(&message).is_none(), "{message:?}");
        }
    }

    #[test]
    fn response_must_have_id_and_question() {
        let query = RawQuery::new(QUERY).unwrap();
        let response = changed(QUERY, 2, 0x81);
        let other_case = changed(&response, 13, b'W');
        for accepted in [&response[..], &other_case[..], &response[..HEADER_LEN]] {
            assert!(query.is_answered_by(accepted), "{accepted:?}");
        }
        // The id, the QR bit, the name, and a type that differs only in the bit for a letter's case.
        for (at, byte) in [(1, 8), (2, 1), (13, b'x'), (18, 0x61)] {
            assert!(!query.is_answered_by(&changed(&response, at, byte)), "{at}");
        }
        assert!(!query.is_answered_by(&response[..15]));
    }

    #[test]
    fn addresses_are_found_beside_undecodable_records() {
        let response = [
            &b"\0\x07\x83\x80\0\x01\0\x04\0\0\0\0\x03www\0\0\x01\0\x01"[..],
            // An MX record that is too short, an address of the class CH, and an address.
            b"\xc0\x0c\0\x0f\0\x01\0\0\0\x05\0\x01\xff",
            b"\xc0\x0c\0\x01\0\x03\0\0\0\x05\0\x04\xc0\0\x02\x09",
            b"\xc0\x0c\0\x01\0\x01\0\0\0\x05\0\x04\xc0\0\x02\x01",
            // The message is cut off.
            b"\xc0\x0c\0\x01\0",
        ];
        let records = address_records(&response.concat());
        let addresses: Vec<_> = records.iter().map(|record| record.data.ip_addr()).collect();
        assert_eq!(addresses, [Some([192, 0, 2, 1].into())]);
    }
}
