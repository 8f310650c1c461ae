//! Signs a request to S3 with Signature Version 4 (Amazon S3 API Reference, "Authenticating Requests: Using the Authorization Header").

use ring::digest::{SHA256, digest};
use ring::hmac;
use skep_model::RepositoryItem;

/// The parts of a request that are signed.
pub struct Signed<'a> {
    pub method: &'a str,
    /// Encoded.
    pub path: &'a str,
    /// Encoded, and sorted by name.
    pub query: &'a str,
    /// Sorted by name, with names in lower case.
    pub headers: &'a [(&'a str, String)],
    /// The SHA-256 of the body, in hex.
    pub body_hash: &'a str,
    /// The time of the request in UTC, such as `20261226T093000Z`.
    pub time: &'a str,
}

pub fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A value of a query.
pub fn encode(text: &str) -> String {
    let encoded = text.bytes().map(
        |byte| match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        },
    );
    encoded.collect()
}

/// The value of the header `Authorization`.
pub fn authorization(keys: &RepositoryItem, request: &Signed) -> String {
    let Signed {
        method,
        path,
        query,
        headers,
        body_hash,
        time,
    } = request;
    let names = headers
        .iter()
        .map(|(name, _)| *name)
        .collect::<Vec<_>>()
        .join(";");
    let lines: String = headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"))
        .collect();
    let canonical = format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{body_hash}");
    let scope = [
        time.get(..8).unwrap_or_default(),
        &keys.region,
        "s3",
        "aws4_request",
    ];
    let text = format!(
        "AWS4-HMAC-SHA256\n{time}\n{}\n{}",
        scope.join("/"),
        sha256(canonical.as_bytes())
    );
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes())
            .as_ref()
            .to_vec()
    };
    let key = scope
        .into_iter()
        .fold(format!("AWS4{}", keys.secret_key).into_bytes(), sign);
    let (id, scope, signature) = (&keys.key_id, scope.join("/"), hex(&sign(key, &text)));
    format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example "GET Bucket (List Objects)" of the reference.
    #[test]
    fn the_signature_is_that_of_the_reference() {
        let keys = RepositoryItem {
            region: "us-east-1".to_string(),
            secret_key: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_string(),
            ..RepositoryItem::default()
        };
        let (time, body_hash) = ("20130524T000000Z", &sha256(b""));
        let headers = &[
            ("host", "examplebucket.s3.amazonaws.com".to_string()),
            ("x-amz-content-sha256", body_hash.clone()),
            ("x-amz-date", time.to_string()),
        ];
        let request = Signed {
            method: "GET",
            path: "/",
            query: "max-keys=2&prefix=J",
            headers,
            body_hash,
            time,
        };
        let signature = "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7";
        assert!(authorization(&keys, &request).ends_with(signature));
    }
}
