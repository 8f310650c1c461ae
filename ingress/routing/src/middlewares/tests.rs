//! Tests the middlewares. Includes the cases of Traefik's own tests (`pkg/middlewares/*/*_test.go`).

mod access;
mod responses;

use http::StatusCode;

use super::*;
use crate::known_labels;
use crate::test_util::{TestRequest, chain, forward, get, headers, reply};

/// The path that the service gets, or the status that the client gets.
fn path(lines: &[&str], path: &str) -> String {
    let chain = chain(&["a"], lines, &[]).unwrap();
    let test_request = get(&format!("http://localhost{path}"));
    match chain
        .start()
        .next(&test_request.request(), crate::test_util::uptime(0))
    {
        crate::middleware_chain::Step::Forward(changes) => changes
            .path_and_query
            .map_or(path.to_string(), |path| path.to_string()),
        crate::middleware_chain::Step::Reply(reply) => reply.status.as_u16().to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn prefixes_are_stripped() {
    let cases = [
        ("/", "/", "/"),
        ("/stat", "/stat", "/"),
        ("/stat", "/stat?a=/stat", "/?a=/stat"),
        ("/stat/", "/stat/us", "/us"),
        ("/stat/", "/status", "/status"),
        ("/stat", "/stat/", "/"),
        ("/stat, /stat/us", "/stat/us", "/us"),
        ("/mismatch,/stat", "/stat", "/"),
        ("/stat", "/status", "/us"),
        ("/stat", "/stat/a%2Fb", "/a%2Fb"),
        ("/api/", "/ap%69/a%2Fb", "/a%2Fb"),
        ("/api", "/api./foo", "400"),
        ("/api", "/api../foo", "400"),
    ];
    for (prefixes, before, after) in cases {
        assert_eq!(
            path(&[&format!("a.stripprefix.prefixes={prefixes}")], before),
            after,
            "{prefixes} {before}"
        );
    }
    let cases = [
        ("/a/api/", "/a/test", "/a/test"),
        ("/a/api/", "/a/api/test/", "/test/"),
        ("/b/([a-z0-9]+)/", "/b/api2/test2", "/test2"),
        ("/b/([a-z0-9]+)/", "/b/api", "/b/api"),
        ("/t /test", "/t%20/test/a%2Fb", "/a%2Fb"),
        ("/api", "/x/api/y", "/x/api/y"),
        ("/api", "/api../x", "400"),
    ];
    for (regex, before, after) in cases {
        assert_eq!(
            path(&[&format!("a.stripprefixregex.regex={regex}")], before),
            after,
            "{regex} {before}"
        );
    }
}

#[test]
fn paths_are_replaced() {
    assert_eq!(path(&["a.addprefix.prefix=/foo"], "/bar?x=1"), "/foo/bar?x=1");
    assert_eq!(
        path(&["a.replacepath.path=/new path"], "/a%2Fb?x=1"),
        "/new%20path?x=1"
    );
    assert_eq!(path(&["a.replacepath.path=/foo%2Fbar"], "/path"), "/foo%2Fbar");
    let cases = [
        (
            "^/whoami/(.*)",
            "/who-am-i/$1",
            "/whoami/and/whoami",
            "/who-am-i/and/whoami",
        ),
        (
            "/whoami",
            "/who-am-i",
            "/whoami/and/whoami",
            "/who-am-i/and/who-am-i",
        ),
        ("/whoami", "", "/whoami/and/whoami", "/and"),
        ("/no-match", "/whoami", "/whoami/and/whoami", "/whoami/and/whoami"),
        (
            "^(?i)/downloads/([^/]+)/([^/]+)$",
            "/downloads/$1-$2",
            "/downloads/src/source.go",
            "/downloads/src-source.go",
        ),
        ("/aaa%2Fbbb", "/foo/bar", "/aaa%2Fbbb", "/foo/bar"),
        ("^/foo/(.*)", "/$1", "/foo/%08bar", "/%08bar"),
        ("^/foo(.*)", "/$1", "/foo../bar", "400"),
    ];
    for (regex, replacement, before, after) in cases {
        let lines = [
            format!("a.replacepathregex.regex={regex}"),
            format!("a.replacepathregex.replacement={replacement}"),
        ];
        assert_eq!(path(&[&lines[0], &lines[1]], before), after, "{regex} {before}");
    }
}

#[test]
fn original_path_is_forwarded() {
    let lines = ["a.stripprefix.prefixes=/api", "b.replacepath.path=/x"];
    let test_request = get("http://localhost/api/a%2Fb");
    let changes = forward(
        &mut chain(&["a", "b"], &lines, &[]).unwrap().start(),
        &test_request,
    );
    assert_eq!(
        headers(&Default::default(), &changes.headers),
        ["x-forwarded-prefix: /api", "x-replaced-path: /a%2Fb"]
    );
}

/// The address that the client is sent to, with the status.
fn redirect(lines: &[&str], test_request: &TestRequest) -> Option<(u16, String)> {
    let step = chain(&["a"], lines, &[])
        .unwrap()
        .start()
        .next(&test_request.request(), crate::test_util::uptime(0));
    let crate::middleware_chain::Step::Reply(reply) = step else {
        return None;
    };
    let (_, location) = reply.headers.iter().find(|(name, _)| name == "location").unwrap();
    Some((reply.status.as_u16(), location.to_str().unwrap().to_string()))
}

#[test]
fn schemes_are_redirected() {
    let cases = [
        ("https", "", "http://foo/a?b=c", Some("https://foo/a?b=c")),
        ("https", "", "http://foo:8080/", Some("https://foo/")),
        ("https", "8443", "http://foo:8000/", Some("https://foo:8443/")),
        ("https", "8443", "https://foo:8000/", Some("https://foo:8443/")),
        ("https", "443", "https://foo:443/", None),
        ("https", "", "https://foo/", None),
        ("http", "80", "http://foo:80/", None),
        ("http", "8181", "http://foo:8080/", Some("http://foo:8181/")),
        ("wss", "9443", "http://foo/", Some("wss://foo:9443/")),
        ("https", "", "http://[::1]:80/", Some("https://[::1]/")),
        ("https", "8443", "http://[::1]/", Some("https://[::1]:8443/")),
    ];
    for (scheme, port, url, expected) in cases {
        let lines = [
            format!("a.redirectscheme.scheme={scheme}"),
            format!("a.redirectscheme.port={port}"),
        ];
        let found = redirect(&[&lines[0], &lines[1]], &get(url));
        assert_eq!(
            found.as_ref().map(|(_, url)| url.as_str()),
            expected,
            "{scheme} {port} {url}"
        );
    }
    let permanent = ["a.redirectscheme.scheme=https", "a.redirectscheme.permanent=true"];
    let statuses = [
        redirect(&permanent[..1], &get("http://a")),
        redirect(&permanent, &get("http://a")),
        redirect(&permanent[..1], &get("http://a").method("POST")),
        redirect(&permanent, &get("http://a").method("POST")),
    ];
    assert_eq!(statuses.map(|found| found.unwrap().0), [302, 301, 307, 308]);
}

#[test]
fn redirect_respects_gateway_port_and_upstream_proxy() {
    let lines = ["a.redirectscheme.scheme=https"];
    let settings = [
        "skep.gateway.https-port=8443",
        "skep.gateway.trusted-ips=10.0.0.1",
    ];
    let chain = chain(&["a"], &lines, &settings).unwrap();
    let test_request = get("http://foo/x").header("x-forwarded-proto", "https");
    let reply = reply(&mut chain.start(), &test_request);
    assert!(
        reply
            .headers
            .iter()
            .any(|(_, value)| value == "https://foo:8443/x"),
        "{reply:?}"
    );
    forward(&mut chain.start(), &test_request.from("10.0.0.1"));
}

#[test]
fn urls_are_redirected_by_regex() {
    let www = ("(https?)://[^/:]+(:[0-9]+)?/(.*)", "$1://example.com$2/$3");
    let cases = [
        (
            r"^(?:http?:\/\/)(foo)(\.com)(:\d+)(.*)$",
            "https://${1}bar$2:443$4",
            "http://foo.com:80/",
            Some("https://foobar.com:443/"),
        ),
        (
            r"^(?:http?:\/\/)(foo)(\.com)(:\d+)(.*)$",
            "https://${1}bar$2:443$4",
            "http://bar.com:80/",
            None,
        ),
        ("^http://", "https://", "http://foo/", Some("https://foo/")),
        (
            www.0,
            www.1,
            "http://www.example.com:8080/path",
            Some("http://example.com:8080/path"),
        ),
        (
            www.0,
            www.1,
            "https://www.example.com/",
            Some("https://example.com/"),
        ),
        (www.0, www.1, "https://example.com/", None),
    ];
    for (regex, replacement, url, expected) in cases {
        let lines = [
            format!("a.redirectregex.regex={regex}"),
            format!("a.redirectregex.replacement={replacement}"),
        ];
        let found = redirect(&[&lines[0], &lines[1]], &get(url));
        assert_eq!(
            found.as_ref().map(|(_, url)| url.as_str()),
            expected,
            "{regex} {url}"
        );
    }
}

/// The list of labels and the code agree: each label that is listed as supported is read by its middleware.
#[test]
fn every_supported_option_has_an_effect() {
    // Without these, a middleware of the kind is invalid.
    let needed = [
        ("basicauth", "users"),
        ("errors", "service"),
        ("forwardauth", "address"),
        ("inflightreq", "amount"),
        ("ipallowlist", "sourcerange"),
        ("ipwhitelist", "sourcerange"),
        ("redirectregex", "regex"),
        ("redirectscheme", "scheme"),
        ("replacepathregex", "regex"),
        ("retry", "attempts"),
    ];
    let labels = known_labels::all()
        .iter()
        .filter_map(|label| Some((label.key.strip_prefix("http.middlewares.*.")?, label)));
    let examples: Vec<(String, &str)> = labels
        .filter(|(key, label)| {
            matches!(label.support, Support::Yes | Support::Partly) && !key.starts_with("chain.")
        })
        .map(|(key, label)| (key.replace(".**", ".x").replace('*', "x"), label.example))
        .collect();
    assert!(examples.len() > 100);
    for (key, example) in &examples {
        let mut fields = Fields::from([(key.clone(), example.to_string())]);
        let kind = key.split('.').next().unwrap();
        for (_, option) in needed.iter().filter(|(needs, _)| *needs == kind) {
            let option = format!("{kind}.{option}");
            let (_, example) = examples.iter().find(|(key, _)| *key == option).unwrap();
            fields.insert(option, example.to_string());
        }
        let built = build(&fields, &Settings::default());
        assert!(built.is_ok(), "{key}={example}: {}", built.unwrap_err());
    }
}

#[test]
fn reports_invalid_middlewares() {
    let cases: [(&[&str], &str); 9] = [
        (&["a.basicauth.realm=x"], "`basicauth.users` is missing"),
        (
            &["a.basicauth.users=me"],
            "`basicauth.users` must be NAME:HASH, as `htpasswd -nB NAME` prints it",
        ),
        (
            &["a.basicauth.usersfile=/users"],
            "`basicauth.usersfile` is not supported",
        ),
        (
            &["a.digestauth.users=a:b:c"],
            "`digestauth.users` is not supported",
        ),
        (&["a.plugin.foo.bar=1"], "`plugin.foo.bar` is not supported"),
        (
            &["a.compress=true", "a.retry.attempts=2"],
            "it is of several kinds (compress, retry); give each a name of its own",
        ),
        (
            &["a.redirectscheme.port=443"],
            "`redirectscheme.scheme` is missing",
        ),
        (
            &["a.ratelimit.average=many"],
            "`ratelimit.average`: `many` is not a valid number",
        ),
        (
            &["a.forwardauth.address=auth:9091"],
            "`auth:9091` must begin with http:// or https://",
        ),
    ];
    for (lines, expected) in cases {
        let error = chain(&["a"], lines, &[]).unwrap_err().to_string();
        assert_eq!(error, format!("its middleware `a` is wrong: {expected}"));
    }
}

#[test]
fn chains_expand_in_order() {
    let lines = [
        "a.chain.middlewares=b,c",
        "b.addprefix.prefix=/b",
        "c.chain.middlewares=d@swarm",
        "d.addprefix.prefix=/d",
        "e.chain.middlewares=f",
        "f.chain.middlewares=E",
    ];
    let changes = forward(
        &mut chain(&["A@file", "b"], &lines, &[]).unwrap().start(),
        &get("http://a/x"),
    );
    assert_eq!(changes.path_and_query.unwrap(), "/b/d/b/x");
    assert_eq!(
        chain(&["e"], &lines, &[]).unwrap_err().to_string(),
        "its middleware `E` contains itself"
    );
    assert_eq!(
        chain(&["b", "x@file"], &lines, &[]).unwrap_err().to_string(),
        "there is no middleware `x@file`"
    );
    let many = (0..60)
        .map(|number| format!("m{number}.chain.middlewares=m{0},m{0}", number + 1))
        .collect::<Vec<_>>();
    let mut many: Vec<&str> = many.iter().map(String::as_str).collect();
    many.push("m60.compress=true");
    assert_eq!(
        chain(&["m0"], &many, &[]).unwrap_err().to_string(),
        "it has more than 100 middlewares"
    );
}

#[test]
fn middlewares_set_proxy_options() {
    let lines = [
        "a.compress=true",
        "b.buffering.maxrequestbodybytes=100",
        "c.buffering.maxrequestbodybytes=50",
        "c.buffering.maxresponsebodybytes=70",
        "c.buffering.memresponsebodybytes=10",
        "f.circuitbreaker.expression=NetworkErrorRatio() > 0.5",
        "d.retry.attempts=3",
        "e.compress=false",
    ];
    let changes = forward(
        &mut chain(&["a", "b", "c", "d", "f"], &lines, &[]).unwrap().start(),
        &get("http://a/x"),
    );
    assert_eq!((changes.compress, changes.retries), (true, 2));
    assert_eq!(
        (changes.max_body, changes.max_response_body),
        (Some(50), Some(70))
    );
    assert!(
        !forward(
            &mut chain(&["e"], &lines, &[]).unwrap().start(),
            &get("http://a/x")
        )
        .compress
    );
}

#[test]
fn invalid_path_is_rejected() {
    let test_request = get("http://a/x/..%2fadmin");
    assert_eq!(
        reply(&mut chain(&[], &[], &[]).unwrap().start(), &test_request).status,
        StatusCode::BAD_REQUEST
    );
    let changes = forward(
        &mut chain(&[], &[], &[]).unwrap().start(),
        &get("http://a/x//%2e%2e/y?//=.."),
    );
    assert_eq!(changes.path_and_query.unwrap(), "/y?//=..");
}
