//! The CORS options (`headers.accesscontrol*`), which let scripts of other sites read responses. See
//! <https://fetch.spec.whatwg.org/#http-cors-protocol>.

use http::header::{self, ORIGIN, VARY};
use http::{HeaderValue, Method, StatusCode};
use regex::Regex;

use super::super::context::{RequestContext, ResponseContext};
use crate::go_regex;
use crate::label_problem::LabelError;
use crate::labels::Options;
use crate::request::{HeaderEdit, Reply, edited, header_value};

#[derive(Debug)]
pub struct Cors {
    origins: Vec<String>,
    origin_patterns: Vec<Regex>,
    has_credentials: bool,
    methods: Vec<String>,
    headers: Vec<String>,
    exposed: Option<HeaderValue>,
    max_age: Option<HeaderValue>,
    adds_vary: bool,
}

impl Cors {
    /// Parses the CORS options. Returns `None` if the middleware has none.
    pub fn read(options: &Options<'_>) -> Result<Option<Cors>, LabelError> {
        let exposed = options.strings("accesscontrolexposeheaders");
        let cors = Cors {
            origins: options.strings("accesscontrolalloworiginlist"),
            origin_patterns: options.parse_list("accesscontrolalloworiginlistregex", |text| {
                go_regex::compile(text, false)
            })?,
            has_credentials: options.flag("accesscontrolallowcredentials")?,
            methods: options.strings("accesscontrolallowmethods"),
            headers: options.strings("accesscontrolallowheaders"),
            exposed: if exposed.is_empty() {
                None
            } else {
                Some(header_value(&exposed.join(","))?)
            },
            max_age: options
                .number::<i64>("accesscontrolmaxage")?
                .map(HeaderValue::from),
            adds_vary: options.flag("addvaryheader")?,
        };
        for value in cors.methods.iter().chain(&cors.headers).chain(&cors.origins) {
            header_value(value)?;
        }
        let has_lists = !(cors.origins.is_empty()
            && cors.origin_patterns.is_empty()
            && cors.methods.is_empty()
            && cors.headers.is_empty());
        let has_others =
            cors.has_credentials || cors.exposed.is_some() || cors.max_age.is_some() || cors.adds_vary;
        Ok((has_lists || has_others).then_some(cors))
    }

    /// Returns the response to a preflight request, or `None` for any other request.
    pub fn preflight(&self, context: &RequestContext<'_>) -> Option<Reply> {
        let method = context.header(&header::ACCESS_CONTROL_REQUEST_METHOD)?;
        let origin = context.header(&ORIGIN)?;
        if context.request.method != Method::OPTIONS {
            return None;
        }
        let requested = join_lines(&edited(
            context.request.headers,
            &context.changes.headers,
            &header::ACCESS_CONTROL_REQUEST_HEADERS,
        ));
        let allowed_headers = self.allowed(&self.headers, requested.as_ref());
        let allowed_methods = self.allowed(&self.methods, Some(method));
        let values = [
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, self.credentials()),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed_headers),
            (header::ACCESS_CONTROL_ALLOW_METHODS, allowed_methods),
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, self.allowed_origin(origin)),
            (header::ACCESS_CONTROL_MAX_AGE, self.max_age.clone()),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed()),
        ];
        let mut reply = Reply::with_text(StatusCode::OK, "");
        let headers = values
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        reply.headers.extend(headers);
        Some(reply)
    }

    pub fn response(&self, context: &mut ResponseContext<'_>) {
        let origin = context
            .state
            .origin
            .as_ref()
            .and_then(|origin| self.allowed_origin(origin));
        let vary = if self.adds_vary { vary(context) } else { None };
        let values = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, self.credentials()),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed()),
            (VARY, vary),
        ];
        let edits = values
            .into_iter()
            .filter_map(|(name, value)| Some(HeaderEdit::Set(name, value?)));
        context.changes.headers.extend(edits);
    }

    fn credentials(&self) -> Option<HeaderValue> {
        self.has_credentials.then(|| HeaderValue::from_static("true"))
    }

    /// Returns the allowed methods or headers. Browsers refuse `*` together with credentials, so the
    /// `requested` value is echoed instead.
    fn allowed(&self, list: &[String], requested: Option<&HeaderValue>) -> Option<HeaderValue> {
        if self.has_credentials && list.iter().any(|entry| entry == "*") {
            return requested.cloned();
        }
        header_value(&list.join(","))
            .ok()
            .filter(|value| !value.is_empty())
    }

    fn allowed_origin(&self, origin: &HeaderValue) -> Option<HeaderValue> {
        let text = origin.to_str().ok()?;
        for allowed in &self.origins {
            match allowed.as_str() {
                "*" if !self.has_credentials => return Some(HeaderValue::from_static("*")),
                "*" => return Some(origin.clone()),
                allowed if allowed == text => return Some(origin.clone()),
                _ => (),
            }
        }
        self.origin_patterns
            .iter()
            .any(|pattern| pattern.is_match(text))
            .then(|| origin.clone())
    }

    fn exposed(&self) -> Option<HeaderValue> {
        let is_all = |value: &HeaderValue| {
            value
                .as_bytes()
                .split(|byte| *byte == b',')
                .any(|name| name == b"*")
        };
        self.exposed
            .clone()
            .filter(|value| !self.has_credentials || !is_all(value))
    }
}

/// Returns the value of `Vary` with `Origin` added, because caches must keep the responses to different sites
/// apart.
fn vary(context: &ResponseContext<'_>) -> Option<HeaderValue> {
    let origin = HeaderValue::from_static("Origin");
    let mut lines = edited(context.headers, &context.changes.headers, &VARY);
    let has_origin = lines
        .iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
        .any(|name| name.trim_ascii().eq_ignore_ascii_case(b"origin"));
    if has_origin {
        return None;
    }
    lines.push(&origin);
    join_lines(&lines)
}

/// Joins the lines of a list-valued header (RFC 9110, 5.3). Returns `None` if the list is empty.
fn join_lines(lines: &[&HeaderValue]) -> Option<HeaderValue> {
    let lines = lines.iter().map(|line| line.as_bytes());
    let lines: Vec<&[u8]> = lines.filter(|line| !line.is_empty()).collect();
    let joined = HeaderValue::from_bytes(&lines.join(&b","[..])).ok();
    joined.filter(|value| !value.is_empty())
}
