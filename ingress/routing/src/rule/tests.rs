//! Tests which requests a rule matches. Includes the cases of Traefik's
//! `pkg/muxer/http/{mux,matcher}_test.go`.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};

use super::*;
use crate::request::Request;

/// Whether a request for `url` matches, as `method` and with `headers`.
fn check(
    rule: &Rule,
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    client: &str,
    care: MatchMode,
) -> bool {
    let uri: Uri = url.parse().unwrap();
    let method: Method = method.parse().unwrap();
    let headers: HeaderMap = headers
        .iter()
        .map(|(name, value)| {
            (
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                HeaderValue::from_str(value).unwrap(),
            )
        })
        .collect();
    let host = uri.host().unwrap().to_ascii_lowercase();
    let request = Request {
        method: &method,
        host: &host,
        path_and_query: uri.path_and_query().unwrap(),
        headers: &headers,
        client: client.parse().unwrap(),
        is_tls: false,
    };
    MatchInput::new(&request).is_some_and(|subject| rule.matches(&subject, care))
}

fn read(text: &str) -> Rule {
    Rule::parse(text, Syntax::V3).unwrap().0
}

fn get(text: &str, url: &str) -> bool {
    check(&read(text), "GET", url, &[], "192.0.2.1", MatchMode::Open)
}

#[test]
fn rules_match_as_in_traefik() {
    let cases: &[(&str, &[&str], &[&str])] = &[
        ("Host(`127.0.0.1`)", &["http://127.0.0.1/foo"], &[]),
        (
            "Host(`10::10`)",
            &["http://[10::10]/foo"],
            &["http://[10::11]/foo"],
        ),
        (
            "Host(`localhost`) && PathPrefix(`/css`)",
            &["http://localhost/css"],
            &["http://localhost/js"],
        ),
        (
            r#"Host("example.com") || (Host("example.org") && Path("/css"))"#,
            &["http://example.com/js", "http://example.org/css"],
            &["http://example.org/js", "http://example.eu/css"],
        ),
        (
            r#"(Host("example.com") || Host("example.org")) && Path("/css")"#,
            &["http://example.com/css", "http://example.org/css"],
            &["http://example.com/js", "http://example.eu/css"],
        ),
        (
            r#"PATHPREFIX("/css")"#,
            &["http://example.com/css"],
            &["http://example.com/js"],
        ),
        (
            r#"!(Host("example.com") && !Path("/css"))"#,
            &["http://example.com/css", "http://example.org/js"],
            &["http://example.com/js"],
        ),
        (
            r#"!(!(Host("example.com") && Pathprefix("/css")))"#,
            &["http://example.com/css"],
            &["http://example.com/js", "http://example.org/css"],
        ),
        (
            "Host(`EXAMPLE.com.`)",
            &[
                "http://example.com:8080/",
                "http://EXAMPLE.COM/path",
                "http://example.com./",
            ],
            &["http://example.org/"],
        ),
        (
            "Host(`*.example.com`)",
            &["http://test.example.com", "http://a.example.com"],
            &[
                "http://example.com",
                "http://test.otherexample.com",
                "http://a.b.example.com",
            ],
        ),
        ("Host(`*`)", &["http://a.example.com", "http://localhost"], &[]),
        (
            r"HostRegexp(`^[a-zA-Z-]+\.com$`)",
            &["http://example.com:80/path"],
            &["http://example.org"],
        ),
        (r"HostRegexp(`^[A-Z]+\.com$`)", &[], &["http://EXAMPLE.com"]),
        (
            "HostRegexp(`{host:.+}`)",
            &["http://example.com", "http://a.b"],
            &[],
        ),
        (
            "Path(`/css`)",
            &["http://a.com/css?x=1"],
            &["http://a.com/css/", "http://a.com/CSS", "http://a.com"],
        ),
        (
            "PathPrefix(`/products`)",
            &["http://a.com/products-for-sale"],
            &["http://a.com/product"],
        ),
        ("PathPrefix(`/foo bar`)", &["http://a.com/foo%20bar/x"], &[]),
        (
            "PathRegexp(`^/(css|js)`)",
            &["http://a.com/css/main.css"],
            &["http://a.com/CSS", "http://a.com/html"],
        ),
        (
            "Query(`q`, `traefik`)",
            &[
                "http://a.com?rel=ddg&q=traefik",
                "http://a.com?q=awesome&q=tr%61efik",
            ],
            &["http://a.com?Q=traefik", "http://a.com?q=TRAEFIK", "http://a.com"],
        ),
        (
            "Query(`mobile`)",
            &["http://a.com?mobile", "http://a.com?mobile="],
            &["http://a.com?mobile=true"],
        ),
        (
            "QueryRegexp(`q`, `^(a b|c)$`)",
            &["http://a.com?q=c", "http://a.com?q=a+b"],
            &["http://a.com?q=d"],
        ),
    ];
    for (rule, matching, non_matching) in cases {
        for url in *matching {
            assert!(get(rule, url), "{rule} should match {url}");
        }
        for url in *non_matching {
            assert!(!get(rule, url), "{rule} should not match {url}");
        }
    }
}

