//! Passes a request through a table's routers and middlewares, and passes a response back, as `io/proxy/`
//! does.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use skep_fuzz::reach;
use skep_routing::feed::{Backend, ExposedService, Labels};
use skep_routing::middleware_chain::Step;
use skep_routing::request::{Request, RequestChanges, Subresponse, apply};
use skep_routing::table::{RouteDecision, Table};

use crate::core::compression;

/// A service with one task.
pub fn service(name: &str, labels: Labels) -> ExposedService {
    ExposedService {
        id: format!("id-of-{name}"),
        name: name.to_string(),
        labels,
        tasks: vec![Backend {
            task_id: format!("{name}.1"),
            address: [10, 0, 0, 1].into(),
        }],
        ..ExposedService::default()
    }
}

/// Returns the router's name and the changes to the request, if the request goes to a task.
pub fn pass(table: &Table, request: &Request<'_>) -> Option<(String, RequestChanges)> {
    let router = match table.find(request) {
        RouteDecision::Router(router) => router,
        RouteDecision::RedirectToHttps(uri) => {
            assert_eq!(uri.scheme_str(), Some("https"));
            reach("redirected");
            return None;
        }
        RouteDecision::NotFound => return None,
    };
    let mut run = router.chain.start();
    // A router has at most 100 middlewares, and each makes at most one subrequest.
    for _ in 0..=100 {
        match run.next(request, Duration::ZERO) {
            Step::Reply(_) => {
                reach("refused");
                return None;
            }
            // The client's headers also serve as those of the subrequest's response and of the task's
            // response.
            Step::Subrequest(_) => run.set_subresponse(Some(response(request.headers))),
            Step::Forward(changes) => {
                assert_eq!(router.closed, None, "a closed router lets a request pass");
                for status in [StatusCode::OK, StatusCode::BAD_GATEWAY] {
                    let mut headers = request.headers.clone();
                    apply(&run.response(status, request.headers).headers, &mut headers);
                    let accepts = compression::accepts_gzip(request.headers);
                    compression::edits(
                        &headers,
                        compression::should_compress(status, &headers) && accepts,
                    );
                }
                reach("forwarded");
                return Some((router.name.clone(), changes));
            }
        }
    }
    panic!("the middlewares send subrequests endlessly");
}

fn response(headers: &HeaderMap) -> Subresponse {
    reach("asked");
    let status = match headers.contains_key("cookie") {
        true => StatusCode::OK,
        false => StatusCode::FOUND,
    };
    let headers = headers.clone();
    let body = Bytes::new();
    Subresponse {
        status,
        headers,
        body,
    }
}
