//! Keeps a repository's files in an S3 bucket. Sets the time limits and retries, and explains the server's errors. The bucket's name is
//! a part of the path, which all servers understand.

mod sign;

use std::ops::Range;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, StatusCode, Uri};
use md5::{Digest, Md5};
use skep_host::causes::chain;
use skep_host::io::http_client::{Schemes, Web};
use skep_model::RepositoryItem;
use skep_storage::backups::Storage;
use tokio::runtime::Handle;
use tokio::time::timeout;

use sign::{Signed, authorization, encode, sha256};

/// A request may take this long, plus the time that its data takes at [`SLOWEST`] bytes a second.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const SLOWEST: u64 = 100_000;
/// The pauses before a request is repeated.
const PAUSES: [Duration; 3] = [
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(6),
];
/// Files that are read whole are indexes, snapshots and keys. In bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 30;
const TYPICAL_RESPONSE_BYTES: u64 = 8 << 20;

pub struct S3 {
    item: RepositoryItem,
    host: String,
    bucket: String,
    /// Empty, or with a slash at the end.
    prefix: String,
    web: Web<Full<Bytes>>,
    runtime: Handle,
}

#[derive(Default)]
struct Call {
    method: Method,
    /// Empty for a request about the bucket.
    key: String,
    query: String,
    range: Option<Range<u64>>,
    body: Bytes,
}

/// The bucket and the prefix of `s3://BUCKET/PREFIX`.
fn split(location: &str) -> Option<(String, String)> {
    let path = location.strip_prefix("s3://")?;
    let is_plain = |segment: &str| !["", ".", ".."].contains(&segment) && encode(segment) == segment;
    let (bucket, prefix) = path
        .split_once('/')
        .map_or((path, String::new()), |(bucket, rest)| {
            (bucket, format!("{rest}/"))
        });
    path.split('/')
        .all(is_plain)
        .then(|| (bucket.to_string(), prefix))
}

/// The text of each XML element with this name.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&open)
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(&close)?.0))
        .collect()
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    elements(xml, name).into_iter().next()
}

/// The names and sizes in one response to ListObjectsV2, and the token for the next response.
type Page = (Vec<(String, u64)>, Option<String>);

/// `None` if the response is no complete list.
fn page(xml: &str) -> Option<Page> {
    let file = |entry: &str| {
        let name = element(entry, "Key")?.rsplit('/').next()?;
        Some((name.to_string(), element(entry, "Size")?.parse().ok()?))
    };
    let files = elements(xml, "Contents")
        .into_iter()
        .map(file)
        .collect::<Option<_>>()?;
    let next = match element(xml, "IsTruncated")? {
        "false" => None,
        _ => Some(element(xml, "NextContinuationToken")?.replace("&amp;", "&")),
    };
    xml.trim_end()
        .ends_with("</ListBucketResult>")
        .then_some((files, next))
}

impl S3 {
    /// The calls of [`Storage`] must come from threads outside of `runtime`.
    pub fn new(item: &RepositoryItem, runtime: Handle) -> Result<S3, String> {
        let (location, endpoint) = (&item.location, &item.endpoint);
        let (bucket, prefix) = split(location).ok_or_else(|| {
            format!("{location:?} is neither an absolute path nor s3://BUCKET/PREFIX with letters, digits, dots, dashes and underscores")
        })?;
        let host = endpoint
            .strip_prefix("https://")
            .or(endpoint.strip_prefix("http://"));
        let host = host.filter(|host| !host.contains(['/', '@', '?']) && endpoint.parse::<Uri>().is_ok());
        let host = host.ok_or("the endpoint must look like https://HOST or https://HOST:PORT")?;
        let roots = Some(item.roots.as_bytes()).filter(|roots| !roots.is_empty());
        // Each request has a shorter time limit of its own.
        let web = Web::new(roots, Schemes::HttpAndHttps, Duration::from_secs(24 * 3600))
            .map_err(|error| chain(&error))?;
        Ok(S3 {
            item: item.clone(),
            host: host.to_string(),
            bucket,
            prefix,
            web,
            runtime,
        })
    }

