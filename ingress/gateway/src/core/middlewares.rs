//! Middlewares check or change a request on its way to a service. Examples are password checks, redirects and
//! rate limits. Related kinds share a file, and `KINDS` lists all kinds. They behave as in Traefik's
//! `pkg/middlewares`.
//!
//! An invalid middleware disables every route that uses it, so no route is served without its authentication.

mod allow_list;
mod basic_auth;
pub(crate) mod context;
mod error_pages;
mod forward_auth;
mod headers;
mod in_flight;
mod path_rewrite;
mod proxy_options;
mod rate_limit;
mod redirects;
pub(crate) mod registry;
mod request_source;
pub(crate) mod resolve;

use std::sync::Arc;

use super::known_labels::{self, Support};
use super::labels::{Fields, Options};
use super::settings::Settings;
use context::Middleware;

type Build = fn(&Options<'_>, &Settings) -> Result<Arc<dyn Middleware>, String>;

/// All kinds of middleware except `chain`, which is only a list of other middlewares (see [`registry`]).
const KINDS: &[(&str, Build)] = &[
    ("addprefix", path_rewrite::add_prefix),
    ("basicauth", basic_auth::build),
    ("buffering", proxy_options::buffering),
    ("circuitbreaker", proxy_options::noop),
    ("compress", proxy_options::compress),
    ("contenttype", proxy_options::noop),
    ("errors", error_pages::build),
    ("forwardauth", forward_auth::build),
    ("headers", headers::build),
    ("inflightreq", in_flight::build),
    ("ipallowlist", allow_list::build),
    ("ipwhitelist", allow_list::build),
    ("ratelimit", rate_limit::build),
    ("redirectregex", redirects::regex),
    ("redirectscheme", redirects::scheme),
    ("replacepath", path_rewrite::replace_path),
    ("replacepathregex", path_rewrite::replace_path_regex),
    ("retry", proxy_options::retry),
    ("stripprefix", path_rewrite::strip_prefix),
    ("stripprefixregex", path_rewrite::strip_prefix_regex),
];

/// Builds a middleware from its labels `traefik.http.middlewares.NAME.*`.
///
/// # Errors
/// Returns a message for users if the labels are invalid.
pub fn build(fields: &Fields, settings: &Settings) -> Result<Arc<dyn Middleware>, String> {
    let kind = kind(fields)?;
    let Some((_, build)) = KINDS.iter().find(|(name, _)| *name == kind) else {
        return Err(format!("`{kind}` is not supported"));
    };
    let prefix = format!("{kind}.");
    let options = Options::new(fields, &prefix);
    let middleware = build(&options, settings)?;
    // Reject options that the middleware did not read, because the user may rely on them for access control.
    let is_needed = |key: &&str| {
        let found =
            known_labels::find(&format!("traefik.http.middlewares.x.{key}")).map(|found| found.label.support);
        **key != *kind && found != Some(Support::Partly)
    };
    match options.unread().find(is_needed) {
        Some(key) => Err(format!("`{key}` has no effect here")),
        None => Ok(middleware),
    }
}

/// Returns the middleware's kind, such as `basicauth`. In the labels, it follows the middleware's name.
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

#[cfg(test)]
mod tests;
