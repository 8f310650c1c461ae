//! Tests the normalization of request targets and host names. `tests/gateway/attacks.rs` tests refused
//! requests with raw bytes.

use super::*;

fn request(target: &str, host: &str) -> RequestHeader {
    let mut request = RequestHeader::build("GET", target.as_bytes(), None).unwrap();
    request.insert_header("Host", host).unwrap();
    request.set_version(Version::HTTP_11);
    request
}

#[test]
fn targets_are_normalized_to_paths() {
    for (target, path, host) in [
        ("/a?b", "/a?b", "a.test"),
        ("*", "*", "a.test"),
        ("http://b.test/a?b", "/a?b", "b.test"),
        ("http://b.test", "/", "b.test"),
        ("http://b.test?b", "/?b", "b.test"),
        ("https://b.test:8443/", "/", "b.test:8443"),
    ] {
        let mut request = request(target, "a.test");
        normalize(&mut request).unwrap();
        assert_eq!(request.raw_path(), path.as_bytes(), "{target}");
        assert_eq!(request.headers["host"], host, "{target}");
    }
    for target in ["a", "?a", "http:/a", "http:\\\\b.test/", "b.test:80"] {
        assert!(normalize(&mut request(target, "a.test")).is_err(), "{target}");
    }
}

#[test]
fn hosts_are_normalized() {
    for (written, name) in [
        ("a.test", "a.test"),
        ("A.Test:8080", "a.test"),
        ("a.test.", "a.test"),
        ("a.test.:80", "a.test"),
        ("[::1]:80", "[::1]"),
        ("", ""),
    ] {
        assert_eq!(host(&request("/", written).headers), name, "{written}");
    }
}

#[test]
fn detects_content_length_with_chunked_encoding() {
    let mut request = request("/", "a.test");
    request.insert_header("Transfer-Encoding", "chunked").unwrap();
    let raw = |line: &str| {
        format!("POST / HTTP/1.1\r\nHost: a.test\r\n{line}\r\nTransfer-Encoding: chunked\r\n\r\n")
    };
    assert_eq!(rejection_reason(&request, || raw("Accept: content-length")), None);
    assert!(rejection_reason(&request, || raw("CONTENT-length: 4")).is_some());
}
