//! Handles `docker image rm`. The Engine's decision depends on the number of an image's tags, so Skep's own tag
//! must not count (moby daemon/images/image_delete.go).

use hyper::StatusCode;

use crate::Api;
use crate::core::image_name::is_reference;
use crate::core::local_image::{Removal, removal};
use crate::core::query::Query;
use crate::io::image_store::ImageStore;
use crate::proxy::{ApiRequest, proxy_request};
use crate::response::{ApiResult, api_error};

/// `DELETE /images/NAME`
pub async fn remove(api: &Api, name: &str, query: &Query, mut call: ApiRequest) -> ApiResult {
    if query.flag("force") || !is_reference(name) {
        return proxy_request(api, call).await;
    }
    let store = ImageStore::from(&api.engine);
    let image = store.inspect(name).await?.unwrap_or_default();
    let Some(removal) = removal(name, &image) else {
        return proxy_request(api, call).await;
    };
    let id = image["Id"].as_str().unwrap_or_default();
    if let Some(container) = store.container_of(id).await? {
        let image = id.trim_start_matches("sha256:");
        let message = format!(
            "conflict: unable to remove {name} (must force) - container {container:.12} is using its referenced image {image:.12}"
        );
        return Err(api_error(StatusCode::CONFLICT, message));
    }
    if removal == Removal::ById {
        let mut query = query.clone();
        query.set("force", "1".to_string());
        call.query = query.encode();
    }
    proxy_request(api, call).await
}
