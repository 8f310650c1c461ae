//! Tests the order in which middlewares handle a request and its response.

use http::{HeaderMap, StatusCode};

use super::*;
use crate::test_util::{chain, forward, get, headers, reply};

#[test]
fn first_middleware_edits_response_last() {
    let lines = [
        "a.headers.customresponseheaders.x=outer",
        "b.headers.customresponseheaders.x=inner",
        "b.headers.customresponseheaders.y=1",
    ];
    let mut run = chain(&["a", "b"], &lines, &[]).unwrap().start();
    forward(&mut run, &get("http://a/"));
    let changes = run.response(StatusCode::OK, &HeaderMap::new());
    assert_eq!(headers(&HeaderMap::new(), &changes.headers), ["x: outer", "y: 1"]);
}

#[test]
fn replies_pass_through_earlier_middlewares() {
    let lines = [
        "sts.headers.stsseconds=60",
        "auth.basicauth.users=a:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=",
        "late.headers.customresponseheaders.x=1",
    ];
    let refusal = reply(
        &mut chain(&["sts", "auth", "late"], &lines, &[]).unwrap().start(),
        &get("https://a/"),
    );
    let names: Vec<&str> = refusal.headers.iter().map(|(name, _)| name.as_str()).collect();
    assert!(
        names.contains(&"strict-transport-security")
            && names.contains(&"www-authenticate")
            && !names.contains(&"x"),
        "{names:?}"
    );
}

#[test]
fn closed_chain_rejects_all_requests() {
    let closed = Chain::closed();
    assert!(closed.restricts_access());
    assert_eq!(
        reply(&mut closed.start(), &get("https://a/")).status,
        StatusCode::SERVICE_UNAVAILABLE
    );
}