#[test]
fn methods_headers_and_addresses_are_compared() {
    let is_match = |rule: &str, method, headers: &[_], client| {
        check(
            &read(rule),
            method,
            "http://a.com",
            headers,
            client,
            MatchMode::Open,
        )
    };
    assert!(is_match("Method(`get`)", "GET", &[], "::1"));
    assert!(!is_match("Method(`GET`)", "POST", &[], "::1"));
    let proto = [("x-forwarded-proto", "http"), ("X-Forwarded-Proto", "https")];
    assert!(is_match(
        "Header(`X-Forwarded-Proto`, `https`)",
        "GET",
        &proto,
        "::1"
    ));
    assert!(!is_match(
        "Header(`X-Forwarded-Proto`, `HTTPS`)",
        "GET",
        &proto,
        "::1"
    ));
    assert!(is_match(
        "HeaderRegexp(`x-forwarded-proto`, `^https$`)",
        "GET",
        &proto,
        "::1"
    ));
    assert!(is_match(
        "ClientIP(`192.168.1.0/24`)",
        "GET",
        &[],
        "192.168.1.100"
    ));
    assert!(is_match(
        "ClientIP(`192.168.1.0/24`)",
        "GET",
        &[],
        "::ffff:192.168.1.100"
    ));
    assert!(!is_match("ClientIP(`192.168.1.0/24`)", "GET", &[], "192.168.2.1"));
    assert!(is_match("ClientIP(`::1`)", "GET", &[], "::1"));
}

#[test]
fn wrong_values_are_refused() {
    let cases = [
        "Host()",
        "Host(``)",
        "Host(`🦭.com`)",
        "Host(`https://a.com`)",
        "Host(`a.com:8080`)",
        "Host(`*a.com`)",
        "HostRegexp(`(example.com`)",
        "Path(`css`)",
        "PathPrefix(`css`)",
        "PathRegexp(`/(css`)",
        "Header(`X-Forwarded-Host`)",
        "Header(``, `example.com`)",
        "Header(`a`, `b`, `c`)",
        "HeaderRegexp(`X`, `(a`)",
        "Query(`q`, ``)",
        "Query(`q`, `traefik`, `proxy`)",
        "ClientIP(`1`)",
        "Method(`G T`)",
    ];
    for text in cases {
        assert!(Rule::parse(text, Syntax::V3).is_err(), "{text}");
    }
}

#[test]
fn extracts_hosts_from_rule() {
    let keys = |text: &str| {
        read(text)
            .hosts()
            .map(|keys| keys.iter().cloned().collect::<Vec<_>>())
    };
    let exact = |name: &str| HostKey::Exact(name.to_string());
    assert_eq!(
        keys("Host(`a.com`) && PathPrefix(`/x`)"),
        Some(vec![exact("a.com")])
    );
    assert_eq!(
        keys("Host(`a.com`, `B.com`)"),
        Some(vec![exact("a.com"), exact("b.com")])
    );
    assert_eq!(
        keys("Host(`*.a.com`)"),
        Some(vec![HostKey::Wildcard("a.com".to_string())])
    );
    for open in [
        "Host(`a.com`) || PathPrefix(`/x`)",
        "!Host(`a.com`)",
        "Host(`*`)",
        "HostRegexp(`a`)",
    ] {
        assert_eq!(keys(open), None, "{open}");
    }
    assert_eq!(
        read("Host(`a.com`) || Host(`*.b.com`) && !Host(`c.com`)").names(),
        ["a.com", "*.b.com"]
    );
}

/// See [`crate::path`] for what Traefik does.
#[test]
fn guarded_rule_matches_every_path_variant() {
    let rule = read("PathPrefix(`/Admin`)");
    for path in [
        "/Admin/x",
        "/admin",
        "/ADMIN",
        "/%61dmin",
        "//admin",
        "/x/../admin",
        "/x/%2e%2e/admin",
        "/%2Fadmin",
        "/admin;a/x",
    ] {
        let url = format!("http://a.com{path}");
        assert!(
            check(&rule, "GET", &url, &[], "::1", MatchMode::Guarded),
            "{path}"
        );
    }
    assert!(!check(
        &rule,
        "GET",
        "http://a.com/other",
        &[],
        "::1",
        MatchMode::Guarded
    ));
    assert!(
        !check(&rule, "GET", "http://a.com/ADMIN", &[], "::1", MatchMode::Open),
        "as in Traefik"
    );
    let rest = read("!PathPrefix(`/admin`)");
    assert!(!check(
        &rest,
        "GET",
        "http://a.com/ADMIN",
        &[],
        "::1",
        MatchMode::Open
    ));
    assert!(check(
        &rest,
        "GET",
        "http://a.com/other",
        &[],
        "::1",
        MatchMode::Open
    ));
}
