//! Pulls an image with its service's registry login, or else with the node's own. A name without a tag means
//! `latest`. `shared_pulls.rs` sets the timeout.
//!
//! An image named by a digest is not pulled if the node already has it. An image named by a tag is always
//! pulled, because the tag may have moved (moby daemon/cluster/executor/container/adapter.go `pullImage`).

use std::time::Duration;

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use bollard::Docker;
use bollard::models::ImageInspect;
use bollard::query_parameters::CreateImageOptionsBuilder;
use futures_util::StreamExt;
use http::HeaderValue;
use skep_common::blocking::in_place;
use skep_host::error_format::chain;
use skep_host::io::system::now;
use skep_model::image_name::with_tag;

use super::image_origin::{Origin, origin};
use super::image_removal::tags;
use super::{Engine, EngineError, INSPECT_TIMEOUT, engine_error, if_exists, with_timeout};
use crate::logins::Logins;

/// How long a credential helper may take. One that asks a cloud provider needs a few seconds.
const HELPER_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether the registry has refused the login, or the lack of one. The Engine has no status for that, and passes
/// on the registry's error code or HTTP status as text.
pub fn is_login_refused(error: &EngineError) -> bool {
    const SIGNS: [&str; 6] = [
        "unauthorized",
        "denied",
        "forbidden",
        "authentication required",
        "authorization failed",
        "no basic auth credentials",
    ];
    let EngineError::Refused { message, .. } = error else {
        return false;
    };
    let message = message.to_lowercase();
    SIGNS.iter().any(|sign| message.contains(sign))
}

impl Engine {
    pub async fn has_image(&self, image: &str) -> Result<bool, EngineError> {
        Ok(self.image_origin(image).await?.is_some())
    }

    /// Returns `None` if the node does not have the image.
    pub async fn image_origin(&self, image: &str) -> Result<Option<Origin>, EngineError> {
        Ok(self
            .inspect_image(image)
            .await?
            .map(|inspected| origin(image, &inspected)))
    }

    /// Returns `None` if the node does not have the image.
    pub async fn inspect_image(&self, image: &str) -> Result<Option<ImageInspect>, EngineError> {
        if_exists(self.inspect_present_image(image).await)
    }

    /// Like [`Engine::inspect_image`], but a missing image is an error.
    pub(super) async fn inspect_present_image(&self, image: &str) -> Result<ImageInspect, EngineError> {
        let docker = self.client("inspect image", image)?;
        let call = docker.inspect_image(image);
        with_timeout("inspect image", image, INSPECT_TIMEOUT, call).await
    }

    /// Pulls an image, and records it in the ledger. `auth` is the service's `X-Registry-Auth`. `idle_timeout` is
    /// the max time without a progress message.
    ///
    /// # Errors
    /// Returns an [`EngineError`] if the pull fails. Layers that were already pulled are kept.
    pub async fn pull(
        &self,
        image: &str,
        auth: Option<&str>,
        idle_timeout: Duration,
    ) -> Result<(), EngineError> {
        let pull = |auth| self.pull_as(image, auth, idle_timeout);
        let Some(pulled) = &self.pulled else {
            return self.with_logins(image, auth, idle_timeout, pull).await;
        };
        let before = self.sync_ledger(pulled).await;
        let _in_flight = pulled.begin(image);
        self.with_logins(image, auth, idle_timeout, pull).await?;
        match (before, self.inspect_image(image).await) {
            (Ok(before), Ok(Some(found))) => {
                let (id, tags) = (
                    found.id.unwrap_or_default(),
                    tags(found.repo_tags.iter().flatten()),
                );
                pulled.with(|ledger| ledger.record(&before, image, id, tags, now()));
                pulled.store().await;
                pulled.pulled.notify_one();
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::warn!(image, error = %chain(&error), "the pull is not recorded, so the image will stay");
            }
            (_, Ok(None)) => {}
        }
        Ok(())
    }

