//! Tests the middlewares that control access: `basicauth`, `forwardauth`, `ipallowlist`, `ratelimit` and
//! `inflightreq`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::middleware_chain::{Chain, ChainRun, Step};
use crate::request::{Subrequest, Subresponse};
use crate::test_util::{TestRequest, chain, forward, get, headers, reply, uptime};

/// `test` is the password of `ops` (MD5) and `web` (SHA-1).
const USERS: &str =
    "a.basicauth.users=ops:$apr1$8sFt66rZ$2.6I0Ws1e4mgf0uOL2qor0, web:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=";

fn login(user: &str) -> TestRequest {
    get("http://a/").header("authorization", &format!("Basic {}", STANDARD.encode(user)))
}

fn status(chain: &Chain, test_request: &TestRequest) -> u16 {
    match chain.start().next(&test_request.request(), uptime(0)) {
        Step::Forward(_) => 200,
        Step::Reply(reply) => reply.status.as_u16(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn basic_auth_requires_password() {
    let chain = chain(&["a"], &[USERS], &[]).unwrap();
    assert!(chain.restricts_access());
    let response = reply(&mut chain.start(), &get("http://a/"));
    let challenge = (
        HeaderName::from_static("www-authenticate"),
        HeaderValue::from_static("Basic realm=\"traefik\""),
    );
    assert!(response.status == StatusCode::UNAUTHORIZED && response.headers.contains(&challenge));
    for wrong in [
        "ops:Test",
        "ops:",
        "ops",
        "nobody:test",
        ":test",
        "ops:test:",
        "OPS:test",
    ] {
        assert_eq!(status(&chain, &login(wrong)), 401, "{wrong}");
    }
    for wrong in ["Bearer b3BzOnRlc3Q=", "Basic", "Basic b3BzOnRlc3Q", "Basic ***"] {
        assert_eq!(
            status(&chain, &get("http://a/").header("authorization", wrong)),
            401,
            "{wrong}"
        );
    }
    for right in ["ops:test", "web:test"] {
        let test_request = login(right);
        assert!(chain.is_slow(&test_request.request()));
        assert_eq!(status(&chain, &test_request), 200, "{right}");
        assert!(
            !chain.is_slow(&test_request.request()),
            "the password is known now"
        );
        assert_eq!(status(&chain, &test_request), 200, "{right}");
    }
    assert_eq!(
        status(&chain, &login("ops:tesT")),
        401,
        "a known password is not any password"
    );
    assert_eq!(
        status(&chain, &login(&format!("ops:{}", "x".repeat(10_000)))),
        401
    );
}

#[test]
fn basic_auth_forwards_user_name() {
    let lines = [
        USERS,
        "a.basicauth.removeheader=true",
        "a.basicauth.headerfield=X-User",
    ];
    let test_request = login("ops:test")
        .header("x-user", "admin")
        .header("x_user", "admin");
    let changes = forward(&mut chain(&["a"], &lines, &[]).unwrap().start(), &test_request);
    assert_eq!(
        headers(&test_request.headers, &changes.headers),
        ["host: a", "x-user: ops"]
    );
}

fn auth_request(run: &mut ChainRun, test_request: &TestRequest) -> Subrequest {
    match run.next(&test_request.request(), uptime(0)) {
        Step::Subrequest(subrequest) => subrequest,
        other => panic!("{other:?}"),
    }
}

fn auth_response(status: u16, lines: &[(&'static str, &str)]) -> Option<Subresponse> {
    let pairs = lines.iter().map(|(name, value)| {
        (
            HeaderName::from_static(name),
            HeaderValue::from_str(value).unwrap(),
        )
    });
    Some(Subresponse {
        status: StatusCode::from_u16(status).unwrap(),
        headers: pairs.collect(),
        body: Bytes::from_static(b"page"),
    })
}

const AUTH: [&str; 3] = [
    "a.forwardauth.address=http://auth:9091/api/verify?rd=https://login.example.com",
    "a.forwardauth.authresponseheaders=X-User,X-Groups",
    "a.forwardauth.addauthcookiestoresponse=session",
];

#[test]
fn forward_auth_ignores_spoofed_headers() {
    let test_request = get("https://shop.example.com/x//y?z=1")
        .method("POST")
        .header("cookie", "a=b")
        .header("content-length", "5")
        .header("connection", "keep-alive, x-drop")
        .header("x-drop", "1")
        .header("x-forwarded-uri", "/public")
        .header("x-forwarded-for", "10.0.0.1")
        .header("x_forwarded_for", "10.0.0.1")
        .header("x-original-url", "https://shop.example.com/public");
    let subrequest = auth_request(&mut chain(&["a"], &AUTH, &[]).unwrap().start(), &test_request);
    assert_eq!(subrequest.method, Method::GET);
    assert_eq!(
        subrequest.uri,
        "http://auth:9091/api/verify?rd=https://login.example.com"
    );
    let expected = [
        "cookie: a=b",
        "x-forwarded-for: 192.0.2.1",
        "x-forwarded-host: shop.example.com",
        "x-forwarded-method: POST",
        "x-forwarded-port: 443",
        "x-forwarded-proto: https",
        "x-forwarded-uri: /x/y?z=1",
    ];
    assert_eq!(headers(&subrequest.headers, &[]), expected);
}

#[test]
fn forward_auth_sends_all_hops_of_a_trusted_proxy() {
    let chain = chain(&["a"], &AUTH, &["skep.gateway.trusted-ips=10.0.0.0/8"]).unwrap();
    for forged in ["1.1.1.1", "ü"] {
        let test_request = get("http://a/")
            .from("10.0.0.1")
            .header("x-forwarded-for", forged)
            .header("x-forwarded-for", "192.0.2.7");
        let subrequest = auth_request(&mut chain.start(), &test_request);
        let expected = format!("{forged}, 192.0.2.7, 10.0.0.1");
        assert_eq!(
            subrequest.headers["x-forwarded-for"].as_bytes(),
            expected.as_bytes()
        );
    }
}

#[test]
fn forward_auth_copies_response_headers() {
    let test_request = get("http://a/")
        .header("x-user", "admin")
        .header("x_user", "admin")
        .header("x-groups", "root")
        .header("x-other", "1");
    let chain = chain(&["a"], &AUTH, &[]).unwrap();
    assert!(chain.restricts_access());
    let mut run = chain.start();
    auth_request(&mut run, &test_request);
    run.set_subresponse(auth_response(
        200,
        &[
            ("x-user", "ops"),
            ("x-secret", "1"),
            ("set-cookie", "session=new"),
            ("set-cookie", "other=1"),
        ],
    ));
    let changes = forward(&mut run, &test_request);
    assert_eq!(
        headers(&test_request.headers, &changes.headers),
        ["host: a", "x-other: 1", "x-user: ops"]
    );
    let before: HeaderMap = auth_response(200, &[("set-cookie", "session=old"), ("set-cookie", "cart=1")])
        .unwrap()
        .headers;
    let changes = run.response(StatusCode::OK, &before);
    assert_eq!(
        headers(&before, &changes.headers),
        ["set-cookie: cart=1", "set-cookie: session=new"]
    );
}

#[test]
fn forward_auth_fails_closed() {
    let test_request = get("http://a/");
    let decide = |lines: &[&str], response| {
        let mut run = chain(&["a"], lines, &[]).unwrap().start();
        auth_request(&mut run, &test_request);
        run.set_subresponse(response);
        reply(&mut run, &test_request)
    };
    assert_eq!(decide(&AUTH, None).status, StatusCode::INTERNAL_SERVER_ERROR);
    let refusal = decide(
        &AUTH,
        auth_response(
            401,
            &[("location", "/login"), ("content-length", "4"), ("x-a", "b")],
        ),
    );
    assert_eq!((refusal.status.as_u16(), &refusal.body[..]), (401, &b"page"[..]));
    let lines = refusal
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
    assert_eq!(
        lines.collect::<Vec<_>>(),
        ["location: http://auth:9091/login", "x-a: b"]
    );
    let found = decide(
        &AUTH,
        auth_response(302, &[("location", "https://login.example.com/?a=b:c")]),
    );
    assert_eq!(found.headers[0].1, "https://login.example.com/?a=b:c");
    let kept = decide(
        &[AUTH[0], "a.forwardauth.preservelocationheader=true"],
        auth_response(302, &[("location", "/login")]),
    );
    assert_eq!(kept.headers[0].1, "/login");
    let sent = decide(
        &[AUTH[0], "a.forwardauth.authsigninurl=https://login"],
        auth_response(401, &[]),
    );
    assert_eq!(
        (
            sent.status.as_u16(),
            sent.headers.last().unwrap().1.to_str().unwrap()
        ),
        (302, "https://login")
    );
}

/// Traefik's `pkg/ip/strategy_test.go` and `pkg/middlewares/ipallowlist`.
#[test]
fn only_allowed_addresses_pass() {
    let settings = ["skep.gateway.trusted-ips=10.0.0.0/8"];
    let list = |lines: &[&str]| {
        let lines: Vec<String> = lines.iter().map(|line| format!("a.ipallowlist.{line}")).collect();
        chain(
            &["a"],
            &lines.iter().map(String::as_str).collect::<Vec<_>>(),
            &settings,
        )
        .unwrap()
    };
    let by = |client, forwarded: &str| get("http://a/").from(client).header("x-forwarded-for", forwarded);
    let plain = list(&["sourcerange=192.0.2.0/24, 2001:db8::1"]);
    assert_eq!(status(&plain, &by("192.0.2.7", "1.2.3.4")), 200);
    assert_eq!(status(&plain, &by("::ffff:192.0.2.7", "")), 200);
    assert_eq!(status(&plain, &by("2001:db8::1", "")), 200);
    assert_eq!(status(&plain, &by("10.0.0.1", "192.0.2.7")), 403);
    for range in ["sourcerange=::ffff:192.0.2.7", "sourcerange=::ffff:192.0.2.0/120"] {
        assert_eq!(status(&list(&[range]), &by("192.0.2.7", "")), 200);
        assert_eq!(status(&list(&[range]), &by("192.0.3.7", "")), 403);
    }
    let depth = list(&[
        "sourcerange=192.0.2.0/24",
        "ipstrategy.depth=2",
        "rejectstatuscode=404",
    ]);
    assert_eq!(
        status(&depth, &by("10.0.0.1", "1.1.1.1, 192.0.2.7, 10.0.0.2")),
        200
    );
    assert_eq!(
        status(&depth, &by("10.0.0.1", "192.0.2.7, 1.1.1.1, 10.0.0.2")),
        404
    );
    assert_eq!(status(&depth, &by("10.0.0.1", "192.0.2.7")), 404);
    let hidden = by("10.0.0.1", "192.0.2.7, 10.0.0.2").header("x-forwarded-for", "ü, 1.1.1.1, 10.0.0.2");
    assert_eq!(status(&depth, &hidden), 404);
    assert_eq!(
        status(&depth, &by("192.0.2.7", "192.0.2.7, 192.0.2.7")),
        404,
        "only a trusted proxy may say who the client is"
    );
    let outside = list(&[
        "sourcerange=192.0.2.0/24",
        "ipstrategy.excludedips=10.0.0.2,10.0.0.3",
    ]);
    assert_eq!(
        status(
            &outside,
            &by("10.0.0.1", "1.1.1.1, 192.0.2.7, 10.0.0.3, 10.0.0.2")
        ),
        200
    );
    assert_eq!(
        status(&outside, &by("10.0.0.1", "192.0.2.7, unknown, 10.0.0.2")),
        403
    );
}

#[test]
fn too_many_requests_are_refused() {
    let lines = ["a.ratelimit.average=10", "a.ratelimit.burst=3"];
    let chain = chain(&["a"], &lines, &[]).unwrap();
    let at = |millis, client| match chain
        .start()
        .next(&get("http://a/").from(client).request(), uptime(millis))
    {
        Step::Forward(_) => None,
        Step::Reply(reply) => Some((
            reply.status.as_u16(),
            reply.headers.last().unwrap().1.to_str().unwrap().to_string(),
        )),
        other => panic!("{other:?}"),
    };
    for _ in 0..3 {
        assert_eq!(at(0, "192.0.2.1"), None);
    }
    assert_eq!(at(0, "192.0.2.1"), Some((429, "1".to_string())));
    assert_eq!(at(0, "192.0.2.2"), None, "other clients are not limited");
    assert_eq!(at(100, "192.0.2.1"), None);
    assert!(at(100, "192.0.2.1").is_some());
    assert_eq!(at(1100, "192.0.2.1"), None);
}

#[test]
fn a_flood_from_other_addresses_does_not_lift_a_limit() {
    let lines = [
        "a.ratelimit.average=1",
        "a.ratelimit.period=1h",
        "a.ratelimit.burst=2",
    ];
    let chain = chain(&["a"], &lines, &[]).unwrap();
    let guesser = get("http://a/").from("192.0.2.1");
    assert_eq!([(); 3].map(|()| status(&chain, &guesser)), [200, 200, 429]);
    let mut other = guesser.request();
    for number in 0..80_000_u32 {
        other.client = number.to_be_bytes().into();
        chain.start().next(&other, uptime(0));
    }
    assert_eq!(status(&chain, &guesser), 429);
}

#[test]
fn limits_concurrent_requests() {
    let chain = chain(&["a"], &["a.inflightreq.amount=2"], &[]).unwrap();
    let mut first = chain.start();
    forward(&mut first, &get("http://a/"));
    let mut second = chain.start();
    forward(&mut second, &get("http://a/").from("192.0.2.9"));
    assert_eq!(status(&chain, &get("http://a/")), 429);
    assert_eq!(
        status(&chain, &get("http://b/")),
        200,
        "by default, hosts are counted"
    );
    drop(first);
    assert_eq!(status(&chain, &get("http://a/")), 200);
}
