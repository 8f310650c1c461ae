//! Passes a request through a table's routers and middlewares, and passes a response back, as `io/proxy/` does.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use skep_fuzz::reach;

use crate::core::chain::Step;
use crate::core::compression;
use crate::core::request::{Answer, Changes, Request, apply};
use crate::core::table::{Table, Way};

/// Returns the router's name and the changes to the request, if the request goes to a task.
pub fn pass(table: &Table, request: &Request<'_>) -> Option<(String, Changes)> {
    let router = match table.find(request) {
        Way::Router(router) => router,
        Way::ToHttps(uri) => {
            assert_eq!(uri.scheme_str(), Some("https"));
            reach("redirected");
            return None;
        }
        Way::Nowhere => return None,
    };
    let mut run = router.chain.start();
    // A router has at most 100 middlewares, and each makes at most one subrequest.
    for _ in 0..=100 {
        match run.next(request, Duration::ZERO) {
            Step::Reply(_) => {
                reach("refused");
                return None;
            }
            // The client's headers also serve as those of the subrequest's response and of the task's response.
            Step::Ask(_) => run.answered(Some(answer(request.headers))),
            Step::Forward(changes) => {
                assert_eq!(router.closed, None, "a closed router lets a request pass");
                for status in [StatusCode::OK, StatusCode::BAD_GATEWAY] {
                    let mut headers = request.headers.clone();
                    apply(&run.response(status, request.headers).headers, &mut headers);
                    let accepts = compression::accepts_gzip(request.headers);
                    compression::edits(&headers, compression::is_worth_it(status, &headers) && accepts);
                }
                reach("forwarded");
                return Some((router.name.clone(), changes));
            }
        }
    }
    panic!("the middlewares ask without end");
}

fn answer(headers: &HeaderMap) -> Answer {
    reach("asked");
    let status = match headers.contains_key("cookie") {
        true => StatusCode::OK,
        false => StatusCode::FOUND,
    };
    let (headers, body) = (headers.clone(), Bytes::new());
    Answer {
        status,
        headers,
        body,
    }
}