    /// Asks the registry for the image's manifest, as a pull would.
    ///
    /// # Errors
    /// Returns an [`EngineError`] if the registry refuses, or does not respond.
    pub async fn check_pull(&self, image: &str, auth: &str) -> Result<(), EngineError> {
        let check = |auth: Option<String>| async move {
            let docker = self.logged_in(image, auth)?;
            with_timeout(
                "find",
                image,
                INSPECT_TIMEOUT,
                docker.inspect_registry_image(image, None),
            )
            .await
            .map(drop)
        };
        self.with_logins(image, Some(auth), INSPECT_TIMEOUT, check).await
    }

    /// Makes the call with `auth`. If the registry refuses that, repeats it with the node's own login.
    async fn with_logins<F: Future<Output = Result<(), EngineError>>>(
        &self,
        image: &str,
        auth: Option<&str>,
        limit: Duration,
        call: impl Fn(Option<String>) -> F,
    ) -> Result<(), EngineError> {
        let result = call(auth.map(String::from)).await;
        if !self.uses_own_login || !result.as_ref().is_err_and(is_login_refused) {
            return result;
        }
        let own = async { in_place(Logins::read)?.unattended().header(image).await };
        let own = tokio::time::timeout(limit.min(HELPER_TIMEOUT), own).await;
        match own.context("the credential helper does not respond").flatten() {
            Ok(Some(own)) => call(Some(own)).await,
            Ok(None) => result,
            Err(cause) => result.map_err(|mut error| {
                if let EngineError::Refused { message, .. } = &mut error {
                    // A helper's output may have secrets, so only the log gets it.
                    tracing::warn!(
                        image,
                        error = format!("{cause:#}"),
                        "read this node's registry login"
                    );
                    *message += &format!("; and this node's own login failed: {cause}");
                }
                error
            }),
        }
    }

    /// bollard would encode the login in standard base64. The Engine reads base64url, and pulls without a login if
    /// that fails.
    fn logged_in(&self, image: &str, auth: Option<String>) -> Result<Docker, EngineError> {
        let login = auth.and_then(|auth| login_header(&auth));
        Ok(self
            .client("pull", image)?
            .with_request_modifier(move |mut request| {
                if let Some(login) = &login {
                    request.headers_mut().insert("X-Registry-Auth", login.clone());
                }
                request
            }))
    }

    async fn pull_as(
        &self,
        image: &str,
        auth: Option<String>,
        idle_timeout: Duration,
    ) -> Result<(), EngineError> {
        let docker = self.logged_in(image, auth)?;
        let options = CreateImageOptionsBuilder::default()
            .from_image(&with_tag(image))
            .build();
        let mut progress = docker.create_image(Some(options), None, None);
        loop {
            match tokio::time::timeout(idle_timeout, progress.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(Ok(_))) => {}
                Ok(Some(Err(source))) => return Err(engine_error("pull", image, source)),
                Err(_) => {
                    return Err(EngineError::Timeout {
                        operation: "pull",
                        object: image.to_string(),
                        seconds: idle_timeout.as_secs(),
                    });
                }
            }
        }
    }
}

/// Returns an `X-Registry-Auth` header in base64url. Clients use either base64 alphabet. An invalid header is treated
/// as no credentials, so that the registry reports what it requires.
fn login_header(header: &str) -> Option<HeaderValue> {
    let json = URL_SAFE
        .decode(header)
        .or_else(|_| STANDARD.decode(header))
        .ok()?;
    URL_SAFE.encode(json).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auth_header_accepts_both_base64_alphabets() {
        let json = br#"{"username":"u","password":"p??>"}"#;
        for header in [URL_SAFE.encode(json), STANDARD.encode(json)] {
            assert_eq!(login_header(&header).unwrap(), URL_SAFE.encode(json));
        }
        assert_ne!(URL_SAFE.encode(json), STANDARD.encode(json));
        assert!(login_header("%").is_none());
    }

    #[test]
    fn every_symbol_reaches_the_engine_at_every_position() {
        for (symbol, prefix) in ('!'..='ÿ').flat_map(|symbol| ["", "a", "ab"].map(|prefix| (symbol, prefix)))
        {
            let json =
                serde_json::json!({"username": "shop", "password": format!("{prefix}{symbol}c")}).to_string();
            for header in [URL_SAFE.encode(&json), STANDARD.encode(&json)] {
                assert_eq!(
                    URL_SAFE.decode(login_header(&header).unwrap()).unwrap(),
                    json.as_bytes()
                );
            }
        }
    }
}
