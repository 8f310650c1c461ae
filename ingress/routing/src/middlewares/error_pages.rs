//! The `errors` middleware, which replaces the body of an error response with a page from another service.

use std::ops::RangeInclusive;
use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::context::{BoundMiddleware, Flow, Middleware, RequestContext, ResponseContext, Scope};
use crate::label_problem::{LabelError, invalid};
use crate::labels::{Options, lookup_key};
use crate::request::ErrorPage;

#[derive(Clone, Debug)]
struct ErrorPages {
    statuses: Vec<RangeInclusive<u16>>,
    service: String,
    /// The page's path, which may contain `{status}` and `{url}`.
    query: String,
}

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let query = options.text("query").unwrap_or_default();
    Ok(Arc::new(ErrorPages {
        statuses: options.parse_list("status", status_range)?,
        service: lookup_key(options.required("service")?),
        query: format!("/{}", query.trim_start_matches('/')),
    }))
}

fn status_range(text: &str) -> Result<RangeInclusive<u16>, LabelError> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) => Ok(first..=last),
        _ => Err(invalid!("`{text}` is not a status such as 404 or 500-599")),
    }
}

impl Middleware for ErrorPages {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        if self.query.contains("{url}") {
            context.state.url = context.url();
        }
        Flow::Next
    }

    fn response(&self, context: &mut ResponseContext<'_>) {
        let status = context.status.as_u16();
        if !self.statuses.iter().any(|range| range.contains(&status)) {
            return;
        }
        let status = status.to_string();
        let path = self
            .query
            .replace("{status}", &status)
            .replace("{originalStatus}", &status);
        let path = path.replace("{url}", &escape(&context.state.url));
        context.changes.page = Some(ErrorPage {
            service: self.service.clone(),
            path,
        });
    }

    fn bind(&self, scope: &Scope<'_>) -> Option<Result<BoundMiddleware, LabelError>> {
        let bound = (scope.target)(&self.service).map(|key| BoundMiddleware {
            middleware: Arc::new(ErrorPages {
                service: key.clone(),
                ..self.clone()
            }),
            resolved_to: key,
            warning: None,
        });
        Some(bound)
    }
}

/// Percent-encodes a value for a query.
fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}
