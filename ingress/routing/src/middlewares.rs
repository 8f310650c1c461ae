//! Middlewares check or change a request on its way to a service. Examples are password checks, redirects and
//! rate limits. Related kinds share a file, and [`build`] lists all kinds. They behave as in Traefik's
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
use super::label_problem::{LabelError, invalid};
use super::labels::{Fields, Options};
use super::settings::Settings;
use context::Middleware;

/// Builds a middleware from its labels `traefik.http.middlewares.NAME.*`. The kind `chain` is only a list of
/// other middlewares, so `middlewares/registry.rs` handles it.
///
/// # Errors
/// The labels are invalid.
pub fn build(fields: &Fields, settings: &Settings) -> Result<Arc<dyn Middleware>, LabelError> {
    let kind = kind(fields)?;
    let prefix = format!("{kind}.");
    let options = Options::new(fields, &prefix);
    let middleware = match kind.as_str() {
        "addprefix" => path_rewrite::add_prefix(&options)?,
        "basicauth" => basic_auth::build(&options)?,
        "buffering" => proxy_options::buffering(&options)?,
        "circuitbreaker" | "contenttype" => proxy_options::noop(),
        "compress" => proxy_options::compress(&options)?,
        "errors" => error_pages::build(&options)?,
        "forwardauth" => forward_auth::build(&options)?,
        "headers" => headers::build(&options)?,
        "inflightreq" => in_flight::build(&options)?,
        "ipallowlist" | "ipwhitelist" => allow_list::build(&options)?,
        "ratelimit" => rate_limit::build(&options)?,
        "redirectregex" => redirects::regex(&options)?,
        "redirectscheme" => redirects::scheme(&options, settings.https_port)?,
        "replacepath" => path_rewrite::replace_path(&options)?,
        "replacepathregex" => path_rewrite::replace_path_regex(&options)?,
        "retry" => proxy_options::retry(&options)?,
        "stripprefix" => path_rewrite::strip_prefix(&options)?,
        "stripprefixregex" => path_rewrite::strip_prefix_regex(&options)?,
        _ => return Err(invalid!("`{kind}` is not supported")),
    };
    // Reject options that the middleware did not read, because the user may rely on them for access control.
    let is_needed = |key: &&str| {
        let found =
            known_labels::find(&format!("traefik.http.middlewares.x.{key}")).map(|found| found.label.support);
        **key != *kind && found != Some(Support::Partly)
    };
    match options.unread().into_iter().find(is_needed) {
        Some(key) => Err(invalid!("`{key}` has no effect here")),
        None => Ok(middleware),
    }
}

/// Returns the middleware's kind, such as `basicauth`. In the labels, it follows the middleware's name.
pub fn kind(fields: &Fields) -> Result<String, LabelError> {
    let mut kinds: Vec<&str> = fields.keys().filter_map(|key| key.split('.').next()).collect();
    kinds.dedup();
    match kinds[..] {
        [kind] => Ok(kind.to_string()),
        [] => Err(invalid!("it has no settings")),
        _ => Err(invalid!(
            "it is of several kinds ({}); give each a name of its own",
            kinds.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests;
