//! Fuzzes HTTP/1 requests. An input is the head of a request from a client that is not trusted. It passes
//! pingora's parser, and then the steps of `io/proxy/routing.rs`. No request may get around a guard, forge
//! its origin, or reach a task with two lengths.

use std::io::Cursor;
use std::net::{IpAddr, Ipv4Addr};

use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue};
use pingora_core::protocols::http::v1::server::HttpSession;
use pingora_http::RequestHeader;
use skep_fuzz::{Format, Run, Target, reach};
use skep_routing::feed::Feed;
use skep_routing::request::{Request, apply};
use skep_routing::table::Table;

use super::pipeline::{pass, service};
use crate::core::forwarding_headers::{self, Origin};
use crate::core::request_target::RequestLine;
use crate::core::request_validation;

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// Only `/admin` on `a.com` is guarded, by a list of addresses that the client is not on.
#[rustfmt::skip]
const LABELS: &[&str] = &[
    "services.a.loadbalancer.server.port=80",
    "routers.open.rule=Host(`a.com`)",
    "routers.open.middlewares=cors,compress",
    "routers.admin.rule=Host(`a.com`) && PathPrefix(`/admin`)",
    "routers.admin.middlewares=staff",
    "routers.api.rule=HostRegexp(`^[a-z]+\\.b\\.com$`) && (Query(`v`,`1`) || HeaderRegexp(`X-V`,`^1`) || PathRegexp(`^/api`))",
    "routers.api.middlewares=moved,strip,rewrite,ask,limit",
    "routers.login.rule=Host(`c.com`)",
    "routers.login.middlewares=password",
    "routers.secure.rule=Host(`d.com`)",
    "routers.secure.tls=true",
    "middlewares.staff.ipallowlist.sourcerange=10.0.0.0/8",
    "middlewares.cors.headers.accesscontrolalloworiginlistregex=^https://[a-z]+\\.com$",
    "middlewares.cors.headers.accesscontrolallowmethods=GET,PUT",
    "middlewares.compress.compress=true",
    "middlewares.moved.redirectregex.regex=^http://old\\.(.*)",
    "middlewares.moved.redirectregex.replacement=http://new.$1",
    "middlewares.strip.stripprefix.prefixes=/api",
    "middlewares.rewrite.replacepathregex.regex=^/v1(.*)",
    "middlewares.rewrite.replacepathregex.replacement=/$1",
    "middlewares.ask.forwardauth.address=http://10.0.0.9/verify",
    "middlewares.ask.forwardauth.authresponseheaders=X-User",
    "middlewares.limit.inflightreq.amount=5",
    "middlewares.password.basicauth.users=ops:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
];

#[rustfmt::skip]
const DICTIONARY: &[&str] = &[
    "Content-Length: 5", "Transfer-Encoding: chunked", "Transfer-Encoding : chunked", " folded", "Host: a.com", "Cookie: a=b",
    "Connection: host, x-forwarded-for, content-length", "Connection: upgrade", "Upgrade: websocket", "TE: trailers",
    "X-Forwarded-For: 10.0.0.1", "X_Real_Ip: 10.0.0.1", "Forwarded: for=10.0.0.1", "Accept-Encoding: gzip;q=0.5, *;q=0",
    "/admin", "/%61dmin", "/ADMIN", "/..", "/.", "/..;", "%2e%2e", "%5c", "%3b", "%252f", "A.COM.", "[::1]:80", "http://a.com", "a@",
];

fn target() -> Target {
    Target {
        name: "requests",
        format: Format::Text,
        samples: Vec::new(),
        words: DICTIONARY.iter().map(ToString::to_string).collect(),
        inputs_per_seed: 200,
        seeds: 8,
        memory: 16 << 20,
        reaches: &[
            "forwarded",
            "refused",
            "redirected",
            "asked",
            "ambiguous",
            "open",
            "api",
            "login",
        ],
        start,
    }
}

#[test]
fn search_fuzz_requests() {
    target().search();
}