    fn on(&self, method: Method, name: &str) -> Call {
        let key = format!("/{}{name}", self.prefix);
        Call {
            method,
            key,
            ..Call::default()
        }
    }

    /// Repeats the request while the server cannot be reached or is overloaded. Each request may be repeated without harm.
    fn call(&self, call: &Call) -> Result<(StatusCode, Bytes), String> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let response = self.runtime.block_on(self.send(call));
            let is_final =
                |status: &StatusCode| !status.is_server_error() && ![408, 429].contains(&status.as_u16());
            match pauses.next() {
                Some(pause) if !response.as_ref().is_ok_and(|(status, _)| is_final(status)) => {
                    std::thread::sleep(pause)
                }
                _ => {
                    return response.map_err(|reason| {
                        let hint = match reason.contains("UnknownIssuer") {
                            true => {
                                ". Give the server's root certificate to 'skep volume repository' with --ca-file"
                            }
                            false => "",
                        };
                        format!("cannot reach {}: {reason}{hint}", self.item.endpoint)
                    });
                }
            }
        }
    }

    async fn send(&self, call: &Call) -> Result<(StatusCode, Bytes), String> {
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let (path, body_hash) = (format!("/{}{}", self.bucket, call.key), sha256(&call.body));
        let mut headers = Vec::new();
        // Buckets with Object Lock demand this header.
        if call.method == Method::PUT {
            headers.push(("content-md5", BASE64_STANDARD.encode(Md5::digest(&call.body))));
        }
        headers.push(("host", self.host.clone()));
        headers.extend(call.range.iter().map(|range| {
            (
                "range",
                format!("bytes={}-{}", range.start, range.end.saturating_sub(1)),
            )
        }));
        headers.extend([
            ("x-amz-content-sha256", body_hash.clone()),
            ("x-amz-date", time.clone()),
        ]);
        let (method, query) = (call.method.as_str(), call.query.as_str());
        let signed = Signed {
            method,
            path: &path,
            query,
            headers: &headers,
            body_hash: &body_hash,
            time: &time,
        };
        let target = format!(
            "{}{path}{}{query}",
            self.item.endpoint,
            if query.is_empty() { "" } else { "?" }
        );
        let mut request = Request::builder().method(method).uri(target);
        request = request.header("authorization", authorization(&self.item, &signed));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::new(call.body.clone()))
            .map_err(|error| chain(&error))?;
        let limit = |bytes: u64| REQUEST_TIMEOUT + Duration::from_secs(bytes / SLOWEST);
        let late = |_| "no answer in time".to_string();
        let response = timeout(limit(call.body.len() as u64), self.web.send(request))
            .await
            .map_err(late)?;
        let (head, body) = response.map_err(|error| chain(&error))?.into_parts();
        let expected = call
            .range
            .as_ref()
            .map_or(TYPICAL_RESPONSE_BYTES, |range| range.end - range.start);
        let body = timeout(limit(expected), Limited::new(body, MAX_RESPONSE_BYTES).collect())
            .await
            .map_err(late)?;
        Ok((head.status, body.map_err(|error| error.to_string())?.to_bytes()))
    }

    /// Only the error's code and message are shown, because some servers also quote the request.
    fn refusal(&self, action: &str, status: StatusCode, body: &[u8]) -> String {
        let xml = String::from_utf8_lossy(body);
        let code = element(&xml, "Code").unwrap_or(status.as_str());
        let reason = match code {
            "SignatureDoesNotMatch" => "the secret key is wrong",
            "InvalidAccessKeyId" => "the server does not know the key's id",
            "NoSuchBucket" => "the bucket does not exist",
            "PermanentRedirect" | "AuthorizationHeaderMalformed" => {
                "the bucket may be in another region: see --region"
            }
            "RequestTimeTooSkewed" => "this node's clock is wrong",
            _ => element(&xml, "Message")
                .or(status.canonical_reason())
                .unwrap_or_default(),
        };
        format!("cannot {action} in {}: {reason} ({code})", self.item.location)
    }

    /// `None`: the key may not delete.
    fn delete(&self, name: &str) -> Result<Option<()>, String> {
        match self.call(&self.on(Method::DELETE, name))? {
            (status, _) if status.is_success() || status == StatusCode::NOT_FOUND => Ok(Some(())),
            (StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED, _) => Ok(None),
            (status, body) => Err(self.refusal(&format!("remove {name}"), status, &body)),
        }
    }
}

