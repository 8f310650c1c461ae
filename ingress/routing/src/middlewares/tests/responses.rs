//! Tests how the middlewares `headers` and `errors` change responses.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use crate::request::{ErrorPage, Reply};
use crate::test_util::{TestRequest, chain, forward, get, headers, reply};

/// Returns the headers of the response to `trial`, if the service responded with the headers `before`.
fn response_headers(
    lines: &[&str],
    test_request: &TestRequest,
    before: &[(&'static str, &'static str)],
) -> Vec<String> {
    let mut run = chain(&["a"], lines, &[]).unwrap().start();
    forward(&mut run, test_request);
    let pairs = before
        .iter()
        .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    let before: HeaderMap = pairs.collect();
    headers(&before, &run.response(StatusCode::OK, &before).headers)
}

#[test]
fn the_lines_of_a_value_are_joined() {
    let lines = [
        "a.headers.contentsecuritypolicy=default-src 'self';\nimg-src *\n",
        "a.headers.customresponseheaders.X-A=1\r\nX-B: 2",
    ];
    assert_eq!(
        response_headers(&lines, &get("https://a/"), &[]),
        [
            "content-security-policy: default-src 'self'; img-src *",
            "x-a: 1  X-B: 2"
        ]
    );
}

#[test]
fn a_value_may_have_any_letter() {
    assert_eq!(
        crate::request::header_value("Büro").unwrap().as_bytes(),
        "Büro".as_bytes()
    );
}

#[test]
fn headers_are_set_and_removed() {
    let lines = [
        "a.headers.customrequestheaders.X-Script-Name=test",
        "a.headers.customrequestheaders.foo=",
        "a.headers.customresponseheaders.X-Powered-By=",
        "a.headers.customresponseheaders.X-Frame-Options=SAMEORIGIN",
        "a.headers.framedeny=true",
        "a.headers.contenttypenosniff=true",
        "a.headers.stsseconds=60",
        "a.headers.stsincludesubdomains=true",
        "a.headers.browserxssfilter=true",
        "a.headers.custombrowserxssvalue=0",
    ];
    let test_request = get("https://a/").header("Foo", "bar");
    let changes = forward(&mut chain(&["a"], &lines, &[]).unwrap().start(), &test_request);
    assert_eq!(
        headers(&test_request.headers, &changes.headers),
        ["host: a", "x-script-name: test"]
    );
    let expected = [
        "strict-transport-security: max-age=60; includeSubDomains",
        "x-content-type-options: nosniff",
        "x-frame-options: SAMEORIGIN",
        "x-xss-protection: 0",
    ];
    assert_eq!(
        response_headers(
            &lines,
            &test_request,
            &[("x-powered-by", "PHP"), ("x-frame-options", "x")]
        ),
        expected
    );
    assert_eq!(
        response_headers(&lines, &get("http://a/"), &[])[0],
        expected[1],
        "HSTS is for HTTPS"
    );
}

/// `TestNewHeader_CORSPreflights` in Traefik's `pkg/middlewares/headers/header_test.go`.
#[test]
fn responds_to_cors_preflight() {
    let preflight = |lines: &[&str]| {
        let lines: Vec<String> = lines
            .iter()
            .map(|line| format!("a.headers.accesscontrol{line}"))
            .collect();
        let chain = chain(&["a"], &lines.iter().map(String::as_str).collect::<Vec<_>>(), &[]).unwrap();
        let test_request = get("http://a/")
            .method("OPTIONS")
            .header("origin", "https://foo.bar.org");
        let reply = reply(
            &mut chain.start(),
            &test_request.header("access-control-request-method", "GET"),
        );
        assert_eq!(reply.status, StatusCode::OK);
        let all: HeaderMap = reply
            .headers
            .into_iter()
            .filter(|(name, _)| name != "content-type")
            .collect();
        headers(&all, &[])
            .into_iter()
            .map(|line| line.replace("access-control-", ""))
            .collect::<Vec<_>>()
    };
    let common = ["allowmethods=GET,OPTIONS,PUT", "maxage=600"];
    let expected = [
        "allow-methods: GET,OPTIONS,PUT",
        "allow-origin: https://foo.bar.org",
        "max-age: 600",
    ];
    assert_eq!(
        preflight(&[common[0], common[1], "alloworiginlist=https://foo.bar.org"]),
        expected
    );
    assert_eq!(
        preflight(&[common[0], common[1], "alloworiginlist=*"]),
        [expected[0], "allow-origin: *", expected[2]]
    );
    let credentials = preflight(&[common[0], common[1], "alloworiginlist=*", "allowcredentials=true"]);
    assert_eq!(
        credentials,
        ["allow-credentials: true", expected[0], expected[1], expected[2]]
    );
    let named = preflight(&[
        "alloworiginlist=https://other",
        "allowheaders=origin, X-Forwarded-For",
    ]);
    assert_eq!(named, ["allow-headers: origin,X-Forwarded-For"]);
}

