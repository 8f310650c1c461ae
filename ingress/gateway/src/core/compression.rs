//! Decides which responses the `compress` middleware compresses, and adjusts their headers.

use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG, VARY,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use skep_routing::request::{HeaderEdit, list_values};

use super::request_validation;

/// The smallest response that is compressed, in bytes, as in Traefik. Shorter responses fit into one packet
/// anyway.
const MIN_COMPRESS_SIZE: u64 = 1024;
/// The suffixes of the content types that are worth compressing, in addition to `text/*`.
const COMPRESSIBLE_SUFFIXES: [&str; 11] = [
    "json",
    "xml",
    "javascript",
    "yaml",
    "/wasm",
    "ttf",
    "otf",
    "icon",
    "/bmp",
    "fontobject",
    "protobuf",
];

/// Whether the client accepts gzip, according to its request headers.
pub fn accepts_gzip(request: &HeaderMap) -> bool {
    list_values(request, ACCEPT_ENCODING).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, ""));
        let weight = weight
            .split_once('=')
            .and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

/// Whether a response should be compressed for clients that accept gzip.
pub fn should_compress(status: StatusCode, response: &HeaderMap) -> bool {
    let kind = response
        .get(CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok()?.split(';').next());
    let kind = kind.unwrap_or_default().trim().to_ascii_lowercase();
    // Server-sent events are small, and would hold a compressor for hours. gRPC has its own compression.
    let is_excluded = kind == "text/event-stream" || kind.starts_with("application/grpc");
    let is_compressible =
        kind.starts_with("text/") || COMPRESSIBLE_SUFFIXES.iter().any(|end| kind.ends_with(end));
    // Skip responses without a body, and 206: a range refers to the bytes of the uncompressed file.
    !matches!(status.as_u16(), ..200 | 204 | 206 | 304)
        && request_validation::content_length(response).is_none_or(|size| size >= MIN_COMPRESS_SIZE)
        && is_compressible
        && !is_excluded
        && !response.contains_key(CONTENT_ENCODING)
        && !list_values(response, CACHE_CONTROL).any(|item| item.eq_ignore_ascii_case("no-transform"))
}

/// Returns the header changes for a response that passes [`should_compress`]. `Vary` is always set, because
/// caches must know that the encoding depends on the client.
pub fn edits(response: &HeaderMap, is_compressed: bool) -> Vec<HeaderEdit> {
    let mut edits = Vec::new();
    if !list_values(response, VARY).any(|name| name == "*" || name.eq_ignore_ascii_case("accept-encoding")) {
        edits.push(HeaderEdit::Add(VARY, HeaderValue::from_static("Accept-Encoding")));
    }
    if is_compressed {
        edits.extend([
            HeaderEdit::Set(CONTENT_ENCODING, HeaderValue::from_static("gzip")),
            HeaderEdit::Remove(CONTENT_LENGTH),
            HeaderEdit::Remove(ACCEPT_RANGES),
        ]);
        // Weaken the ETag, because a strong one promises identical bytes.
        let strong = response.get(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\""));
        let weak = strong.and_then(|tag| HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat()).ok());
        edits.extend(weak.map(|weak| HeaderEdit::Set(ETAG, weak)));
    }
    edits
}

#[cfg(test)]
mod tests {
    use http::HeaderName;
    use skep_routing::request::apply;

    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let lines = lines
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        lines.collect()
    }

    #[test]
    fn detects_gzip_in_accept_encoding() {
        for (list, expected) in [
            ("gzip, deflate, br, zstd", true),
            ("br;q=1.0, GZIP; q=0.5", true),
            ("gzip;q=0, identity", false),
            ("identity", false),
        ] {
            assert_eq!(
                accepts_gzip(&headers(&[("accept-encoding", list)])),
                expected,
                "{list}"
            );
        }
    }

    #[test]
    fn ranges_downloads_and_events_are_not_compressed() {
        let page = ("content-type", "Text/HTML; charset=utf-8");
        let is_worth =
            |status, lines: &[_]| should_compress(StatusCode::from_u16(status).unwrap(), &headers(lines));
        assert!(is_worth(200, &[page]) && is_worth(404, &[("content-type", "application/problem+json")]));
        assert!(!is_worth(206, &[page]) && !is_worth(304, &[page]));
        for line in [
            ("content-length", "1023"),
            ("content-encoding", "br"),
            ("cache-control", "private, no-transform"),
        ] {
            assert!(!is_worth(200, &[page, line]), "{line:?}");
        }
        for kind in [
            "text/event-stream",
            "application/octet-stream",
            "application/grpc+json",
            "font/woff2",
        ] {
            assert!(!is_worth(200, &[("content-type", kind)]), "{kind}");
        }
    }

    #[test]
    fn compressed_response_is_distinguishable_by_caches() {
        let mut response = headers(&[("etag", "\"1\""), ("vary", "Cookie"), ("content-length", "2000")]);
        assert_eq!(edits(&response, false).len(), 1);
        apply(&edits(&response, true), &mut response);
        let expected = [
            ("etag", "W/\"1\""),
            ("vary", "Cookie"),
            ("vary", "Accept-Encoding"),
            ("content-encoding", "gzip"),
        ];
        assert_eq!(response, headers(&expected));
    }
}