fn start() -> Run {
    let labels = LABELS.iter().map(|label| format!("traefik.http.{label}"));
    let labels = labels.chain(["traefik.enable=true".to_string()]).map(|label| {
        let (key, value) = label.split_once('=').unwrap();
        (key.to_string(), value.to_string())
    });
    let feed = Feed {
        services: vec![service("a", labels.collect())],
        ..Feed::default()
    };
    let table = Table::new(&feed, None);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    let runtime = runtime.unwrap();
    Box::new(move |input| {
        let lines = Vec::from_iter(input.split(|byte| *byte == b'\n').chain([&b"\r\n"[..]]));
        let bytes = lines.join(&b"\r\n"[..]);
        let bytes = RequestLine::default().encode(&bytes).unwrap_or(bytes);
        if let Some(head) = runtime.block_on(receive(bytes)) {
            route(&table, head);
        }
    })
}

async fn receive(bytes: Vec<u8>) -> Option<RequestHeader> {
    let mut session = HttpSession::new(Box::new(Cursor::new(bytes)));
    session.read_request().await.ok()??;
    let mut head = session.req_header().clone();
    let fault = request_validation::rejection_reason(&head, || session.get_headers_raw_bytes());
    if fault.is_some() || request_validation::normalize(&mut head).is_err() {
        reach("ambiguous");
        return None;
    }
    forwarding_headers::edit_headers(&mut head, |headers| {
        forwarding_headers::remove_hop_by_hop(headers);
        forwarding_headers::join_cookies(headers);
        forwarding_headers::remove_untrusted_headers(headers, false);
    });
    Some(head)
}

fn route(table: &Table, head: RequestHeader) {
    static ROOT: PathAndQuery = PathAndQuery::from_static("/");
    assert_eq!(
        forwarding_headers::client_address(&head.headers, CLIENT, |_| false),
        CLIENT
    );
    let host = request_validation::host(&head.headers);
    let request = Request {
        method: &head.method,
        host: &host,
        path_and_query: head.uri.path_and_query().unwrap_or(&ROOT),
        headers: &head.headers,
        client: CLIENT,
        is_tls: false,
    };
    let Some((router, changes)) = pass(table, &request) else {
        return;
    };
    reach(&router);
    let path = changes.path_and_query.as_ref().unwrap_or(request.path_and_query);
    let is_admin = lenient_segments(path.path())
        .first()
        .is_some_and(|first| first == "admin");
    let is_guarded = router == "admin" || (router == "open" && is_admin);
    assert!(!is_guarded, "{path} gets around the guard");
    let mut headers = head.headers.clone();
    let peer = HeaderValue::from_static("192.0.2.1");
    let server = HeaderValue::from_static("one");
    let origin = Origin {
        peer: &peer,
        is_tls: false,
        server: &server,
    };
    forwarding_headers::set_forwarding_headers(&mut headers, &origin);
    apply(&changes.headers, &mut headers);
    check_headers(&headers);
}

/// The segments of a path for a server that decodes everything, takes `\` for `/`, drops what follows `;`,
/// and ignores case.
fn lenient_segments(path: &str) -> Vec<String> {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_string();
    for part in parts {
        match part.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => decoded.extend([char::from(byte).to_string(), part[2..].to_string()]),
            None => decoded.extend(["%", part]),
        }
    }
    let mut segments = Vec::new();
    for segment in decoded.split(['/', '\\']) {
        match segment.split(';').next().unwrap_or_default() {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name.to_ascii_lowercase()),
        }
    }
    segments
}

fn check_headers(headers: &HeaderMap) {
    let count = |name| headers.get_all(name).iter().count();
    assert!(
        count(CONTENT_LENGTH) + count(TRANSFER_ENCODING) <= 1,
        "two lengths: {headers:?}"
    );
    assert!(count(HOST) <= 1, "two hosts: {headers:?}");
    for (name, value) in headers {
        let name = name.as_str().replace('_', "-");
        if ["x-forwarded-for", "x-real-ip", "forwarded"].contains(&name.as_str()) {
            assert_eq!(value, "192.0.2.1", "{name} is forged");
        }
    }
}
