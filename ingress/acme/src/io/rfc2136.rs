//! Adds and removes TXT records by dynamic updates (RFC 2136), which BIND, Knot and PowerDNS accept.

use std::io;

use hickory_proto::op::ResponseCode;
use hickory_proto::op::update_message::{append, delete_by_rdata};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::rr::{RData, Record};
use tokio::net::lookup_host;

use super::dns_client::{DnsClient, DnsError, absolute, exchange_by_tcp};
use crate::core::dns_record::{DnsRecord, Operation, TTL_S};
use crate::core::tsig::TsigKey;

#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error("look up the server's address")]
    Lookup(#[source] io::Error),
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error("the value is too long for a TXT record")]
    LongValue,
    #[error("the server refuses the update: {0}")]
    Refused(String),
}

/// Adds or removes one value, and leaves the name's other values. Both operations are idempotent. `now` is in
/// Unix seconds.
///
/// The response's signature is not verified. A forged success can only make the order fail.
pub async fn apply(
    server: &str,
    key: &TsigKey,
    operation: Operation,
    record: &DnsRecord,
    now: i64,
) -> Result<(), UpdateError> {
    let client = DnsClient(lookup_host(server).await.map_err(UpdateError::Lookup)?.collect());
    let zone = absolute(client.zone(&record.name).await?).map_err(DnsError::from)?;
    let name = absolute(&record.name).map_err(DnsError::from)?;
    let value = TXT::try_from(record.value.clone()).map_err(|_| UpdateError::LongValue)?;
    let txt = Record::from_rdata(name, TTL_S, RData::TXT(value));
    let mut request = match operation {
        Operation::Add => append(txt.into(), zone, false, false),
        Operation::Remove => delete_by_rdata(txt.into(), zone, false),
    };
    key.sign(&mut request, now).map_err(DnsError::from)?;
    let mut response = Err(DnsError::NoServer(record.name.clone()));
    for address in client.0 {
        response = exchange_by_tcp(address, &request).await;
        if response.is_ok() {
            break;
        }
    }
    let response = response?;
    let tsig_error = response.additionals.iter().find_map(|record| match &record.data {
        RData::TSIG(tsig) => tsig.error,
        _ => None,
    });
    let reason = match (response.metadata.response_code, tsig_error) {
        (ResponseCode::NoError, _) => return Ok(()),
        (_, Some(TsigError::BadKey)) => "it has no key with this name and algorithm (BADKEY)".to_string(),
        (_, Some(TsigError::BadSig)) => "the key's secret is wrong (BADSIG)".to_string(),
        (_, Some(TsigError::BadTime)) => "its clock differs from the leader's (BADTIME)".to_string(),
        (ResponseCode::Refused, _) => "the key may not change this name (REFUSED)".to_string(),
        (code, _) => code.to_string(),
    };
    Err(UpdateError::Refused(reason))
}
