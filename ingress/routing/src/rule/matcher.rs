//! One matcher of a rule, such as ``PathPrefix(`/api`)``, ready to be compared with requests. The meaning is
//! that of Traefik's `pkg/muxer/http/matcher.go`.

use std::borrow::Cow;
use std::net::IpAddr;

use http::{HeaderName, Method};
use ipnet::IpNet;
use regex::Regex;

use super::syntax::Call;
use crate::label_problem::{LabelError, invalid};
use crate::path::RequestPath;
use crate::request::{Request, header_name};
use crate::{go_regex, path};

/// Max length of a DNS name, in bytes (RFC 1035, 2.3.4). Without this limit, a client could send 64 KiB, and
/// every `HostRegexp` would scan all of it.
const MAX_HOST_LEN: usize = 253;

/// A request with its normalized host and path, which are computed once for all rules.
#[derive(Debug)]
pub struct MatchInput<'a> {
    pub request: &'a Request<'a>,
    /// The host name in lower case, without port, IPv6 brackets or a final dot.
    pub host: &'a str,
    pub path: RequestPath<'a>,
}

impl<'a> MatchInput<'a> {
    /// Normalizes the request's host and path. Returns `None` if no rule may match, because the host is too
    /// long or the path is refused (see [`crate::path::clean`]).
    pub fn new(request: &'a Request<'a>) -> Option<MatchInput<'a>> {
        let host = request.host.trim_start_matches('[').trim_end_matches(']');
        let host = host.strip_suffix('.').unwrap_or(host);
        if host.len() > MAX_HOST_LEN {
            return None;
        }
        Some(MatchInput {
            request,
            host,
            path: RequestPath::new(request.path_and_query.path())?,
        })
    }
}

/// A host name or wildcard, under which the routing table indexes a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostKey {
    Exact(String),
    /// Matches all names that have exactly one more label (`*.name`).
    Wildcard(String),
}

#[derive(Debug)]
pub enum Matcher {
    AnyHost,
    Host(String),
    /// A wildcard such as `*.example.com`, stored without `*.`.
    HostWildcard(String),
    HostRegexp(Regex),
    Path(RulePath),
    PathPrefix(RulePath),
    /// `PathRegexp`, compiled twice: as written, and case-insensitively.
    PathRegexp(Regex, Regex),
    Method(Method),
    Header(HeaderName, String),
    HeaderRegexp(HeaderName, Regex),
    Query(String, String),
    QueryRegexp(String, Regex),
    ClientIp(IpNet),
}

/// A path that a rule names.
#[derive(Debug)]
pub struct RulePath {
    exact: String,
    /// The path as the most lenient server would interpret it. See [`path::loosen`].
    loose: String,
}

impl Matcher {
    /// Compiles a matcher.
    pub fn new(call: &Call) -> Result<Matcher, LabelError> {
        let values: Vec<&str> = call.values.iter().map(String::as_str).collect();
        if values.contains(&"") {
            return Err(invalid!("`{call}` has an empty value"));
        }
        match (call.name, &values[..]) {
            ("Host", [name]) => host(name),
            ("HostRegexp", [text]) if text.is_ascii() => {
                go_regex::compile(text, false).map(Matcher::HostRegexp)
            }
            ("HostRegexp", [_]) => Err(invalid!("`{call}` needs names as browsers send them: xn--...")),
            ("Path" | "PathPrefix", [text]) if !text.starts_with('/') => {
                Err(invalid!("`{call}` needs a path that begins with /"))
            }
            ("Path", [text]) => Ok(Matcher::Path(RulePath::new(text))),
            ("PathPrefix", [text]) => Ok(Matcher::PathPrefix(RulePath::new(text))),
            ("PathRegexp", [text]) => Ok(Matcher::PathRegexp(
                go_regex::compile(text, false)?,
                go_regex::compile(text, true)?,
            )),
            ("Method", [text]) => {
                let method = text.to_ascii_uppercase().parse();
                method
                    .map(Matcher::Method)
                    .map_err(|_| invalid!("`{text}` is not a method"))
            }
            ("Header", [name, value]) => Ok(Matcher::Header(header_name(name)?, value.to_string())),
            ("HeaderRegexp", [name, text]) => Ok(Matcher::HeaderRegexp(
                header_name(name)?,
                go_regex::compile(text, false)?,
            )),
            ("Query" | "QueryRegexp", [key]) => Ok(Matcher::Query(key.to_string(), String::new())),
            ("Query", [key, value]) => Ok(Matcher::Query(key.to_string(), value.to_string())),
            ("QueryRegexp", [key, text]) => Ok(Matcher::QueryRegexp(
                key.to_string(),
                go_regex::compile(text, false)?,
            )),
            ("ClientIP", [text]) => parse_network(text).map(Matcher::ClientIp),
            ("Header" | "HeaderRegexp", _) => Err(invalid!("`{call}` needs a name and a value")),
            ("Query" | "QueryRegexp", _) => Err(invalid!("`{call}` needs a key, and a value if you like")),
            _ => Err(invalid!("`{call}` needs one value")),
        }
    }

