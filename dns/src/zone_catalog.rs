//! Responds to clients outside the swarm with hickory-server. Hickory's `Catalog` finds the zone, calls the
//! zone's handler (`zone_catalog/zone.rs`), and builds the response. Only queries that `io/external.rs` has
//! admitted get here.

#[cfg(test)]
mod tests;
mod zone;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Record;
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};
use hickory_server::net::NetError;
use hickory_server::net::runtime::TokioTime;
use hickory_server::net::xfer::Protocol;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::{Catalog, MessageResponse, ZoneHandler};
use parking_lot::Mutex;
use skep_common::chain;
use tracing::warn;

use self::zone::Zone;
use crate::core::message::{self, Transport};
use crate::zones::Zones;

pub fn build(zones: Zones) -> Catalog {
    let mut catalog = Catalog::new();
    for (origin, names) in zones.0 {
        match Zone::new(&origin, names) {
            Ok(zone) => catalog.upsert(zone.origin().clone(), vec![Arc::new(zone)]),
            Err(error) => warn!(zone = origin, error = %chain(&error), "cannot serve a DNS zone"),
        }
    }
    catalog
}

/// Returns the response to `bytes`, or `None` if they are not a query.
pub async fn respond(
    catalog: &Catalog,
    client: IpAddr,
    bytes: &[u8],
    transport: Transport,
) -> Option<Vec<u8>> {
    // Pass only valid queries to the catalog. Otherwise the catalog would reply to messages that are
    // themselves responses, and log a warning for each unsupported request.
    let checked = match message::parse_query(bytes, transport, false) {
        Ok(checked) => checked,
        Err(response) => return response,
    };
    let protocol = match transport {
        Transport::Udp => Protocol::Udp,
        Transport::Tcp => Protocol::Tcp,
    };
    let request = match Request::from_bytes(bytes.to_vec(), SocketAddr::new(client, 0), protocol) {
        Ok(request) if !has_compressed_question(&request) => request,
        _ => return Some(checked.empty_reply(ResponseCode::FormErr)),
    };
    let buffer = ResponseBuffer {
        max_size: checked.max_response_size(),
        bytes: Arc::default(),
    };
    catalog
        .handle_request::<_, TokioTime>(&request, buffer.clone())
        .await;
    let response = buffer.bytes.lock().take();
    Some(response.unwrap_or_else(|| checked.empty_reply(ResponseCode::ServFail)))
}

/// Whether the question uses name compression. A compressed name in the question can only point into the
/// header. Hickory would copy that pointer into the response, where it would point at different bytes.
fn has_compressed_question(request: &Request) -> bool {
    let mut queries = request.queries.queries().iter();
    !queries.all(|query| {
        query
            .original()
            .to_bytes()
            .is_ok_and(|plain| plain.len() == request.queries.as_bytes().len())
    })
}

/// Collects the catalog's response, up to a size limit. Hickory's own handler would send datagrams as large
/// as the client requests, which amplifies floods.
#[derive(Clone)]
struct ResponseBuffer {
    max_size: u16,
    bytes: Arc<Mutex<Option<Vec<u8>>>>,
}

#[async_trait]
impl ResponseHandler for ResponseBuffer {
    async fn send_response<'a>(
        &mut self,
        response: MessageResponse<
            '_,
            'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
            impl Iterator<Item = &'a Record> + Send + 'a,
        >,
    ) -> Result<ResponseInfo, NetError> {
        let edns = message::edns();
        let mut response = response;
        if response.edns().is_some() {
            response.set_edns(&edns);
        }
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.max_size);
        let info = response.destructive_emit(&mut encoder)?;
        *self.bytes.lock() = Some(bytes);
        Ok(info)
    }
}
