//! Sets the headers that describe the client to a task: `X-Forwarded-For`, `X-Forwarded-Proto`,
//! `X-Forwarded-Host`, `X-Real-Ip` and so on. These headers are removed from a request unless it comes from a
//! trusted proxy (setting `skep.gateway.trusted-ips`). This file also removes the hop-by-hop headers that
//! `Connection` names (RFC 9110, 7.6.1), and joins HTTP/2 cookies into one header.

use std::net::IpAddr;

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Version};
use pingora_http::{RequestHeader, ResponseHeader};
use skep_routing::forwarded::{FORWARDED_FOR, FORWARDED_PROTO, forwarded_for, forwarded_hops};

/// The headers that say where a request came from. These are the headers in Traefik's
/// `pkg/middlewares/forwardedheaders/forwarded_header.go`, plus `forwarded` (RFC 7239).
const FORWARDING_HEADERS: [&str; 14] = [
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-tls-client-cert",
    "x-forwarded-tls-client-cert-info",
    "x-forwarded-uri",
    "x-real-ip",
    "x-scheme",
    "forwarded",
];

const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_SERVER: HeaderName = HeaderName::from_static("x-forwarded-server");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");

/// The origin of a request, as seen from its connection.
pub struct Origin<'a> {
    /// The address of the connection's remote end.
    pub peer: &'a HeaderValue,
    pub is_tls: bool,
    /// The name of this gateway.
    pub server: &'a HeaderValue,
}

/// Calls `change` on the headers of a request. The request target must already be a path, not an absolute
/// URL.
///
/// This avoids pingora's methods for editing headers, which parse each header name again. pingora also keeps
/// a list of the names as the client spelled them. This function drops that list, so tasks always get header
/// names in lower case, as in HTTP/2.
pub fn edit_headers<T>(request: &mut RequestHeader, change: impl FnOnce(&mut HeaderMap) -> T) -> T {
    let (empty, ()) = http::Request::new(()).into_parts();
    let mut parts = Parts::from(std::mem::replace(request, empty.into()));
    let result = change(&mut parts.headers);
    *request = parts.into();
    result
}

/// Sets the forwarding headers for a task. Existing ones are kept or extended, because
/// [`remove_untrusted_headers`] has left only those of trusted proxies.
pub fn set_forwarding_headers(headers: &mut HeaderMap, origin: &Origin<'_>) {
    let chain = forwarded_for(headers, origin.peer);
    headers.insert(FORWARDED_FOR, chain);
    headers.insert(FORWARDED_SERVER, origin.server.clone());
    if !headers.contains_key(REAL_IP) {
        headers.insert(REAL_IP, origin.peer.clone());
    }
    if !headers.contains_key(FORWARDED_PROTO) {
        // Use "ws" and "wss" for WebSockets, as Traefik does. Applications that ran behind Traefik know these
        // values.
        let scheme = match (origin.is_tls, is_websocket(headers)) {
            (true, false) => "https",
            (false, false) => "http",
            (true, true) => "wss",
            (false, true) => "ws",
        };
        headers.insert(FORWARDED_PROTO, HeaderValue::from_static(scheme));
    }
    let host = headers.get(HOST).cloned();
    if !headers.contains_key(FORWARDED_PORT) {
        let named = host.as_ref().and_then(|host| port(host.as_bytes()));
        let default_port = HeaderValue::from_static(match claims_https(headers) {
            true => "443",
            false => "80",
        });
        let port = named.and_then(|port| HeaderValue::from_str(port).ok());
        headers.insert(FORWARDED_PORT, port.unwrap_or(default_port));
    }
    if let Some(host) = host.filter(|_| !headers.contains_key(FORWARDED_HOST)) {
        headers.insert(FORWARDED_HOST, host);
    }
}

/// Whether `X-Forwarded-Proto` says that the client used TLS with a proxy in front of the gateway.
pub fn claims_https(headers: &HeaderMap) -> bool {
    let scheme = headers.get(FORWARDED_PROTO).map(HeaderValue::as_bytes);
    matches!(scheme, Some(b"https" | b"wss"))
}

/// The client's address according to the trusted proxies.
pub fn client_address(headers: &HeaderMap, peer: IpAddr, is_trusted: impl Fn(IpAddr) -> bool) -> IpAddr {
    if !is_trusted(peer) {
        return peer;
    }
    let mut client = peer;
    // Search `X-Forwarded-For` from its end. Stop at an entry that is not an address, because no entry to its
    // left can be trusted.
    for address in forwarded_hops(headers).map_while(|hop| hop) {
        client = address;
        if !is_trusted(client) {
            break;
        }
    }
    client
}

/// Removes the headers that `Connection` names. `Connection` keeps only the options that the gateway itself
/// obeys.
///
/// Call this before the gateway or a middleware adds a header, or a client could remove that header by naming
/// it. Headers that frame the request are never removed.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let plain: [&[u8]; 4] = [b"keep-alive", b"close", b"upgrade", b"keep-alive, upgrade"];
    let is_plain = |value: &HeaderValue| {
        plain
            .iter()
            .any(|known| value.as_bytes().eq_ignore_ascii_case(known))
    };
    let mut values = headers.get_all(CONNECTION).iter();
    if values.next().is_none_or(is_plain) && values.next().is_none() {
        return;
    }
    let mut closes = false;
    let mut upgrades = false;
    let mut named = Vec::new();
    for option in connection_options(headers) {
        match option.to_ascii_lowercase().as_slice() {
            b"close" => closes = true,
            b"upgrade" => upgrades = true,
            b"host" | b"content-length" | b"transfer-encoding" | b"keep-alive" | b"" => {}
            // Never remove `X-Forwarded-For`. A client could otherwise hide its address by sending
            // `Connection: x-forwarded-for` through a proxy that passes this header on.
            b"x-forwarded-for" => {}
            name => named.extend(HeaderName::from_bytes(name)),
        }
    }
    for name in named {
        headers.remove(name);
    }
    match (closes, upgrades) {
        (true, _) => headers.insert(CONNECTION, HeaderValue::from_static("close")),
        (false, true) => headers.insert(CONNECTION, HeaderValue::from_static("Upgrade")),
        (false, false) => headers.remove(CONNECTION),
    };
}

