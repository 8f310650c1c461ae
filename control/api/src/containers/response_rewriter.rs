//! Rewrites the Engine's responses to `docker ps` and `inspect`, so that they show swarm networks instead of
//! the local networks that represent them.

use hyper::StatusCode;
use serde_json::Value;

use super::default_route;
use crate::Api;
use crate::core::filter::Filters;
use crate::core::host_ports;
use crate::core::port_filter::PortFilter;
use crate::core::query::Query;
use crate::io::engine::read_json_response;
use crate::overlay_lookup::known_networks;
use crate::proxy::{ApiRequest, proxy_request, proxy_with_body, stream_response};
use crate::response::{ApiResult, json as json_response};

pub(super) async fn list(api: &Api, mut call: ApiRequest, query: &Query) -> ApiResult {
    let local_networks = known_networks(api.daemon.as_ref());
    let mut by_port = None;
    let limit = query
        .get("limit")
        .parse::<usize>()
        .ok()
        .filter(|limit| *limit > 0);
    if query.has("filters") && !local_networks.is_empty() {
        // Accept any filter key here, because the Engine validates the keys.
        if let Ok(mut requested) = Filters::parse_any(query.get("filters")) {
            requested.map_values("network", |network| local_networks.engine_id(network));
            by_port = PortFilter::take(&mut requested);
            let mut query = query.clone();
            if by_port.is_some() && limit.is_some() {
                // The limit applies after the filters, and includes stopped containers.
                query.remove("limit");
                query.set("all", "1".to_string());
            }
            query.set("filters", requested.encode());
            call.query = query.encode();
        }
    }
    let Some(by_port) = by_port else {
        return forward_and_rewrite(api, call).await;
    };
    rewrite_response(api, call, |value| {
        if let Value::Array(containers) = value {
            containers.retain(|container| by_port.matches(container));
            containers.truncate(limit.unwrap_or(usize::MAX));
        }
    })
    .await
}

/// Forwards an inspect or list request, and replaces the ids of local networks in the response.
pub(super) async fn forward_and_rewrite(api: &Api, call: ApiRequest) -> ApiResult {
    if known_networks(api.daemon.as_ref()).is_empty() {
        return proxy_request(api, call).await;
    }
    rewrite_response(api, call, |_| {}).await
}

/// Forwards a request, rewrites the containers in the response, and then passes the response to `finish`.
async fn rewrite_response(api: &Api, call: ApiRequest, finish: impl FnOnce(&mut Value) + Send) -> ApiResult {
    let local_networks = known_networks(api.daemon.as_ref());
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
    finish(&mut value);
    json_response(StatusCode::OK, &value)
}
