//! Pulls an image with its service's registry credentials. A name without a tag means `latest`.
//! `shared_pulls.rs` sets the timeout.
//!
//! An image named by a digest is not pulled if the node already has it. An image named by a tag is always
//! pulled, because the tag may have moved (moby daemon/cluster/executor/container/adapter.go `pullImage`).

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use bollard::query_parameters::CreateImageOptionsBuilder;
use futures_util::StreamExt;
use http::HeaderValue;

use super::image_origin::{Origin, origin};
use super::{Engine, EngineError, INSPECT_TIMEOUT, engine_error, if_exists, with_timeout};

/// Whether the name identifies the image's content, by digest or image id.
pub fn is_pinned(image: &str) -> bool {
    image.contains('@') || image.starts_with("sha256:")
}

impl Engine {
    pub async fn has_image(&self, image: &str) -> Result<bool, EngineError> {
        Ok(self.image_origin(image).await?.is_some())
    }

    /// Returns `None` if the node does not have the image.
    pub async fn image_origin(&self, image: &str) -> Result<Option<Origin>, EngineError> {
        let docker = self.client("inspect image", image)?;
        let inspected = with_timeout(
            "inspect image",
            image,
            INSPECT_TIMEOUT,
            docker.inspect_image(image),
        )
        .await;
        Ok(if_exists(inspected)?.map(|inspected| origin(image, &inspected)))
    }

    /// Pulls an image. `auth` is the service's `X-Registry-Auth`. `idle_timeout` is the max time without a
    /// progress message.
    ///
    /// # Errors
    /// Returns an [`EngineError`] if the pull fails. Layers that were already pulled are kept.
    pub async fn pull(
        &self,
        image: &str,
        auth: Option<&str>,
        idle_timeout: Duration,
    ) -> Result<(), EngineError> {
        let login = auth.and_then(login_header);
        // bollard would encode the login in standard base64. The Engine reads base64url, and pulls without a login
        // if that fails.
        let docker = self
            .client("pull", image)?
            .with_request_modifier(move |mut request| {
                if let Some(login) = &login {
                    request.headers_mut().insert("X-Registry-Auth", login.clone());
                }
                request
            });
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

/// Appends `:latest` to a name without a tag or digest. The Engine would otherwise pull every tag.
pub fn with_tag(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    if last.contains(':') || last.contains('@') {
        image.to_string()
    } else {
        format!("{image}:latest")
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
    fn untagged_image_defaults_to_latest() {
        assert_eq!(with_tag("busybox"), "busybox:latest");
        assert_eq!(with_tag("reg:5000/shop/web"), "reg:5000/shop/web:latest");
        assert_eq!(with_tag("reg:5000/shop/web:2"), "reg:5000/shop/web:2");
        assert_eq!(with_tag("web@sha256:00"), "web@sha256:00");
    }

    #[test]
    fn tagged_image_is_not_pinned() {
        let digest = format!("sha256:{:064}", 1);
        assert!(is_pinned(&digest) && is_pinned(&format!("web:1@{digest}")));
        assert!(!is_pinned("web") && !is_pinned("reg:5000/web:1"));
    }

    #[test]
    fn auth_header_accepts_both_base64_alphabets() {
        let json = br#"{"username":"u","password":"p??>"}"#;
        for header in [URL_SAFE.encode(json), STANDARD.encode(json)] {
            assert_eq!(login_header(&header).unwrap(), URL_SAFE.encode(json));
        }
        assert_ne!(URL_SAFE.encode(json), STANDARD.encode(json));
        assert!(login_header("%").is_none());
    }
}
