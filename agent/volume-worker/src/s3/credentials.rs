//! Provides the credentials for S3: the stored key, or the temporary key of the EC2 instance's role.

use std::time::Duration;

use rusty_s3::Credentials;
use serde::Deserialize;
use skep_http_client::{HttpError, chain};
use skep_model::RepositoryAssignment;
use skep_storage::Error;
use tokio::sync::Mutex;
use tokio::time::Instant;

const METADATA_ENDPOINT: &str = "http://169.254.169.254";
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a fetched key is cached. EC2 offers a new key at least five minutes before the old one expires.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

pub enum Provider {
    Static(Credentials),
    InstanceRole {
        endpoint: String,
        cache: Mutex<Option<(Instant, Credentials)>>,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RoleKey {
    access_key_id: String,
    secret_access_key: String,
    token: String,
}

impl Provider {
    pub fn new(config: &RepositoryAssignment) -> Provider {
        if config.key_id.is_empty() {
            return Provider::InstanceRole {
                endpoint: METADATA_ENDPOINT.to_string(),
                cache: Mutex::default(),
            };
        }
        // The signer ignores an empty token.
        Provider::Static(Credentials::new_with_token(
            &config.key_id,
            &config.secret_key,
            &config.session_token,
        ))
    }

    pub async fn get(&self) -> Result<Credentials, Error> {
        let (endpoint, mut cache) = match self {
            Provider::Static(credentials) => return Ok(credentials.clone()),
            Provider::InstanceRole { endpoint, cache } => (endpoint, cache.lock().await),
        };
        if let Some((fetched_at, credentials)) = &*cache
            && fetched_at.elapsed() < REFRESH_INTERVAL
        {
            return Ok(credentials.clone());
        }
        let message = "cannot get the key of this node's instance role";
        let failed = |reason| Error::Backup(format!("{message}: {reason}"));
        let json = fetch_role_key(endpoint)
            .await
            .map_err(|error| failed(chain(&error)))?;
        let key: RoleKey = serde_json::from_str(&json).map_err(|error| failed(chain(&error)))?;
        let credentials = Credentials::new_with_token(key.access_key_id, key.secret_access_key, key.token);
        *cache = Some((Instant::now(), credentials.clone()));
        Ok(credentials)
    }
}

/// Queries the instance metadata service (IMDSv2). Bypasses any proxy, because a proxy would return the role
/// of the instance that it runs on.
async fn fetch_role_key(endpoint: &str) -> Result<String, HttpError> {
    let client = skep_http_client::client(endpoint, None)?
        .no_proxy()
        .timeout(METADATA_TIMEOUT)
        .build()?;
    let text =
        async |request: reqwest::RequestBuilder| request.send().await?.error_for_status()?.text().await;
    let session = client.put(format!("{endpoint}/latest/api/token"));
    let token = text(session.header("x-aws-ec2-metadata-token-ttl-seconds", "60")).await?;
    let get = |role: &str| {
        let url = format!("{endpoint}/latest/meta-data/iam/security-credentials/{role}");
        client.get(url).header("x-aws-ec2-metadata-token", &token)
    };
    let role = text(get("")).await?;
    Ok(text(get(role.trim())).await?)
}
