//! The middlewares `redirectscheme` (for example, HTTP to HTTPS) and `redirectregex` (for example,
//! www.example.com to example.com).

use std::sync::Arc;

use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use regex::Regex;

use super::context::{Flow, Middleware, RequestContext};
use crate::go_regex;
use crate::label_problem::{LabelError, invalid};
use crate::labels::Options;
use crate::request::{Reply, split_port};

#[derive(Debug)]
struct RedirectScheme {
    scheme: String,
    /// The port with its colon. Empty for the scheme's default port.
    port: String,
    /// Whether the label specifies a port. If so, a request with the right scheme but another port is
    /// redirected too.
    has_port: bool,
    is_permanent: bool,
}

#[derive(Debug)]
struct RedirectRegex {
    regex: Regex,
    replacement: String,
    is_permanent: bool,
}

pub fn scheme(options: &Options<'_>, https_port: u16) -> Result<Arc<dyn Middleware>, LabelError> {
    let scheme = options.required("scheme")?.to_lowercase();
    let explicit_port = options.non_empty("port");
    let https = https_port.to_string();
    let port = explicit_port.unwrap_or(if scheme == "https" { &https } else { "" });
    if !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid!("`{port}` is not a port"));
    }
    let is_default_port = matches!(
        (scheme.as_str(), port),
        (_, "") | ("http", "80") | ("https", "443")
    );
    Ok(Arc::new(RedirectScheme {
        port: if is_default_port {
            String::new()
        } else {
            format!(":{port}")
        },
        has_port: explicit_port.is_some(),
        is_permanent: options.flag("permanent")?,
        scheme,
    }))
}

pub fn regex(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    Ok(Arc::new(RedirectRegex {
        regex: go_regex::compile(options.required("regex")?, false)?,
        replacement: options.text("replacement").unwrap_or_default().to_string(),
        is_permanent: options.flag("permanent")?,
    }))
}

impl Middleware for RedirectScheme {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let current = if context.is_https() { "https" } else { "http" };
        let authority = context.request.authority();
        let (host, port) = split_port(&authority);
        let is_default_port = matches!((current, port), ("http", ":80") | ("https", ":443"));
        let port = if is_default_port { "" } else { port };
        // Unlike Traefik, ignore the port unless the label names one. Over HTTP/2 the client's port may be
        // unknown, and redirects would loop.
        if current == self.scheme && (port == self.port || !self.has_port) {
            return Flow::Next;
        }
        let url = format!(
            "{}://{host}{}{}",
            self.scheme,
            self.port,
            context.path_and_query()
        );
        redirect(context, &url, self.is_permanent)
    }

    fn redirects(&self) -> bool {
        true
    }
}

impl Middleware for RedirectRegex {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let old = context.url();
        if !self.regex.is_match(&old) {
            return Flow::Next;
        }
        let new = self.regex.replace_all(&old, self.replacement.as_str());
        if new == old {
            return Flow::Next;
        }
        redirect(context, &new, self.is_permanent)
    }

    fn redirects(&self) -> bool {
        true
    }
}

/// Builds a redirect. Methods other than GET get 307 or 308, so that clients repeat the request with the same
/// method and body.
fn redirect(context: &RequestContext<'_>, url: &str, is_permanent: bool) -> Flow {
    let status = match (context.request.method == Method::GET, is_permanent) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::FOUND,
        (false, true) => StatusCode::PERMANENT_REDIRECT,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };
    match HeaderValue::from_bytes(url.as_bytes()) {
        Ok(url) => Flow::Reply(Reply::new(status).with_header(LOCATION, url)),
        Err(_) => Flow::Reply(Reply::new(StatusCode::BAD_REQUEST)),
    }
}