    pub fn matches(&self, subject: &MatchInput<'_>) -> bool {
        let request = subject.request;
        match self {
            Matcher::AnyHost => true,
            Matcher::Host(name) => subject.host == name,
            Matcher::HostWildcard(parent) => subject
                .host
                .split_once('.')
                .is_some_and(|(_, rest)| rest == parent),
            Matcher::HostRegexp(regex) => regex.is_match(subject.host),
            Matcher::Path(rule_path) => subject.path.exact == rule_path.exact,
            Matcher::PathPrefix(rule_path) => subject.path.exact.starts_with(&rule_path.exact),
            Matcher::PathRegexp(regex, _) => regex.is_match(&subject.path.exact),
            Matcher::Method(method) => request.method == method,
            Matcher::Header(name, expected) => request
                .headers
                .get_all(name)
                .iter()
                .any(|value| value == expected),
            Matcher::HeaderRegexp(name, regex) => {
                let mut values = request.headers.get_all(name).iter();
                values.any(|value| regex.is_match(&String::from_utf8_lossy(value.as_bytes())))
            }
            Matcher::Query(key, expected) => query_values(subject, key).any(|value| value == *expected),
            Matcher::QueryRegexp(key, regex) => {
                query_values(subject, key).any(|value| regex.is_match(&value))
            }
            Matcher::ClientIp(network) => network.contains(&request.client.to_canonical()),
        }
    }

    /// Whether the request matches if its path is read as the most lenient server would read it. Matchers
    /// that are not about the path work as in [`Matcher::matches`].
    pub fn matches_loosely(&self, subject: &MatchInput<'_>) -> bool {
        match self {
            Matcher::Path(rule_path) => subject.path.loose() == rule_path.loose,
            Matcher::PathPrefix(rule_path) => subject.path.loose().starts_with(&rule_path.loose),
            Matcher::PathRegexp(_, regex) => regex.is_match(subject.path.loose()),
            _ => self.matches(subject),
        }
    }

    pub fn host(&self) -> Option<HostKey> {
        match self {
            Matcher::Host(name) => Some(HostKey::Exact(name.clone())),
            Matcher::HostWildcard(name) => Some(HostKey::Wildcard(name.clone())),
            _ => None,
        }
    }
}

impl RulePath {
    fn new(text: &str) -> RulePath {
        RulePath {
            exact: text.to_string(),
            loose: path::loosen(text).into_owned(),
        }
    }
}

fn host(text: &str) -> Result<Matcher, LabelError> {
    let name = text.to_ascii_lowercase();
    let name = name.strip_suffix('.').unwrap_or(&name);
    if name == "*" {
        return Ok(Matcher::AnyHost);
    }
    if let Ok(address) = name.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(Matcher::Host(address.to_string()));
    }
    if !name.is_ascii() {
        return Err(invalid!("`{text}` must be written as browsers send it: xn--..."));
    }
    if name.contains([':', '/']) {
        return Err(invalid!("`{text}` must be a name without http://, port and path"));
    }
    match name.strip_prefix("*.") {
        Some(parent) if !parent.contains('*') => Ok(Matcher::HostWildcard(parent.to_string())),
        None if !name.contains('*') => Ok(Matcher::Host(name.to_string())),
        _ => Err(invalid!(
            "`{text}`: `*` can replace only the entire first label of a name, as in *.example.com"
        )),
    }
}

/// Parses an address or a network, such as `10.0.0.0/8`.
///
/// # Errors
/// The text has neither form.
pub fn parse_network(text: &str) -> Result<IpNet, LabelError> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    let network = address
        .or_else(|_| text.parse())
        .map_err(|_| invalid!("`{text}` is neither an address nor a network such as 10.0.0.0/8"))?;
    // Clients are compared in IPv4 form, so `::ffff:10.0.0.0/104` must become `10.0.0.0/8`.
    Ok(
        match (
            network.addr(),
            network.addr().to_canonical(),
            network.prefix_len(),
        ) {
            (IpAddr::V6(_), address @ IpAddr::V4(_), bits @ 96..) => IpNet::new_assert(address, bits - 96),
            _ => network,
        },
    )
}

/// The values of a key in the query. As in Traefik, `;` also separates pairs.
fn query_values<'a>(subject: &'a MatchInput<'_>, key: &'a str) -> impl Iterator<Item = Cow<'a, str>> {
    let query = subject.request.path_and_query.query().unwrap_or_default();
    let pairs = query.split(['&', ';']).filter(|pair| !pair.is_empty());
    pairs.filter_map(move |pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (form_decode(name) == key).then(|| form_decode(value))
    })
}

/// Decodes a part of a query, where `+` is a space.
fn form_decode(text: &str) -> Cow<'_, str> {
    if !text.contains('+') {
        return path::decode(text, |_| false);
    }
    let spaced = text.replace('+', " ");
    Cow::Owned(path::decode(&spaced, |_| false).into_owned())
}
