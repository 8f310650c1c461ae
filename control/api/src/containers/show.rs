//! Rewrites the Engine's responses to `docker ps` and `inspect`, so that they show swarm networks instead of the local networks that represent them.

use hyper::StatusCode;
use serde_json::Value;

use super::default_route;
use crate::Api;
use crate::answer::{Answer, json as json_answer};
use crate::core::filter::Filters;
use crate::core::host_ports;
use crate::core::query::Query;
use crate::io::engine::json_of;
use crate::networks::overlays::twins;
use crate::pass::{Call, pass, pass_with, stream};

pub(super) async fn list(api: &Api, mut call: Call, query: &Query) -> Answer {
    let known = twins(api.daemon.as_ref());
    if query.has("filters") && !known.is_empty() {
        // The Engine validates the keys.
        if let Ok(mut asked) = Filters::parse_any(query.get("filters")) {
            asked.set_if_there("network", |network| known.engine_id(network));
            let mut query = query.clone();
            query.set("filters", asked.encode());
            call.query = query.encode();
        }
    }
    shown(api, call).await
}

/// Forwards an inspect or list request, and replaces the ids of local networks in the response.
pub(super) async fn shown(api: &Api, call: Call) -> Answer {
    let known = twins(api.daemon.as_ref());
    if known.is_empty() {
        return pass(api, call).await;
    }
    let path = call.path.clone();
    let response = pass_with(api, call, Vec::new()).await?;
    if response.status() != StatusCode::OK {
        return Ok(stream(response));
    }
    let mut value: Value = json_of(response.into_body(), &path).await?;
    let ports = api.daemon.host_ports();
    let containers = match &mut value {
        Value::Array(containers) => containers.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    for container in containers {
        known.rewrite_container(container);
        host_ports::show(container, &ports);
        host_ports::show_exposed(container, |id| {
            known
                .exact(id)
                .is_some_and(|network| !network.is_node_local() && !network.internal)
        });
        default_route::hide_option(container);
    }
    json_answer(StatusCode::OK, &value)
}
