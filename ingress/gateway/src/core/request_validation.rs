//! Prevents request smuggling: a request that two programs could parse differently gets status 400. Examples
//! are `Content-Length` together with `Transfer-Encoding`, several lengths, or an unknown transfer coding. A
//! target that is not a path, and a missing or duplicate `Host`, are refused too.

use std::borrow::Cow;

use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Version};
use pingora_http::RequestHeader;
use pingora_http::authority::{RawTargetAuthority, raw_target_authority};

/// Returns the reason to reject a request, or `None` if the request is valid.
///
/// `raw` returns the request's head as it arrived over HTTP/1. pingora's parsed head is not enough, because
/// pingora drops a `Content-Length` beside `Transfer-Encoding`.
pub fn rejection_reason<B: AsRef<[u8]>>(
    request: &RequestHeader,
    raw: impl FnOnce() -> B,
) -> Option<&'static str> {
    let headers = &request.headers;
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    if let Some(coding) = codings.next() {
        if !coding.as_bytes().eq_ignore_ascii_case(b"chunked") || codings.next().is_some() {
            return Some("unsupported Transfer-Encoding");
        }
        if has_content_length(raw().as_ref()) {
            return Some("both Content-Length and Transfer-Encoding");
        }
    }
    let mut lengths = headers.get_all(CONTENT_LENGTH).iter();
    let is_number = |length: &HeaderValue| length.as_bytes().iter().all(u8::is_ascii_digit);
    if !lengths.next().is_none_or(is_number) || lengths.next().is_some() {
        return Some("more than one Content-Length");
    }
    let mut hosts = headers.get_all(HOST).iter();
    let host = hosts.next();
    let second = hosts.next();
    if second.is_some() || (host.is_none() && request.version == Version::HTTP_11) {
        return Some("not exactly one Host");
    }
    if !request.raw_path_is_utf8() {
        return Some("target is not UTF-8");
    }
    None
}

/// Turns the target `http://example.com/path` into `/path` with the header `Host: example.com` (RFC 9112,
/// 3.2.2), and gives an HTTP/2 request its authority as `Host`. Later code then needs to read only `Host`.
///
/// # Errors
///
/// The target is not an absolute URL, a path or `*`.
pub fn normalize(request: &mut RequestHeader) -> Result<(), &'static str> {
    let failed = |_| "invalid target";
    if !request.headers.contains_key(HOST)
        && let Some(authority) = request.uri.authority()
    {
        let host = HeaderValue::from_str(authority.as_str()).map_err(|_| "invalid authority")?;
        request.insert_header(HOST, host).map_err(failed)?;
    }
    let target = request.raw_path();
    if target.starts_with(b"/") || target == b"*" {
        return Ok(());
    }
    let RawTargetAuthority::Absolute {
        authority,
        path_and_query,
        ..
    } = raw_target_authority(target)
    else {
        return Err("target is not a path");
    };
    let host = HeaderValue::from_bytes(authority).map_err(|_| "invalid authority")?;
    let mut path = path_and_query.to_vec();
    if !path.starts_with(b"/") {
        path.insert(0, b'/');
    }
    request.set_raw_path(&path).map_err(failed)?;
    request.insert_header(HOST, host).map_err(failed)
}

/// Returns the name in the `Host` header, in lower case and without a port or trailing dot. Empty if there is
/// none.
pub fn host(headers: &HeaderMap) -> Cow<'_, str> {
    let host = headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let end = match host.starts_with('[') {
        true => host.find(']').map(|bracket| bracket + 1),
        false => host.find(':'),
    };
    let name = &host[..end.unwrap_or(host.len())];
    let name = name.strip_suffix('.').unwrap_or(name);
    match name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => Cow::Owned(name.to_ascii_lowercase()),
        false => Cow::Borrowed(name),
    }
}

/// Returns the value of `Content-Length`.
pub fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn has_content_length(raw: &[u8]) -> bool {
    let name = b"content-length";
    let lines = raw.split(|byte| *byte == b'\n');
    let mut starts = lines.filter_map(|line| line.get(..name.len()));
    starts.any(|start| start.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests;
