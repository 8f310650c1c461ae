//! What happens to requests on their way to a service: passwords, redirects, changed headers and paths, limits. Each kind, or family of
//! kinds, has its own file; [`KINDS`] lists them all. They behave as in Traefik's `pkg/middlewares`.
//!
//! An invalid middleware closes the routes that name it, so no route is served without its authentication.

mod allow_list;
mod basic_auth;
mod delivery;
pub mod find;
mod forward_auth;
mod headers;
mod in_flight;
mod pages;
mod paths;
mod rate_limit;
mod redirects;
pub mod shelf;
mod source;

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::chain::{Moment, ResponseChanges};
use super::labels::{Fields, Options};
use super::request::{self, Answer, Changes, HeaderEdit, Question, Reply, Request};
use super::settings::{Settings, Trusted};
use super::supported::{self, Support};
use super::{path, request::edited};
use crate::feed::Hosts;

pub trait Middleware: Debug + Send + Sync {
    fn request(&self, pass: &mut Pass<'_>) -> Flow;

    /// Only called if the request passed.
    fn response(&self, _passed: &mut Passed<'_>) {}

    /// Whether it lets only some clients pass. Its router then takes every spelling of its path; see [`super::path`].
    fn guards(&self) -> bool {
        false
    }

    /// Whether it answers with a redirect, so that a route makes sense without a service.
    fn redirects(&self) -> bool {
        false
    }

    /// See [`super::chain::Chain::is_slow`].
    fn is_slow(&self, _request: &Request<'_>) -> bool {
        false
    }

    /// Looks up the names of other services in its labels. `None`: it has no such name. The error is for users.
    fn bind(&self, _scope: &Scope<'_>) -> Option<Result<Bound, String>> {
        None
    }
}

/// What names mean for the service that defines a middleware.
pub struct Scope<'a> {
    pub hosts: &'a Hosts,
    /// Finds the key for [`super::table::Table::target`] by a name as in `traefik.http.services.NAME`.
    pub target: &'a dyn Fn(&str) -> Result<String, String>,
}

/// A middleware that knows what the names in its labels mean.
#[derive(Debug)]
pub struct Bound {
    pub middleware: Arc<dyn Middleware>,
    /// What the names stand for. Two middlewares with equal labels do the same only if this is equal, too.
    pub meaning: String,
    pub warning: Option<String>,
}

/// What a middleware makes of a request.
#[derive(Debug)]
pub enum Flow {
    Next,
    Reply(Reply),
    /// It is called again with the answer.
    Ask(Question),
}

/// A request at one middleware.
#[derive(Debug)]
pub struct Pass<'a> {
    pub request: &'a Request<'a>,
    pub now: Moment,
    pub trusted: &'a Trusted,
    /// By the middlewares before this one.
    pub changes: &'a mut Changes,
    pub notes: &'a mut Notes,
    /// To this middleware's question. The inner `None`: nobody answered.
    pub answer: Option<Option<Answer>>,
}

/// An answer on its way back.
#[derive(Debug)]
pub struct Passed<'a> {
    pub status: StatusCode,
    pub headers: &'a HeaderMap,
    pub notes: &'a Notes,
    pub changes: ResponseChanges,
}

/// What middlewares must know of the request when its answer comes.
#[derive(Debug, Default)]
pub struct Notes {
    pub is_tls: bool,
    pub origin: Option<HeaderValue>,
    /// For error pages that want to know it; else empty.
    pub url: String,
    /// `Set-Cookie` of authentication services.
    pub cookies: Vec<HeaderValue>,
    pub slots: Vec<in_flight::Slot>,
}

