//! The `forwardauth` middleware. Another service, such as Authelia or oauth2-proxy, decides whether a request
//! may pass. The behavior follows Traefik's `pkg/middlewares/auth/forward.go`.

use std::sync::Arc;

use http::header::{self, CONNECTION, HOST, HeaderName, LOCATION, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use regex::Regex;

use super::context::{BoundMiddleware, Flow, Middleware, RequestContext, ResponseContext, Scope};
use crate::feed::Host;
use crate::forwarded::{self, FORWARDED_FOR};
use crate::go_regex;
use crate::label_problem::{LabelError, invalid};
use crate::labels::Options;
use crate::request::{
    HeaderEdit, Reply, Subrequest, Subresponse, edited, header_name, header_value, list_values,
};

/// Headers that apply to only one connection or one body. They are neither sent to the authentication service
/// nor copied from its response.
const HOP_BY_HOP_HEADERS: [HeaderName; 9] = [
    CONNECTION,
    header::CONTENT_LENGTH,
    header::EXPECT,
    HeaderName::from_static("keep-alive"),
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("proxy-connection"),
];

#[derive(Clone, Debug)]
struct ForwardAuth {
    address: Uri,
    /// What the authentication service's host name resolves to in the swarm. See [`Subrequest::host`].
    host: Option<Arc<Host>>,
    /// The request headers that are sent to the authentication service. If empty, all are sent.
    request_headers: Vec<HeaderName>,
    /// The headers that are copied from the authentication service's response to the request.
    response_headers: Vec<HeaderName>,
    response_pattern: Option<Regex>,
    /// The cookies that are copied from the authentication service's response to the client's response.
    cookies: Vec<String>,
    keeps_location: bool,
    keeps_method: bool,
    /// Where clients are redirected if the authentication service responds with 401.
    sign_in: Option<HeaderValue>,
}

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let text = options.required("address")?;
    let address: Uri = text
        .parse()
        .map_err(|_| invalid!("`{text}` is not an address such as http://auth:9091/verify"))?;
    if !matches!(address.scheme_str(), Some("http" | "https")) || address.host().is_none() {
        return Err(invalid!("`{text}` must begin with http:// or https://"));
    }
    if options.flag("forwardbody")? {
        return Err(invalid!("`forwardauth.forwardbody` is not supported"));
    }
    let sign_in = options.non_empty("authsigninurl");
    let response_pattern = options.non_empty("authresponseheadersregex");
    Ok(Arc::new(ForwardAuth {
        address,
        host: None,
        request_headers: options.parse_list("authrequestheaders", header_name)?,
        response_headers: options.parse_list("authresponseheaders", header_name)?,
        // Match case-insensitively. Patterns are written for Traefik's header names (`X-Auth-User`), but
        // names are in lower case here (`x-auth-user`).
        response_pattern: response_pattern
            .map(|text| go_regex::compile(text, true))
            .transpose()?,
        cookies: options.strings("addauthcookiestoresponse"),
        keeps_location: options.flag("preservelocationheader")?,
        keeps_method: options.flag("preserverequestmethod")?,
        sign_in: sign_in.map(header_value).transpose()?,
    }))
}

impl Middleware for ForwardAuth {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        match context.subresponse.take() {
            None => Flow::Subrequest(self.subrequest(context)),
            Some(None) => Flow::Reply(Reply::new(StatusCode::INTERNAL_SERVER_ERROR)),
            Some(Some(response)) if response.status.is_success() => {
                self.admit(context, &response.headers);
                Flow::Next
            }
            Some(Some(response)) => match &self.sign_in {
                Some(url) if response.status == StatusCode::UNAUTHORIZED => {
                    Flow::Reply(Reply::new(StatusCode::FOUND).with_header(LOCATION, url.clone()))
                }
                _ => Flow::Reply(self.refusal(response)),
            },
        }
    }

    fn response(&self, context: &mut ResponseContext<'_>) {
        if self.cookies.is_empty() || context.state.cookies.is_empty() {
            return;
        }
        let is_ours = |cookie: &HeaderValue| {
            let name = cookie
                .as_bytes()
                .split(|byte| *byte == b'=')
                .next()
                .unwrap_or_default();
            self.cookies.iter().any(|ours| ours.as_bytes() == name)
        };
        let existing = edited(context.headers, &context.changes.headers, &SET_COOKIE);
        let retained = existing.into_iter().filter(|cookie| !is_ours(cookie));
        let added = context.state.cookies.iter().filter(|cookie| is_ours(cookie));
        let cookies: Vec<HeaderEdit> = retained
            .chain(added)
            .map(|cookie| HeaderEdit::Add(SET_COOKIE, cookie.clone()))
            .collect();
        context.changes.headers.push(HeaderEdit::Remove(SET_COOKIE));
        context.changes.headers.extend(cookies);
    }

    fn restricts_access(&self) -> bool {
        true
    }

    fn auth_service(&self) -> Option<(&Uri, &Host)> {
        Some((&self.address, self.host.as_ref()?))
    }

    fn bind(&self, scope: &Scope<'_>) -> Option<Result<BoundMiddleware, LabelError>> {
        let name = self.address.host()?.to_ascii_lowercase();
        let host = scope.hosts.get(&name);
        if let Some(host) = host.filter(|host| !host.error.is_empty()) {
            return Some(Err(LabelError(host.error.clone())));
        }
        let is_unknown_name = host.is_none() && !name.contains(['.', ':']);
        Some(Ok(BoundMiddleware {
            resolved_to: host.map(|host| host.display_names.clone()).unwrap_or_default(),
            warning: is_unknown_name.then(|| {
                format!("no service has the name `{name}`, so the gateway resolves it outside of the swarm")
            }),
            middleware: Arc::new(ForwardAuth {
                host: host.cloned().map(Arc::new),
                ..self.clone()
            }),
        }))
    }
}

