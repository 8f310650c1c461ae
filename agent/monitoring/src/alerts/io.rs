//! Posts an alert to the user's webhook, and reads the response.

use std::collections::BTreeSet;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use skep_http_client::HttpError;
use skep_model::api::alerts::WebhookResponse;
use tokio::time::timeout;

use crate::alerts::core::message::Message;
use crate::alerts::core::webhook::Webhook;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 4096;
/// Max characters of a response that are shown to users.
const MAX_EXCERPT_CHARS: usize = 200;
/// The min length of a secret's fragment that is redacted from a response. Matching only complete secrets is
/// not enough, because a server may truncate or escape a secret that it echoes.
const REDACT_WINDOW: usize = 8;

/// Why an alert could not be posted. The error contains neither the webhook's address nor its token, because
/// both are secrets.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    #[error(transparent)]
    Web(#[from] HttpError),
    #[error("build the message")]
    Message(#[from] serde_json::Error),
    #[error("the webhook returned {status}{}", with_colon(.text))]
    Refused { status: StatusCode, text: String },
}

fn with_colon(text: &str) -> String {
    match text {
        "" => String::new(),
        text => format!(": {text}"),
    }
}

/// # Errors
/// The server is unreachable, or its response is not a success.
pub async fn post(webhook: &Webhook, message: &Message) -> Result<WebhookResponse, PostError> {
    // Create a new client each time, because months may pass between two alerts.
    let client = skep_http_client::client(&webhook.url, None)?
        .build()
        .map_err(HttpError::from)?;
    let mut request = client.post(&webhook.url).header(CONTENT_TYPE, "application/json");
    if let Some(token) = &webhook.token {
        request = request.bearer_auth(token);
    }
    let response =
        skep_http_client::send(request.body(serde_json::to_vec(message)?), REQUEST_TIMEOUT).await?;
    let status = response.status();
    let body = Limited::new(reqwest::Body::from(response), MAX_RESPONSE_BYTES).collect();
    // Only the status code determines success, so a failure to read the body is ignored.
    let body = timeout(REQUEST_TIMEOUT, body).await.ok().and_then(Result::ok);
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    let text = response_excerpt(&String::from_utf8_lossy(&body), webhook);
    match status.is_success() {
        true => Ok(WebhookResponse {
            status: status.as_u16(),
            text,
        }),
        false => Err(PostError::Refused { status, text }),
    }
}

/// Shortens a response to one line, and redacts the URL and the token if the server echoes them.
fn response_excerpt(text: &str, webhook: &Webhook) -> String {
    let uri: Option<Uri> = webhook.url.parse().ok();
    let path = uri.as_ref().map(|uri| uri.path().trim_start_matches('/'));
    let query = uri.as_ref().and_then(Uri::query).unwrap_or_default();
    let values = query.split('&').filter_map(|pair| Some(pair.split_once('=')?.1));
    let secrets = [webhook.token.as_deref(), path, Some(query)];
    // A short value, such as the `1` in `silent=1`, is not a secret.
    let secrets = secrets
        .into_iter()
        .flatten()
        .chain(values.filter(|value| value.len() >= REDACT_WINDOW / 2));
    let text = redact(text, secrets);
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").chars().take(MAX_EXCERPT_CHARS).collect()
}

/// Replaces each run of text that matches a secret, or part of one, with three dots.
fn redact<'a>(text: &str, secrets: impl Iterator<Item = &'a str>) -> String {
    let text: Vec<char> = text.chars().collect();
    let mut is_secret = vec![false; text.len()];
    for secret in secrets.filter(|secret| !secret.is_empty()) {
        let secret: Vec<char> = secret.chars().collect();
        let length = secret.len().min(REDACT_WINDOW);
        let fragments: BTreeSet<&[char]> = secret.windows(length).collect();
        for (at, window) in text.windows(length).enumerate() {
            if fragments.contains(window) {
                is_secret[at..at + length].fill(true);
            }
        }
    }
    let marked: Vec<(char, bool)> = text.into_iter().zip(is_secret).collect();
    let runs = marked.chunk_by(|previous, next| previous.1 && next.1);
    let redacted = runs.map(|run| match run[0] {
        (character, false) => character.to_string(),
        (_, true) => "...".to_string(),
    });
    redacted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_excerpt_redacts_url_and_token() {
        let webhook = Webhook {
            url: "https://hooks.example.com/services/abc?key=k3y5&silent=1".to_string(),
            token: Some("0123456789/abcdefghij".to_string()),
            after: 1,
        };
        for (response, shown) in [
            ("Cannot POST /services/abc\n<br>", "Cannot POST /... <br>"),
            ("bad key k3y5, error 1", "bad key ..., error 1"),
            ("got Bearer 0123456789/abcdefghij.", "got Bearer ...."),
            (r#"{"token":"0123456789\/abcdefghij"}"#, r#"{"token":"...\..."}"#),
            ("0123456789/a is unknown", "... is unknown"),
        ] {
            assert_eq!(response_excerpt(response, &webhook), shown);
        }
    }
}