/// Joins all `Cookie` headers into one. Over HTTP/2, browsers send each cookie in a header of its own, but
/// applications expect a single header (RFC 9113, 8.2.3).
pub fn join_cookies(headers: &mut HeaderMap) {
    let lines = headers.get_all(COOKIE);
    if lines.iter().nth(1).is_none() {
        return;
    }
    let cookies: Vec<&[u8]> = lines
        .iter()
        .map(HeaderValue::as_bytes)
        .filter(|line| !line.is_empty())
        .collect();
    // This cannot fail, because joining valid header values yields a valid value.
    if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
        headers.insert(COOKIE, joined);
    }
}

/// Restores the client's `Upgrade` header in an HTTP/1 request to the task. pingora keeps it only for
/// WebSocket, but `docker attach`, `kubectl exec` and Tailscale upgrade to other protocols.
///
/// An upgrade to HTTP itself or to TLS is not passed on: the client could then send requests that no rule has
/// seen.
pub fn restore_upgrade(client: &RequestHeader, headers: &mut HeaderMap) {
    if client.version == Version::HTTP_11
        && let Some(protocol) = client.headers.get(UPGRADE)
        && !headers.contains_key(UPGRADE)
        && connection_options(&client.headers).any(|option| option.eq_ignore_ascii_case(b"upgrade"))
        && is_other_protocol(protocol.as_bytes())
    {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol.clone());
    }
}

/// Whether `name` is a single protocol name other than HTTP or TLS.
fn is_other_protocol(name: &[u8]) -> bool {
    let name = name.to_ascii_lowercase();
    name.first().is_some_and(u8::is_ascii_alphabetic)
        && name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._/+".contains(byte))
        && !["h2", "http", "tls"]
            .iter()
            .any(|start| name.starts_with(start.as_bytes()))
}

/// Adapts a task's response so that an HTTP/1 client can read it, whichever version the task speaks.
pub fn adapt_response(response: &mut ResponseHeader, client: Version) {
    // Browsers ignore chunked encoding in an HTTP/1.0 response.
    if response.version == Version::HTTP_10 {
        response.set_version(Version::HTTP_11);
    }
    // An HTTP/1.0 client, such as nginx as a proxy, does not support chunked encoding. The gateway marks the
    // end of the response by closing the connection instead.
    if client == Version::HTTP_10 && response.remove_header(&TRANSFER_ENCODING).is_some() {
        response.remove_header(&CONTENT_LENGTH);
    }
}

/// Removes the hop-by-hop headers from a task's response.
pub fn remove_response_hop_by_hop(response: &mut ResponseHeader) {
    let named =
        connection_options(&response.headers).filter_map(|option| HeaderName::from_bytes(option).ok());
    let framing = [CONTENT_LENGTH, TRANSFER_ENCODING];
    let named: Vec<_> = named.filter(|name| !framing.contains(name)).collect();
    for name in &named {
        response.remove_header(name);
    }
    for name in [CONNECTION, KEEP_ALIVE, PROXY_CONNECTION, TE, UPGRADE] {
        response.remove_header(&name);
    }
}

/// Whether a request is a WebSocket upgrade.
pub fn is_websocket(headers: &HeaderMap) -> bool {
    let upgrade = headers.get(UPGRADE);
    upgrade.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Removes a request's forwarding headers, unless a trusted proxy sent it.
///
/// Names with underscores are always removed, because CGI programs read `X_Real_Ip` as `X-Real-Ip`.
pub fn remove_untrusted_headers(headers: &mut HeaderMap, is_trusted: bool) {
    let is_untrusted = |name: &&HeaderName| {
        let name = name.as_str();
        is_forwarding_header(name) && !(is_trusted && FORWARDING_HEADERS.contains(&name))
    };
    let untrusted: Vec<HeaderName> = headers.keys().filter(is_untrusted).cloned().collect();
    for name in untrusted {
        headers.remove(name);
    }
}

fn is_forwarding_header(name: &str) -> bool {
    let is_same = |known: &str| {
        let mut pairs = known.bytes().zip(name.bytes());
        known.len() == name.len()
            && pairs.all(|(ours, theirs)| ours == theirs || (ours == b'-' && theirs == b'_'))
    };
    name.starts_with(['x', 'f']) && FORWARDING_HEADERS.into_iter().any(is_same)
}

/// The comma-separated options of all `Connection` headers.
fn connection_options(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(CONNECTION).into_iter();
    let options = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    options.map(<[u8]>::trim_ascii)
}

/// The port in `example.com:8080` or `[::1]:8080`.
fn port(host: &[u8]) -> Option<&str> {
    let (_, port) = std::str::from_utf8(host).ok()?.rsplit_once(':')?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then_some(port)
}

#[cfg(test)]
mod tests;