/// `TestNewHeader_CORSResponses`.
#[test]
fn responses_have_cors_headers() {
    let from = |origin: &str| get("http://a/").header("origin", origin);
    let list = "a.headers.accesscontrolalloworiginlist=https://foo.bar.org";
    let regex = r"a.headers.accesscontrolalloworiginlistregex=^https?://([a-z]+)\.bar\.org$";
    let vary = "a.headers.addvaryheader=true";
    assert_eq!(
        response_headers(&[list], &from("https://foo.bar.org"), &[]),
        ["access-control-allow-origin: https://foo.bar.org"]
    );
    assert_eq!(
        response_headers(&[regex], &from("https://foo.bar.org"), &[]),
        ["access-control-allow-origin: https://foo.bar.org"]
    );
    assert!(response_headers(&[regex], &from("https://bar.org"), &[]).is_empty());
    assert!(response_headers(&[list], &get("http://a/"), &[]).is_empty());
    assert_eq!(
        response_headers(&[vary], &get("http://a/"), &[("vary", "Testing")]),
        ["vary: Testing,Origin"]
    );
    assert_eq!(
        response_headers(&[vary], &get("http://a/"), &[("vary", "Origin")]),
        ["vary: Origin"]
    );
}

#[test]
fn cors_reads_all_lines_of_a_list() {
    let vary = ["a.headers.addvaryheader=true"];
    let before = [("vary", "Accept"), ("vary", "Cookie")];
    assert_eq!(
        response_headers(&vary, &get("http://a/"), &before),
        ["vary: Accept,Cookie,Origin"]
    );
    let before = [("vary", "Accept"), ("vary", "Cookie, origin")];
    assert_eq!(
        response_headers(&vary, &get("http://a/"), &before),
        ["vary: Accept", "vary: Cookie, origin"]
    );

    let lines = [
        "a.headers.accesscontrolallowheaders=*",
        "a.headers.accesscontrolallowcredentials=true",
    ];
    let preflight = get("http://a/")
        .method("OPTIONS")
        .header("origin", "https://b")
        .header("access-control-request-method", "GET")
        .header("access-control-request-headers", "x-a")
        .header("access-control-request-headers", "x-b");
    let response = reply(&mut chain(&["a"], &lines, &[]).unwrap().start(), &preflight);
    let all: HeaderMap = response.headers.into_iter().collect();
    assert_eq!(all["access-control-allow-headers"], "x-a,x-b");
}

#[test]
fn other_hosts_are_refused() {
    let chain = chain(&["a"], &["a.headers.allowedhosts=A.example.com"], &[]).unwrap();
    assert!(chain.restricts_access());
    forward(&mut chain.start(), &get("http://a.example.com/"));
    assert_eq!(
        reply(&mut chain.start(), &get("http://b.example.com/")).status,
        StatusCode::INTERNAL_SERVER_ERROR
    );
}

#[test]
fn errors_get_a_page() {
    let lines = [
        "a.errors.status=404, 500-599",
        "a.errors.service=pages@docker",
        "a.errors.query={status}.html?from={url}",
    ];
    let mut run = chain(&["a"], &lines, &[]).unwrap().start();
    forward(&mut run, &get("https://a/x?y"));
    let page = |status| {
        run.response(StatusCode::from_u16(status).unwrap(), &HeaderMap::new())
            .page
    };
    let expected = ErrorPage {
        service: "pages".to_string(),
        path: "/503.html?from=https%3A%2F%2Fa%2Fx%3Fy".to_string(),
    };
    assert_eq!(page(503), Some(expected));
    assert!(page(404).is_some() && page(200).is_none() && page(600).is_none());
}

#[test]
fn only_earlier_middlewares_change_an_error_page() {
    let lines = [
        "a.headers.customresponseheaders.X-Earlier=1",
        "b.errors.status=503",
        "b.errors.service=pages",
        "c.headers.customresponseheaders.X-Later=1",
    ];
    let mut run = chain(&["a", "b", "c"], &lines, &[]).unwrap().start();
    forward(&mut run, &get("http://a/"));
    let page = run.finish_page(Reply::new(StatusCode::SERVICE_UNAVAILABLE));
    let all: HeaderMap = page.headers.into_iter().collect();
    assert!(all.contains_key("x-earlier"));
    assert!(!all.contains_key("x-later"));
}