type Build = fn(&Options<'_>, &Settings) -> Result<Arc<dyn Middleware>, String>;

/// `chain` is not here: it is only a list of others. See [`shelf`].
const KINDS: &[(&str, Build)] = &[
    ("addprefix", paths::add_prefix),
    ("basicauth", basic_auth::build),
    ("buffering", delivery::buffering),
    ("circuitbreaker", delivery::nothing),
    ("compress", delivery::compress),
    ("contenttype", delivery::nothing),
    ("errors", pages::build),
    ("forwardauth", forward_auth::build),
    ("headers", headers::build),
    ("inflightreq", in_flight::build),
    ("ipallowlist", allow_list::build),
    ("ipwhitelist", allow_list::build),
    ("ratelimit", rate_limit::build),
    ("redirectregex", redirects::regex),
    ("redirectscheme", redirects::scheme),
    ("replacepath", paths::replace_path),
    ("replacepathregex", paths::replace_path_regex),
    ("retry", delivery::retry),
    ("stripprefix", paths::strip_prefix),
    ("stripprefixregex", paths::strip_prefix_regex),
];

/// `fields` as in the labels `traefik.http.middlewares.NAME.*`.
///
/// # Errors
/// What is wrong, for users.
pub fn build(fields: &Fields, settings: &Settings) -> Result<Arc<dyn Middleware>, String> {
    let kind = kind(fields)?;
    let Some((_, build)) = KINDS.iter().find(|(name, _)| *name == kind) else {
        return Err(format!("`{kind}` is not supported"));
    };
    let prefix = format!("{kind}.");
    let options = Options::new(fields, &prefix);
    let middleware = build(&options, settings)?;
    // An option that has no effect may be what keeps somebody out.
    let is_needed = |key: &&str| {
        let found =
            supported::find(&format!("traefik.http.middlewares.x.{key}")).map(|found| found.label.support);
        **key != *kind && found != Some(Support::Partly)
    };
    match options.unread().find(is_needed) {
        Some(key) => Err(format!("`{key}` has no effect here")),
        None => Ok(middleware),
    }
}

/// The part of the labels after the name: `basicauth`.
pub fn kind(fields: &Fields) -> Result<String, String> {
    let mut kinds: Vec<&str> = fields.keys().filter_map(|key| key.split('.').next()).collect();
    kinds.dedup();
    match kinds[..] {
        [kind] => Ok(kind.to_string()),
        [] => Err("it has no settings".to_string()),
        _ => Err(format!(
            "it is of several kinds ({}); give each a name of its own",
            kinds.join(", ")
        )),
    }
}

impl Pass<'_> {
    pub fn path_and_query(&self) -> &PathAndQuery {
        self.changes
            .path_and_query
            .as_ref()
            .unwrap_or(self.request.path_and_query)
    }

    /// The query stays. The path may hold any characters.
    pub fn set_path(&mut self, path: &str) -> Flow {
        match path::with_query(path, self.path_and_query().query()) {
            Some(path_and_query) => {
                self.changes.path_and_query = Some(path_and_query);
                Flow::Next
            }
            None => Flow::Reply(Reply::new(StatusCode::BAD_REQUEST)),
        }
    }

    /// As [`Pass::set_path`], for what is left of a client's path. If it is no clean path any more, as when `/api` is taken from
    /// `/api../x`, the client gets 400, as in Traefik.
    pub fn set_rest(&mut self, rest: &str) -> Flow {
        let rest = if rest.starts_with('/') {
            Cow::Borrowed(rest)
        } else {
            Cow::Owned(format!("/{rest}"))
        };
        match path::clean(&rest) {
            Some(clean) if clean == rest => self.set_path(&rest),
            _ => Flow::Reply(Reply::new(StatusCode::BAD_REQUEST)),
        }
    }

    pub fn edit(&mut self, edit: HeaderEdit) {
        self.changes.headers.push(edit);
    }

    /// Removes what the client says of itself under a name by which the service learns who it is. Services of the CGI kind read
    /// `Remote_User` as `Remote-User`.
    pub fn distrust(&mut self, is_trusted_name: impl Fn(&str) -> bool) {
        let headers = self.headers();
        let names = headers
            .keys()
            .filter(|name| is_trusted_name(&name.as_str().replace('_', "-")));
        self.changes
            .headers
            .extend(names.cloned().map(HeaderEdit::Remove));
    }

    pub fn header(&self, name: &HeaderName) -> Option<&HeaderValue> {
        edited(self.request.headers, &self.changes.headers, name)
            .first()
            .copied()
    }

    /// With all changes so far.
    pub fn headers(&self) -> HeaderMap {
        let mut headers = self.request.headers.clone();
        request::apply(&self.changes.headers, &mut headers);
        headers
    }

    /// Whether the client speaks HTTPS, with us or with a trusted proxy in front.
    pub fn is_https(&self) -> bool {
        const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
        let proto = self
            .request
            .headers
            .get(PROTO)
            .filter(|_| self.trusted.contains(self.request.client));
        match proto
            .map(|proto| proto.as_bytes().to_ascii_lowercase())
            .as_deref()
        {
            Some(b"https" | b"wss") => true,
            Some(b"http" | b"ws") => false,
            _ => self.request.is_tls,
        }
    }

    /// As the client asked for it, with the path as it is now.
    pub fn url(&self) -> String {
        let scheme = if self.request.is_tls { "https" } else { "http" };
        format!("{scheme}://{}{}", self.request.authority(), self.path_and_query())
    }
}

/// For values that come from labels.
fn header_value(text: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_str(text).map_err(|_| format!("`{text}` has characters that no header may have"))
}

fn header_name(text: &str) -> Result<HeaderName, String> {
    HeaderName::from_bytes(text.as_bytes()).map_err(|_| format!("`{text}` is no name of a header"))
}

#[cfg(test)]
mod tests;
