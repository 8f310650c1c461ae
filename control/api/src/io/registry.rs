//! Asks a registry about a service's image, through the Engine and with the service's login.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::HOST;
use hyper::{Request, Response};
use skep_model::{ServiceSpec, image_digest};
use tokio::time::timeout;

use super::engine::{Engine, read_json_response};
use crate::response::empty_body;

/// How long a registry may take to say whether it has an image.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `None` if the Engine or the registry does not respond.
pub async fn look_up(engine: &Engine, spec: &ServiceSpec) -> Option<Response<Incoming>> {
    let container = &spec.task.container;
    let mut request = Request::get(format!("/distribution/{}/json", container.image)).header(HOST, "docker");
    if let Some(auth) = &container.registry_auth {
        request = request.header("X-Registry-Auth", auth);
    }
    let request = request.body(empty_body()).ok()?;
    timeout(TIMEOUT, engine.send(request)).await.ok()?.ok()
}

/// Pins the image to its digest, and replaces the platforms. Returns a warning if that fails.
pub async fn pin(engine: &Engine, spec: &mut ServiceSpec) -> Option<String> {
    let distribution = match look_up(engine, spec).await {
        Some(found) if found.status().is_success() => {
            read_json_response(found.into_body(), "/distribution").await.ok()
        }
        _ => None,
    };
    let Some(distribution) = distribution else {
        let image = &spec.task.container.image;
        return Some(format!(
            "image {image} could not be accessed on a registry to record its digest. Nodes may run different versions of it"
        ));
    };
    spec.task.placement.get_or_insert_default().platforms.clear();
    image_digest::pin(spec, &distribution);
    None
}
