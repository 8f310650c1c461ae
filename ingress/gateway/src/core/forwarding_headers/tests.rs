//! Tests that a client cannot forge the headers that tell a task where a request came from.

use proptest::prelude::*;

use super::*;

fn request(headers: &[(&str, &str)]) -> RequestHeader {
    let mut request = RequestHeader::build("GET", b"/", None).unwrap();
    for (name, value) in headers {
        request.append_header((*name).to_owned(), *value).unwrap();
    }
    request
}

fn pass(request: &mut RequestHeader, is_trusted: bool) {
    let peer = &HeaderValue::from_static("192.0.2.1");
    let server = &HeaderValue::from_static("gateway");
    let origin = Origin {
        peer,
        is_tls: false,
        server,
    };
    edit_headers(request, |headers| {
        remove_hop_by_hop(headers);
        remove_untrusted_headers(headers, is_trusted);
        set_forwarding_headers(headers, &origin);
    });
}

/// Generates a header name that some server would read as one of the gateway's headers.
fn spoofed_header_name() -> impl Strategy<Value = String> {
    (
        prop::sample::select(&FORWARDING_HEADERS[..]),
        any::<u32>(),
        any::<u32>(),
    )
        .prop_map(|(name, upper, lines)| {
            let bit = |bits: u32, at: usize| bits >> (at % 32) & 1 == 1;
            let letters = name.chars().enumerate().map(|(at, letter)| match letter {
                '-' if bit(lines, at) => '_',
                letter if bit(upper, at) => letter.to_ascii_uppercase(),
                letter => letter,
            });
            letters.collect()
        })
}

proptest! {
    #[test]
    fn strips_forwarding_headers_of_untrusted_client(claims in prop::collection::vec(spoofed_header_name(), 0..8), named in any::<bool>()) {
        let mut headers: Vec<(&str, &str)> = claims.iter().map(|name| (&name[..], "203.0.113.9")).collect();
        let all = claims.join(", ");
        if named {
            headers.push(("Connection", &all));
        }
        let mut request = request(&headers);
        pass(&mut request, false);
        prop_assert!(request.headers.values().all(|value| value != "203.0.113.9"), "{:?}", request.headers);
        prop_assert_eq!(&request.headers["x-forwarded-for"], "192.0.2.1");
        prop_assert_eq!(&request.headers["x-real-ip"], "192.0.2.1");
        prop_assert_eq!(&request.headers["x-forwarded-proto"], "http");
    }
}

#[test]
fn keeps_trusted_proxy_headers_except_underscore_variants() {
    let mut request = request(&[
        ("X-Forwarded-For", "203.0.113.9"),
        ("X-Forwarded-For", "198.51.100.2"),
        ("X-Forwarded-Proto", "https"),
        ("X_Forwarded_For", "10.0.0.1"),
        ("Host", "a.example.com"),
    ]);
    pass(&mut request, true);
    assert_eq!(
        request.headers["x-forwarded-for"],
        "203.0.113.9, 198.51.100.2, 192.0.2.1"
    );
    assert_eq!(request.headers["x-forwarded-proto"], "https");
    assert_eq!(request.headers["x-forwarded-port"], "443");
    assert!(!request.headers.contains_key("x_forwarded_for"));
}

#[test]
fn forwarded_port_is_the_requested_port() {
    for (host, port) in [
        ("a.test", "80"),
        ("a.test:8080", "8080"),
        ("[::1]:81", "81"),
        ("[::1]", "80"),
    ] {
        let mut request = request(&[("Host", host)]);
        pass(&mut request, false);
        assert_eq!(request.headers["x-forwarded-port"], port, "{host}");
        assert_eq!(request.headers["x-forwarded-host"], host);
    }
}

#[test]
fn strips_hop_by_hop_but_keeps_framing_headers() {
    let named = "close, X-Mine, Content-Length, Transfer-Encoding, Host, X-Forwarded-For";
    let mut request = request(&[
        ("X-Forwarded-For", "203.0.113.9"),
        ("Connection", named),
        ("X-Mine", "1"),
        ("Content-Length", "1"),
        ("Host", "a"),
    ]);
    edit_headers(&mut request, remove_hop_by_hop);
    assert_eq!(request.headers["connection"], "close");
    assert!(!request.headers.contains_key("x-mine"));
    assert!(request.headers.contains_key("x-forwarded-for"));
    assert!(request.headers.contains_key("content-length") && request.headers.contains_key("host"));
}

#[test]
fn the_client_is_the_last_hop_that_is_not_trusted() {
    let is_trusted = |address: IpAddr| address.to_string().starts_with("10.");
    let client = |peer: &str, path: &str| {
        let request = request(&[("X-Forwarded-For", path)]);
        client_address(&request.headers, peer.parse().unwrap(), is_trusted).to_string()
    };
    assert_eq!(
        client("192.0.2.1", "203.0.113.9"),
        "192.0.2.1",
        "this proxy is not trusted"
    );
    assert_eq!(client("10.0.0.1", "203.0.113.9"), "203.0.113.9");
    assert_eq!(
        client("10.0.0.1", "1.1.1.1, 203.0.113.9, 10.0.0.2"),
        "203.0.113.9"
    );
    assert_eq!(client("10.0.0.1", "203.0.113.9, unknown"), "10.0.0.1");
    assert_eq!(client("10.0.0.1", "10.0.0.3"), "10.0.0.3");
}

#[test]
fn strips_hop_by_hop_headers_from_responses() {
    let mut response = ResponseHeader::build(200, None).unwrap();
    for (name, value) in [
        ("Connection", "close, X-Mine"),
        ("Keep-Alive", "timeout=5"),
        ("Upgrade", "h2"),
        ("X-Mine", "1"),
        ("Content-Length", "3"),
    ] {
        response.append_header(name, value).unwrap();
    }
    remove_response_hop_by_hop(&mut response);
    let left: Vec<&str> = response.headers.keys().map(HeaderName::as_str).collect();
    assert_eq!(left, ["content-length"]);
}
