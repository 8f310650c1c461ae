//! Reads and extends the `X-Forwarded-*` headers that middlewares use.
//! `ingress/gateway/src/core/forwarding_headers.rs` first removes those of untrusted clients.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};

pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Returns the entries of `X-Forwarded-For`, last entry first. An entry that is not an address is `None`.
///
/// Lines with invalid bytes are not skipped. A proxy appends the real address to the client's last line. If
/// that line were skipped, the client could spoof its address in an earlier line.
pub fn forwarded_hops(headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    let lines = headers.get_all(FORWARDED_FOR).into_iter().rev();
    let hops = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    hops.map(|hop| parse_hop(String::from_utf8_lossy(hop).trim()))
}

/// Parses an address. Some proxies, such as Azure's Application Gateway, add the client's port, or put an IPv6
/// address in brackets.
fn parse_hop(text: &str) -> Option<IpAddr> {
    let bracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let address = bracketed.unwrap_or(text).parse::<IpAddr>();
    let address = address.or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
    Some(address.ok()?.to_canonical())
}

/// Returns the value of `X-Forwarded-For` with `peer` appended.
pub fn forwarded_for(headers: &HeaderMap, peer: &HeaderValue) -> HeaderValue {
    if !headers.contains_key(FORWARDED_FOR) {
        return peer.clone();
    }
    let hops = headers.get_all(FORWARDED_FOR).iter().chain([peer]);
    let hops: Vec<&[u8]> = hops.map(HeaderValue::as_bytes).collect();
    HeaderValue::from_bytes(&hops.join(&b", "[..])).unwrap_or_else(|_| peer.clone())
}