impl Storage for S3 {
    fn location(&self) -> String {
        self.item.location.clone()
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, String> {
        let (mut files, mut token) = (Vec::new(), String::new());
        loop {
            let query = format!(
                "{token}list-type=2&prefix={}",
                encode(&format!("{}{folder}/", self.prefix))
            );
            let (status, body) = self.call(&Call {
                query,
                ..Call::default()
            })?;
            if status != StatusCode::OK {
                return Err(self.refusal(&format!("list {folder}"), status, &body));
            }
            let listed = page(&String::from_utf8_lossy(&body));
            let (more, next) = listed
                .ok_or_else(|| format!("{} does not answer with a list of files", self.item.endpoint))?;
            files.extend(more);
            match next {
                Some(next) => token = format!("continuation-token={}&", encode(&next)),
                None => return Ok(files),
            }
        }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Vec<u8>>, String> {
        let length = range.as_ref().map(|range| range.end - range.start);
        let (status, body) = self.call(&Call {
            range,
            ..self.on(Method::GET, name)
        })?;
        if status.is_success() && length.is_none_or(|length| length == body.len() as u64) {
            Ok(Some(body.into()))
        } else if status.is_success() {
            Err(format!("{name} in {} has the wrong length", self.item.location))
        } else if element(&String::from_utf8_lossy(&body), "Code") == Some("NoSuchKey") {
            Ok(None)
        } else {
            Err(self.refusal(&format!("read {name}"), status, &body))
        }
    }

    fn write(&self, name: &str, content: Vec<u8>) -> Result<(), String> {
        match self.call(&Call {
            body: content.into(),
            ..self.on(Method::PUT, name)
        })? {
            (status, _) if status.is_success() => Ok(()),
            (status, body) => Err(self.refusal("write", status, &body)),
        }
    }

    fn remove(&self, name: &str) -> Result<(), String> {
        self.delete(name)?
            .ok_or_else(|| format!("the key may not remove {name} in {}", self.item.location))
    }

    /// Asks to delete a file that does not exist.
    fn may_remove(&self) -> Result<bool, String> {
        Ok(self.delete("snapshots/may-skep-delete")?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_names_a_bucket_and_a_prefix() {
        let ranges = |bucket: &str, prefix: &str| Some((bucket.to_string(), prefix.to_string()));
        assert_eq!(
            (split("s3://b"), split("s3://b/x/y")),
            (ranges("b", ""), ranges("b", "x/y/"))
        );
        for wrong in [
            "s3://",
            "s3://b//x",
            "s3://b/../c",
            "s3://b/a b",
            "s3://key:secret@b",
            "b/x",
        ] {
            assert_eq!(split(wrong), None, "{wrong}");
        }
    }

    /// A list that lacks files would make their data look unused.
    #[test]
    fn only_a_complete_list_counts() {
        let list = |end: &str| {
            page(&format!(
                "<ListBucketResult><Contents><Key>p/data/ab</Key><Size>7</Size></Contents>{end}"
            ))
        };
        let files = || vec![("ab".to_string(), 7)];
        assert_eq!(
            list("<IsTruncated>false</IsTruncated></ListBucketResult>"),
            Some((files(), None))
        );
        let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;b</NextContinuationToken></ListBucketResult>";
        assert_eq!(list(more), Some((files(), Some("a&b".to_string()))));
        assert_eq!(list("<IsTruncated>true</IsTruncated></ListBucketResult>"), None);
        assert_eq!(list("<IsTruncated>false</IsTruncated>"), None);
        assert_eq!(page("<html>Welcome</html>"), None);
    }
}
