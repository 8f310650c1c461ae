//! Rewrites the Engine's responses to `docker ps` and `inspect`, so that they show swarm networks instead of
//! the local networks that represent them.

use hyper::StatusCode;
use serde_json::Value;

use super::default_route;
use crate::Api;
use crate::core::filter::Filters;
use crate::core::host_ports;
use crate::core::query::Query;
use crate::io::engine::read_json_response;
use crate::overlay_lookup::known_networks;
use crate::proxy::{ApiRequest, proxy_request, proxy_with_body, stream_response};
use crate::response::{ApiResult, json as json_response};

pub(super) async fn list(api: &Api, mut call: ApiRequest, query: &Query) -> ApiResult {
    let local_networks = known_networks(api.daemon.as_ref());
    if query.has("filters") && !local_networks.is_empty() {
        // Accept any filter key here, because the Engine validates the keys.
        if let Ok(mut requested) = Filters::parse_any(query.get("filters")) {
            requested.map_values("network", |network| local_networks.engine_id(network));
            let mut query = query.clone();
            query.set("filters", requested.encode());
            call.query = query.encode();
        }
    }
    forward_and_rewrite(api, call).await
}

/// Forwards an inspect or list request, and replaces the ids of local networks in the response.
pub(super) async fn forward_and_rewrite(api: &Api, call: ApiRequest) -> ApiResult {
    let local_networks = known_networks(api.daemon.as_ref());
    if local_networks.is_empty() {
        return proxy_request(api, call).await;
    }
    let path = call.path.clone();
    let response = proxy_with_body(api, call, Vec::new()).await?;
    if response.status() != StatusCode::OK {
        return Ok(stream_response(response));
    }
    let mut value: Value = read_json_response(response.into_body(), &path).await?;
    let ports = api.daemon.host_ports();
    let containers = match &mut value {
        Value::Array(containers) => containers.as_mut_slice(),
        single => std::slice::from_mut(single),
    };
    for container in containers {
        local_networks.rewrite_container(container);
        host_ports::add_published(container, &ports);
        host_ports::add_exposed(container, |id| {
            local_networks
                .find_exact(id)
                .is_some_and(|network| !network.is_node_local() && !network.internal)
        });
        default_route::hide_option(container);
    }
    json_response(StatusCode::OK, &value)
}