impl ForwardAuth {
    fn subrequest(&self, context: &RequestContext<'_>) -> Subrequest {
        let all = context.headers();
        let connection_options: Vec<String> = list_values(&all, CONNECTION).map(str::to_lowercase).collect();
        let is_sent = |name: &HeaderName| {
            let is_hop = HOP_BY_HOP_HEADERS.contains(name)
                || *name == HOST
                || connection_options.iter().any(|hop| hop == name.as_str());
            !is_hop
                && !is_forwarding(name)
                && (self.request_headers.is_empty() || self.request_headers.contains(name))
        };
        let sent = all.iter().filter(|(name, _)| is_sent(name));
        let mut headers: HeaderMap = sent.map(|(name, value)| (name.clone(), value.clone())).collect();
        let request = context.request;
        let is_https = context.is_https();
        let authority = request.authority();
        let port = authority
            .rsplit_once(':')
            .map(|(_, port)| port)
            .filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()));
        if let Some(hops) = forwarded_for(context) {
            headers.insert(FORWARDED_FOR, hops);
        }
        let forwarded = [
            ("x-forwarded-method", request.method.to_string()),
            (
                "x-forwarded-proto",
                if is_https { "https" } else { "http" }.to_string(),
            ),
            ("x-forwarded-host", authority.to_string()),
            (
                "x-forwarded-port",
                port.unwrap_or(if is_https { "443" } else { "80" }).to_string(),
            ),
            ("x-forwarded-uri", context.path_and_query().to_string()),
        ];
        for (name, value) in forwarded {
            // Only the path could contain characters that are invalid in a header, and those are already
            // encoded.
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(HeaderName::from_static(name), value);
            }
        }
        let method = if self.keeps_method {
            request.method.clone()
        } else {
            Method::GET
        };
        Subrequest {
            method,
            uri: self.address.clone(),
            host: self.host.clone(),
            headers,
        }
    }

    /// Copies the identity headers from the authentication service's response to the request, and removes any
    /// that the client sent itself.
    fn admit(&self, context: &mut RequestContext<'_>, response: &HeaderMap) {
        let is_listed = |name: &str| {
            let matches_pattern = self
                .response_pattern
                .as_ref()
                .is_some_and(|pattern| pattern.is_match(name));
            matches_pattern
                || self
                    .response_headers
                    .iter()
                    .any(|listed| listed.as_str().replace('_', "-") == name)
        };
        context.remove_client_headers(is_listed);
        for (name, value) in response {
            if is_listed(&name.as_str().replace('_', "-")) {
                context.edit(HeaderEdit::Add(name.clone(), value.clone()));
            }
        }
        if !self.cookies.is_empty() {
            context
                .state
                .cookies
                .extend(response.get_all(SET_COOKIE).iter().cloned());
        }
    }

    /// Passes the authentication service's response to the client. It is often a redirect to a sign-in page.
    fn refusal(&self, response: Subresponse) -> Reply {
        let headers = response
            .headers
            .iter()
            .filter(|(name, _)| !HOP_BY_HOP_HEADERS.contains(name))
            .map(|(name, value)| {
                let location = value
                    .to_str()
                    .ok()
                    .filter(|_| name == LOCATION && !self.keeps_location);
                let absolute = location
                    .and_then(|location| HeaderValue::from_bytes(self.absolute(location).as_bytes()).ok());
                (name.clone(), absolute.unwrap_or_else(|| value.clone()))
            });
        Reply {
            status: response.status,
            headers: headers.collect(),
            body: response.body,
        }
    }

    /// Resolves `location` against the authentication service's address (RFC 3986, 5.2, without dot
    /// segments).
    fn absolute(&self, location: &str) -> String {
        let scheme = self.address.scheme_str().unwrap_or("http");
        let authority = self
            .address
            .authority()
            .map_or("", |authority| authority.as_str());
        let dir = self.address.path().rsplit_once('/').map_or("", |(dir, _)| dir);
        let has_scheme = location
            .split_once(':')
            .is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        match location {
            _ if has_scheme => location.to_string(),
            _ if location.starts_with("//") => format!("{scheme}:{location}"),
            _ if location.starts_with('/') => format!("{scheme}://{authority}{location}"),
            _ => format!("{scheme}://{authority}{dir}/{location}"),
        }
    }
}

/// The value of `X-Forwarded-For`. A trusted proxy's value is kept, because that proxy knows the client.
fn forwarded_for(context: &RequestContext<'_>) -> Option<HeaderValue> {
    let request = context.request;
    let peer = HeaderValue::from_str(&request.client.to_canonical().to_string()).ok()?;
    if !context.trusted.contains(request.client) {
        return Some(peer);
    }
    Some(forwarded::forwarded_for(request.headers, &peer))
}

/// Whether proxies use this header to describe the client's request. A client could lie in such a header:
/// Authelia, for example, trusts `X-Original-URL`.
fn is_forwarding(name: &HeaderName) -> bool {
    let name = name.as_str().replace('_', "-");
    name.starts_with("x-forwarded-")
        || name.starts_with("x-original-")
        || matches!(name.as_str(), "x-real-ip" | "x-rewrite-url" | "forwarded")
}
