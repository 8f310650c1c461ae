//! Adds and removes TXT records through Cloudflare's API, version 4. The token needs the permissions
//! `Zone:Read` and `DNS:Edit`.

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method, StatusCode, Url};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use skep_http_client::HttpError;

use crate::core::dns_record::{DnsRecord, Operation, TTL_S};
use crate::core::names::suffixes;

#[derive(Debug, thiserror::Error)]
pub enum CloudflareError {
    #[error("the API's URL is invalid")]
    Url,
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{status}: {message}")]
    Refused { status: StatusCode, message: String },
    #[error("the response ({0}) is invalid")]
    Response(StatusCode, #[source] serde_json::Error),
    #[error("encode the request")]
    Request(#[source] serde_json::Error),
    #[error("the token can read no zone that contains the name")]
    NoZone,
}

#[derive(Deserialize)]
struct Response<T> {
    result: Option<T>,
    errors: Option<Vec<ApiError>>,
}

#[derive(Deserialize)]
struct ApiError {
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct Zone {
    id: String,
}

#[derive(Deserialize)]
struct ExistingRecord {
    id: String,
    content: String,
}

#[derive(Serialize)]
struct NewRecord<'a> {
    r#type: &'a str,
    name: &'a str,
    content: String,
    ttl: u32,
}

/// A client of the API. Its calls have no timeout.
pub struct Cloudflare<'a> {
    client: Client,
    api_url: &'a str,
    token: &'a str,
}

impl<'a> Cloudflare<'a> {
    pub fn new(api_url: &'a str, token: &'a str) -> Result<Cloudflare<'a>, CloudflareError> {
        let client = skep_http_client::client(api_url, None)?.build();
        Ok(Cloudflare {
            client: client.map_err(HttpError::from)?,
            api_url,
            token,
        })
    }

    /// Adds or removes one value, and leaves the name's other values. Both operations are idempotent.
    pub async fn apply(&self, operation: Operation, record: &DnsRecord) -> Result<(), CloudflareError> {
        let path = format!("zones/{}/dns_records", self.zone(&record.name).await?.id);
        let filter = [("type", "TXT"), ("name", record.name.as_str())];
        let existing: Vec<ExistingRecord> = self.send(Method::GET, &path, &filter, None).await?;
        let existing = existing
            .into_iter()
            .find(|existing| existing.content.trim_matches('"') == record.value);
        let _: IgnoredAny = match (operation, existing) {
            (Operation::Add, None) => {
                let new = NewRecord {
                    r#type: "TXT",
                    name: &record.name,
                    // Quote the value, because the API expects the syntax of a zone file.
                    content: format!("\"{}\"", record.value),
                    ttl: TTL_S,
                };
                let body = serde_json::to_vec(&new).map_err(CloudflareError::Request)?;
                self.send(Method::POST, &path, &[], Some(body)).await?
            }
            (Operation::Remove, Some(existing)) => {
                let path = format!("{path}/{}", existing.id);
                self.send(Method::DELETE, &path, &[], None).await?
            }
            (Operation::Add, Some(_)) | (Operation::Remove, None) => IgnoredAny,
        };
        Ok(())
    }

    /// Finds the zone through the API, because an internal DNS server may hide the public zone.
    async fn zone(&self, name: &str) -> Result<Zone, CloudflareError> {
        for domain in suffixes(name).filter(|domain| domain.contains('.') && !domain.starts_with('_')) {
            let zones: Vec<Zone> = self.send(Method::GET, "zones", &[("name", domain)], None).await?;
            if let Some(zone) = zones.into_iter().next() {
                return Ok(zone);
            }
        }
        Err(CloudflareError::NoZone)
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<Vec<u8>>,
    ) -> Result<T, CloudflareError> {
        let mut url = Url::parse(&format!("{}/{path}", self.api_url)).map_err(|_| CloudflareError::Url)?;
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        let mut request = self.client.request(method, url).bearer_auth(self.token);
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json").body(body);
        }
        let response = request.send().await.map_err(HttpError::from)?;
        let status = response.status();
        let body = response.bytes().await.map_err(HttpError::from)?;
        let response: Response<T> =
            serde_json::from_slice(&body).map_err(|error| CloudflareError::Response(status, error))?;
        let errors = response.errors.iter().flatten();
        let errors: Vec<String> = errors
            .map(|error| format!("{} (code {})", error.message, error.code))
            .collect();
        match response.result {
            Some(result) if status.is_success() && errors.is_empty() => Ok(result),
            _ => Err(CloudflareError::Refused {
                status,
                message: errors.join("; "),
            }),
        }
    }
}
