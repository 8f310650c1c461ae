//! Middlewares that control how the proxy sends a request and its response, such as `compress`, `buffering`
//! and `retry`.

use std::sync::Arc;

use super::context::{Flow, Middleware, RequestContext};
use crate::label_problem::{LabelError, invalid};
use crate::labels::Options;

#[derive(Debug)]
enum ProxyOption {
    Compress,
    /// Max body sizes of a request and of its response, in bytes.
    Limit {
        request: Option<u64>,
        response: Option<u64>,
    },
    /// The number of retries.
    Retry(u32),
    /// A setting that needs no action.
    Noop,
}

/// Builds the `compress` middleware. As in Traefik, `compress=false` turns compression off, whatever the
/// other options say.
pub fn compress(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let is_off = options
        .bare_value()
        .is_some_and(|value| !value.eq_ignore_ascii_case("true"));
    Ok(Arc::new(if is_off {
        ProxyOption::Noop
    } else {
        ProxyOption::Compress
    }))
}

/// Builds a no-op for `contenttype` and `circuitbreaker`. Traefik acts on them, but this gateway does not
/// need to.
pub fn noop() -> Arc<dyn Middleware> {
    Arc::new(ProxyOption::Noop)
}

pub fn buffering(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    // 0 means no limit, as in Traefik.
    let limit = |name| {
        let limit = options.number(name)?;
        Ok::<_, LabelError>(limit.filter(|limit| *limit > 0))
    };
    Ok(Arc::new(ProxyOption::Limit {
        request: limit("maxrequestbodybytes")?,
        response: limit("maxresponsebodybytes")?,
    }))
}

pub fn retry(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    // Traefik's `attempts` includes the first attempt.
    let attempts = options
        .number::<u32>("attempts")?
        .filter(|attempts| *attempts > 0);
    Ok(Arc::new(ProxyOption::Retry(
        attempts.ok_or_else(|| invalid!("`retry.attempts` is missing"))? - 1,
    )))
}

fn stricter(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

impl Middleware for ProxyOption {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let changes = &mut *context.changes;
        match self {
            ProxyOption::Compress => changes.compress = true,
            ProxyOption::Limit { request, response } => {
                changes.max_body = stricter(changes.max_body, *request);
                changes.max_response_body = stricter(changes.max_response_body, *response);
            }
            ProxyOption::Retry(retries) => changes.retries = changes.retries.max(*retries),
            ProxyOption::Noop => (),
        }
        Flow::Next
    }
}
