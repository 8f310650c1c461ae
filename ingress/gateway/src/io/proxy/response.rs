//! Sends responses that do not come from a task: replies of middlewares, the gateway's own errors, and custom
//! error pages (`errors`).

use http::header::{
    ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, USER_AGENT,
};
use http::{HeaderMap, Method, StatusCode, Uri};
use pingora_core::Result;
use pingora_http::{RequestHeader, ResponseHeader};
use pingora_proxy::Session;
use skep_routing::request::{ErrorPage, HeaderEdit, Reply, Subrequest};

use super::context::ProxyContext;
use crate::core::{forwarding_headers, request_validation};
use crate::io::worker_state::Gateway;

/// Builds a plain-text reply whose body is the status's reason phrase.
pub fn plain(status: StatusCode) -> Reply {
    let text = match status {
        // Use Traefik's texts for 404 and 503, because monitoring tools match on them.
        StatusCode::NOT_FOUND => "404 page not found",
        StatusCode::SERVICE_UNAVAILABLE => "no available server",
        _ => status.canonical_reason().unwrap_or_default(),
    };
    Reply::with_text(status, format!("{text}\n"))
}

/// Sends a reply to the client.
///
/// # Errors
///
/// The client has disconnected.
pub async fn write(session: &mut Session, reply: Reply, ctx: &ProxyContext) -> Result<()> {
    // Reserve memory for the body, because an error page from another service may be large.
    let _reservation = ctx
        .tracker
        .as_ref()
        .map(|tracker| tracker.account.reserve(reply.body.len() as u64));
    let mut head = ResponseHeader::build(reply.status, Some(reply.headers.len() + 4))?;
    for (name, value) in &reply.headers {
        head.append_header(name, value)?;
    }
    head.remove_header(&TRANSFER_ENCODING);
    head.insert_header(CONTENT_LENGTH, reply.body.len())?;
    let has_body = session.req_header().method != Method::HEAD;
    session.write_response_header(Box::new(head), false).await?;
    let mut body = has_body.then_some(reply.body);
    ctx.track(&mut body);
    session.write_response_body(body, true).await
}

/// Returns the declared size of the response body, if the response has a body.
pub fn size(response: &ResponseHeader) -> Option<u64> {
    request_validation::content_length(&response.headers)
        .filter(|_| response.status != StatusCode::NOT_MODIFIED)
}

pub fn edit(response: &mut ResponseHeader, edits: &[HeaderEdit]) -> Result<()> {
    for edit in edits {
        match edit {
            HeaderEdit::Set(name, value) => response.insert_header(name, value)?,
            HeaderEdit::Add(name, value) => drop(response.append_header(name, value)?),
            HeaderEdit::Remove(name) => drop(response.remove_header(name)),
        }
    }
    Ok(())
}

impl Gateway {
    /// Builds the reply for an error of the gateway itself. Uses the router's error page if it has one.
    pub(super) async fn error_reply(
        &self,
        request: &RequestHeader,
        ctx: &ProxyContext,
        status: StatusCode,
    ) -> Reply {
        let Some(run) = &ctx.run else {
            return plain(status);
        };
        let changes = run.response(status, &HeaderMap::new());
        if let Some(page) = changes.page
            && let Some(reply) = self.fetch_error_page(request, &page, status).await
        {
            return run.finish_page(reply);
        }
        run.finish(plain(status))
    }

    /// Fetches an error page. Returns `None` if the page's service does not respond.
    pub(super) async fn fetch_error_page(
        &self,
        request: &RequestHeader,
        page: &ErrorPage,
        status: StatusCode,
    ) -> Option<Reply> {
        let (active, address) = {
            let state = self.state.load();
            state
                .tasks
                .choose(state.table.target(&page.service)?, &request.headers, &[])?
        };
        let uri = Uri::builder()
            .scheme("http")
            .authority(address.to_string())
            .path_and_query(page.path.as_str());
        let forwarded = [HOST, ACCEPT, ACCEPT_ENCODING, ACCEPT_LANGUAGE, USER_AGENT];
        let headers = request
            .headers
            .iter()
            .filter(|(name, _)| forwarded.contains(name))
            .map(|(name, value)| (name.clone(), value.clone()));
        let subrequest = Subrequest {
            method: Method::GET,
            uri: uri.build().ok()?,
            host: None,
            headers: headers.collect(),
        };
        let response = self.subrequests.send_to(address, &subrequest).await?;
        drop(active);
        let mut head = ResponseHeader::build(status, Some(response.headers.len())).ok()?;
        for (name, value) in &response.headers {
            head.append_header(name, value).ok()?;
        }
        forwarding_headers::remove_response_hop_by_hop(&mut head);
        let headers = head
            .headers
            .iter()
            .map(|(name, value)| (name.clone(), value.clone()));
        Some(Reply {
            status,
            headers: headers.collect(),
            body: response.body,
        })
    }
}
