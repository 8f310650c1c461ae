//! Test helpers that build a request in one line, and build the gateway's configuration (the feed) from
//! labels.

use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};

use super::label_problem::LabelError;
use super::labels;
use super::middleware_chain::{Chain, ChainRun, Step};
use super::middlewares::context::Uptime;
use super::middlewares::registry::{Definition, Owner, Registry};
use super::middlewares::resolve::Resolver;
use super::request::{HeaderEdit, Reply, Request, RequestChanges, apply};
use super::settings::Settings;
use super::table::{RouteDecision, Table};
use crate::feed::{Backend, ExposedService, Feed, Hosts, Labels};

/// A client request for tests.
#[derive(Clone, Debug)]
pub struct TestRequest {
    pub method: Method,
    pub uri: Uri,
    pub host: String,
    pub headers: HeaderMap,
    pub client: &'static str,
}

/// Builds a `GET` request from 192.0.2.1.
pub fn get(url: &str) -> TestRequest {
    let uri: Uri = url.parse().unwrap();
    let host = uri.host().unwrap().to_ascii_lowercase();
    let request = TestRequest {
        method: Method::GET,
        uri,
        host,
        headers: HeaderMap::new(),
        client: "192.0.2.1",
    };
    let authority = request.uri.authority().unwrap().to_string();
    request.header("host", &authority)
}

impl TestRequest {
    pub fn method(self, method: &str) -> TestRequest {
        TestRequest {
            method: method.parse().unwrap(),
            ..self
        }
    }

    pub fn from(self, client: &'static str) -> TestRequest {
        TestRequest { client, ..self }
    }

    pub fn header(mut self, name: &str, value: &str) -> TestRequest {
        let name = HeaderName::from_bytes(name.as_bytes()).unwrap();
        self.headers
            .append(name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        self
    }

    pub fn request(&self) -> Request<'_> {
        static ROOT: PathAndQuery = PathAndQuery::from_static("/");
        Request {
            method: &self.method,
            host: &self.host,
            path_and_query: self.uri.path_and_query().unwrap_or(&ROOT),
            headers: &self.headers,
            client: self.client.parse().unwrap(),
            is_tls: self.uri.scheme_str() == Some("https"),
        }
    }
}

pub fn labels(lines: &[&str]) -> Labels {
    let pair = |line: &&str| {
        let (key, value) = line.split_once('=').unwrap();
        (key.to_string(), value.to_string())
    };
    lines.iter().map(pair).collect()
}

/// Builds a service with one task. The task's address is derived from `name`.
pub fn service(name: &str, lines: &[&str]) -> ExposedService {
    let number = name
        .bytes()
        .fold(0u8, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte));
    ExposedService {
        id: format!("id-of-{name}"),
        name: name.to_string(),
        labels: labels(lines),
        tasks: vec![Backend {
            task_id: format!("{name}.1"),
            address: [10, 0, 0, number].into(),
        }],
        ..ExposedService::default()
    }
}

pub fn feed(settings: &[&str], services: Vec<ExposedService>) -> Feed {
    Feed {
        settings: labels(settings),
        services,
        ..Feed::default()
    }
}

/// Describes how a request is routed: `shop` (a router's name), `closed shop`, the URL of a redirect to
/// HTTPS, or an empty string.
pub fn describe_route(table: &Table, request: &TestRequest) -> String {
    match table.find(&request.request()) {
        RouteDecision::Router(router) if router.closed.is_some() => format!("closed {}", router.name),
        RouteDecision::Router(router) => router.name.clone(),
        RouteDecision::RedirectToHttps(uri) => uri.to_string(),
        RouteDecision::NotFound => String::new(),
    }
}

/// Builds a chain of the middlewares `names`. `lines` are their labels, without the prefix
/// `traefik.http.middlewares.`.
pub fn chain(names: &[&str], lines: &[&str], settings: &[&str]) -> Result<Chain, LabelError> {
    let lines: Vec<String> = lines
        .iter()
        .map(|line| format!("traefik.http.middlewares.{line}"))
        .collect();
    let grouped = labels::group_labels(&labels(&lines.iter().map(String::as_str).collect::<Vec<_>>()));
    assert!(
        grouped
            .problems
            .iter()
            .all(|problem| problem.text != "there is no such label"),
        "{:?}",
        grouped.problems
    );
    let (settings, _) = Settings::read(&labels(settings));
    let owner = Owner {
        service: "test",
        ..Owner::default()
    };
    let hosts = &Hosts::new();
    let specs = grouped.middlewares.iter();
    let definitions: Vec<_> = specs.map(|spec| Definition { owner, hosts, spec }).collect();
    let (registry, _) = Registry::new(&definitions, &settings, &|name, _| Ok(name.to_string()), None);
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let middlewares = Resolver::new(&registry).resolve(&names, &[owner])?;
    Ok(Chain::new(middlewares, settings.trusted))
}

pub fn forward(run: &mut ChainRun, request: &TestRequest) -> RequestChanges {
    match run.next(&request.request(), uptime(0)) {
        Step::Forward(changes) => changes,
        other => panic!("{other:?}"),
    }
}

pub fn reply(run: &mut ChainRun, request: &TestRequest) -> Reply {
    match run.next(&request.request(), uptime(0)) {
        Step::Reply(reply) => reply,
        other => panic!("{other:?}"),
    }
}

/// Applies `edits` to `before`, and returns the headers as sorted `name: value` lines.
pub fn headers(before: &HeaderMap, edits: &[HeaderEdit]) -> Vec<String> {
    let mut after = before.clone();
    apply(edits, &mut after);
    let mut lines: Vec<String> = after
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
        .collect();
    lines.sort();
    lines
}

/// Returns the test time `millis` milliseconds after the start.
pub fn uptime(millis: u64) -> Uptime {
    Duration::from_millis(millis)
}
