//! Routes each request by method and path, either to a handler or to the Docker Engine. Also decides which
//! requests wait until the node has started. To add an API request, start here. The node routes the `/skep/`
//! requests that only it can answer, in `agent/node/src/daemon/api.rs`.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Method, Request};
use serde::Serialize;
use skep_model::SecretOrConfigKind;
use skep_model::api::EmptyResponse;

use crate::core::query::{Query, decode};
use crate::core::version;
use crate::daemon::page_not_found;
use crate::proxy::{ApiRequest, is_grpc, proxy_grpc, proxy_request};
use crate::remote_containers::{self, Caller, caller_uid};
use crate::response::{ApiResult, ok, ok_encoded, require_manager};
use crate::{
    Api, cleanup, containers, cron, dashboard_stream, dashboard_switch, deny_list, direct_paths, dns_zones,
    events, explain, flow_history, flows, gateway, ingress, join_tokens, local_images, logs, metrics_switch,
    networks, nodes, object_import, policy, port_forward, resource_usage, secret_contents, secrets_configs,
    services, silences, stack_preflight, swarm, swarm_backup, system, tasks, upgrade, volumes,
};

/// Parses the request target, and calls the matching handler.
pub async fn route_request(api: &Arc<Api>, request: Request<Incoming>) -> ApiResult {
    let uri = request.uri().clone();
    let (version, path) = version::split(uri.path());
    if let Some(version) = version {
        system::check_version(api, version, is_swarm_path(path)).await?;
    }
    let raw_query = uri.query().unwrap_or("").to_string();
    let query = Query::parse(&raw_query);
    let segments: Vec<String> = path
        .split('/')
        .filter(|segment| !segment.is_empty())
        .map(|segment| decode(segment, false))
        .collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let call = ApiRequest {
        version,
        path: path.to_string(),
        query: raw_query,
        request,
    };
    let method = call.request.method().clone();
    if !is_served_during_startup(&method, &segments) {
        api.daemon.wait_started().await;
    }
    if let Some(Caller::Manager(tunnel)) = call.request.extensions().get().cloned() {
        remote_containers::check(api, &tunnel, method.as_str(), &segments).await?;
    }
    match (method.as_str(), segments.as_slice()) {
        _ if is_grpc(&call.request) => proxy_grpc(api, call).await,
        ("GET" | "HEAD", ["_ping"]) => system::ping(api, &method).await,
        ("GET", ["version"]) => system::version(api).await,
        ("GET", ["info"]) => system::info(api).await,
        ("GET", ["events"]) => events::stream(api, call, &query).await,
        (
            _,
            [
                "swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs",
                ..,
            ],
        ) => route_swarm(api, method.as_str(), &segments, call, &query).await,
        (_, ["skep", "floating-ips", ..]) => route_floating_ips(api, &method, &segments[2..], call).await,
        ("GET", ["skep", "ingress", "ipv6"]) => ingress::ipv6(api).await,
        ("POST", ["skep", "ingress", "ipv6"]) => ingress::set_ipv6(api, call.request.into_body()).await,
        ("GET", ["skep", "ingress", "allow"]) => ingress::allowed(api).await,
        ("POST", ["skep", "ingress", "allow"]) => ingress::allow(api, call.request.into_body()).await,
        ("GET", ["skep", "ingress", "deny"]) => deny_list::list(api, &query).await,
        ("POST", ["skep", "ingress", "deny"]) => deny_list::add(api, call.request.into_body()).await,
        ("POST", ["skep", "ingress", "deny", "remove"]) => {
            deny_list::remove(api, call.request.into_body()).await
        }
        ("GET", ["skep", "swarm", "encrypt"]) => swarm::encryption(api).await,
        ("POST", ["skep", "swarm", "encrypt"]) => swarm::encrypt(api, call.request.into_body()).await,
        ("GET", ["skep", "swarm", "cleanup", name @ ("images" | "logs")]) => cleanup::show(api, name).await,
        ("POST", ["skep", "swarm", "cleanup", name @ ("images" | "logs")]) => {
            cleanup::set(api, name, call.request.into_body()).await
        }
        ("GET", ["skep", "swarm", "direct"]) => direct_paths::show_all(api, &query, false).await,
        ("POST", ["skep", "swarm", "direct"]) => direct_paths::set(api, call.request.into_body()).await,
        ("POST", ["skep", "swarm", "direct", "test"]) => direct_paths::show_all(api, &query, true).await,
        ("GET", ["skep", "node", "paths"]) => direct_paths::show_local(api, &query).await,
        ("GET", ["skep", "policy"]) => policy::list(api).await,
        ("GET", ["skep", "policy", "egress"]) => policy::egress(api).await,
        ("POST", ["skep", "policy", "egress"]) => policy::set_egress(api, call.request.into_body()).await,
        ("POST", ["skep", "networks", reference, "attachable"]) => {
            networks::make_attachable(api, reference).await
        }
        ("POST", ["skep", "networks", reference, "isolation"]) => {
            policy::isolate(api, reference, call.request.into_body()).await
        }
        ("GET", ["skep", "gateway"]) => gateway::show(api).await,
        (_, ["skep", "cron", rest @ ..]) => {
            cron::handle(api, method.as_str(), rest, call.request.into_body()).await
        }
        (_, ["skep", "dns", "zones", rest @ ..]) => {
            dns_zones::handle(api, method.as_str(), rest, call.request.into_body()).await
        }
        (_, ["skep", collection @ ("secrets" | "configs"), name]) => {
            let kind = match *collection {
                "secrets" => SecretOrConfigKind::Secret,
                _ => SecretOrConfigKind::Config,
            };
            secret_contents::handle(api, kind, method.as_str(), name, call.request.into_body()).await
        }
        ("GET", ["skep", "services", name, "image"]) => local_images::status(api, name).await,
        (_, ["skep", "images", reference]) => {
            local_images::handle(api, method.as_str(), reference, &query, call.request.into_body()).await
        }
        ("POST", ["images", "prune"]) => local_images::prune(api, call).await,
        ("DELETE", ["images", name @ ..]) => local_images::remove(api, &name.join("/"), &query, call).await,
        ("GET", ["skep", "explain", reference]) => explain::show(api, reference, &query).await,
        ("GET", ["skep", "forward", reference]) => port_forward::open(api, reference, &query, call).await,
        ("GET", ["skep", "containers"]) => tasks::containers(api, &query).await,
        ("GET", ["skep", "stats"]) => resource_usage::show(api).await,
        (_, ["skep", "volumes", rest @ ..]) => {
            volumes::all_nodes::handle(api, &method, rest, &query, caller_uid(&call)).await
        }
        (_, ["skep", "moves", rest @ ..]) => {
            volumes::moves::handle(api, method.as_str(), rest, call.request.into_body()).await
        }
        ("POST", ["skep", "volume-backups"]) => volumes::backups(api, call).await,
        ("POST", ["skep", "metrics"]) => metrics_switch::update_settings(api, call.request.into_body()).await,
        ("GET", ["skep", "node", "flows"]) => flows::stream_local(api).await,
        ("GET", ["skep", "flows"]) => flows::stream_all(api).await,
        ("GET", ["skep", "node", "flows", "history"]) => flow_history::show_local(api, &query).await,
        ("GET", ["skep", "flows", "history"]) => flow_history::show_all(api, &query).await,
        ("GET", ["skep", "watch"]) => dashboard_stream::stream(api, &query).await,
        ("POST", ["skep", "ui"]) => dashboard_switch::update_settings(api, call.request.into_body()).await,
        ("POST", ["skep", "stack", "check"]) => stack_preflight::check(api, call.request.into_body()).await,
        ("GET", ["skep", "stack", "records"]) => stack_preflight::records(api).await,
        ("GET", ["skep", "stack", "volumes"]) => stack_preflight::volumes(api).await,
        ("GET", ["skep", "silences"]) => silences::list(api).await,
        ("POST", ["skep", "silences"]) => silences::add(api, call.request.into_body()).await,
        ("POST", ["skep", "silences", "remove"]) => silences::remove(api, call.request.into_body()).await,
        ("GET", ["skep", "upgrade"]) => upgrade::show(api).await,
        ("POST", ["skep", "upgrade", "finish"]) => upgrade::finish(api).await,
        ("GET", ["skep", "swarm", "tokens"]) => join_tokens::list(api).await,
        ("POST", ["skep", "swarm", "tokens"]) => join_tokens::create(api, call.request.into_body()).await,
        ("DELETE", ["skep", "swarm", "tokens", id]) => join_tokens::remove(api, id).await,
        ("POST", ["skep", "backup" | "restore" | "reconnect", ..]) => {
            swarm_backup::handle(api, &segments[1..], call.request.into_body()).await
        }
        ("POST", ["skep", "import"]) => object_import::propose(api, call.request.into_body()).await,
        ("GET", ["skep", "status"]) => ok(&api.daemon.status().await),
        ("GET", ["skep", "node", "floating-ips"]) => ok(&api.daemon.floating_ips()),
        ("GET", ["skep", "node", "stats"]) => ok_or_not_found(api.daemon.measure().await),
        ("GET", ["skep", "dns", "status"]) => ok_or_not_found(api.daemon.dns_status().await),
        ("GET", ["skep", "inventory", names]) => ok_or_not_found(api.daemon.inventory(names).await),
        ("POST", ["skep", "shutdown"]) => {
            api.daemon.notify_docker_stop();
            ok(&EmptyResponse {})
        }
        ("GET" | "POST", ["skep", rest @ ..]) => ok_encoded(api.daemon.respond(method.as_str(), rest).await?),
        (_, ["networks", ..]) => networks::handle(api, method.as_str(), &segments, call, &query).await,
        (_, ["volumes", ..]) => volumes::handle(api, method.as_str(), &segments, call, &query).await,
        (_, ["containers", ..]) => containers::handle(api, method.as_str(), &segments, call, &query).await,
        (_, ["exec", id, ..]) => remote_containers::exec(api, id, call).await,
        _ => proxy_request(api, call).await,
    }
}

/// Whether only Skep can serve this path, because the Docker Engine knows nothing about the swarm.
pub fn is_swarm_path(target: &str) -> bool {
    let (_, path) = version::split(target);
    let first = path.split(['/', '?']).find(|segment| !segment.is_empty());
    let swarm_prefixes = [
        "swarm", "nodes", "services", "tasks", "secrets", "configs", "skep",
    ];
    first.is_some_and(|first| swarm_prefixes.contains(&first))
}

/// Whether a request changes the swarm. Requests that only concern the Engine do not count, because the
/// Engine must be able to cancel a pull or a build when the client disconnects.
pub fn is_mutation(method: &Method, target: &str) -> bool {
    let (_, path) = version::split(target);
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    let prefix = (segments.next(), segments.next());
    let affects_swarm = match prefix {
        (Some("containers"), Some("create")) => true,
        (Some(first), _) => [
            "swarm", "nodes", "services", "secrets", "configs", "networks", "skep",
        ]
        .contains(&first),
        (None, _) => false,
    };
    affects_swarm && !matches!(*method, Method::GET | Method::HEAD)
}

/// The `/skep/` endpoints that depend on the swarm. Each is the first path segment after `/skep/`.
const SWARM_ENDPOINTS: &[&str] = &[
    "alert",
    "configs",
    "containers",
    "cron",
    "dns",
    "explain",
    "floating-ips",
    "flows",
    "forward",
    "gateway",
    "ingress",
    "moves",
    "networks",
    "node",
    "policy",
    "secrets",
    "services",
    "stack",
    "stats",
    "swarm",
    "ui",
    "upgrade",
    "volume-backups",
    "volumes",
    "watch",
];

/// Whether the request can be served before the node has started: it does not depend on the swarm, or only
/// reports its status.
fn is_served_during_startup(method: &Method, segments: &[&str]) -> bool {
    match segments {
        ["skep", "metrics"] | ["skep", "node", "stats"] => *method == Method::GET,
        ["skep", endpoint, ..] => !SWARM_ENDPOINTS.contains(endpoint),
        ["skep"] | [] => true,
        [first, ..] => matches!(*first, "_ping" | "version"),
    }
}

fn ok_or_not_found(response: Option<impl Serialize>) -> ApiResult {
    ok(&response.ok_or_else(page_not_found)?)
}

async fn route_floating_ips(api: &Api, method: &Method, rest: &[&str], call: ApiRequest) -> ApiResult {
    match (method.as_str(), rest) {
        ("GET", []) => ingress::list(api),
        ("POST", []) => ingress::create(api, call.request.into_body()).await,
        ("DELETE", [address]) => ingress::remove(api, address).await,
        ("POST", [address, "update"]) => ingress::update(api, address, call.request.into_body()).await,
        ("POST", [address, "move"]) => ingress::move_to(api, address, call.request.into_body()).await,
        _ => Err(page_not_found()),
    }
}

async fn route_swarm(
    api: &Arc<Api>,
    method: &str,
    segments: &[&str],
    call: ApiRequest,
    query: &Query,
) -> ApiResult {
    if method == "GET" {
        // Wait until this manager has applied every write that any manager has acknowledged, so that the read
        // sees those writes. This fails if there is no leader.
        require_manager(api.daemon.membership())?.barrier().await?;
    }
    match (method, segments) {
        ("GET", ["swarm"]) => swarm::inspect(api),
        ("POST", ["swarm", "init"]) => swarm::init(api, call.request.into_body()).await,
        ("POST", ["swarm", "join"]) => swarm::join(api, call.request.into_body()).await,
        ("POST", ["swarm", "leave"]) => swarm::leave(api, query).await,
        ("POST", ["swarm", "update"]) => swarm::update(api, call.request.into_body(), query).await,
        ("GET", ["swarm", "unlockkey"]) => swarm::unlock_key(api),
        ("POST", ["swarm", "unlock"]) => swarm::unlock(api, call.request.into_body()).await,
        ("GET", ["nodes"]) => nodes::list(
            api,
            query,
            nodes::ClientKind::from_headers(call.request.headers()),
        ),
        ("GET", ["nodes", id]) => {
            nodes::inspect(api, id, nodes::ClientKind::from_headers(call.request.headers())).await
        }
        ("POST", ["nodes", id, "update"]) => nodes::update(api, id, call.request.into_body(), query).await,
        ("DELETE", ["nodes", id]) => nodes::remove(api, id, query).await,
        ("GET", ["services"]) => services::list(api, call.version, query),
        ("POST", ["services", "create"]) => services::create(api, call.version, call.request).await,
        ("GET", ["services", id]) => services::inspect(api, id, query).await,
        ("POST", ["services", id, "update"]) => {
            services::update(api, id, call.version, call.request, query).await
        }
        ("DELETE", ["services", id]) => services::remove(api, id).await,
        ("GET", ["services", id, "logs"]) => logs::service(api, id, call.version, query).await,
        ("GET", ["tasks"]) => tasks::list(api, query),
        ("GET", ["tasks", id]) => tasks::inspect(api, id).await,
        ("GET", ["tasks", id, "logs"]) => logs::task(api, id, call.version, query).await,
        (_, ["secrets", rest @ ..]) => {
            secrets_configs::handle(api, SecretOrConfigKind::Secret, method, rest, call, query).await
        }
        (_, ["configs", rest @ ..]) => {
            secrets_configs::handle(api, SecretOrConfigKind::Config, method, rest, call, query).await
        }
        _ => Err(page_not_found()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_need_the_manager_wait_for_the_start() {
        for (method, path, is_served) in [
            (Method::GET, "skep/policy", false),
            (Method::POST, "skep/networks/app/isolation", false),
            (Method::GET, "skep/upgrade", false),
            (Method::POST, "skep/metrics", false),
            (Method::GET, "skep/metrics", true),
            (Method::GET, "skep/status", true),
        ] {
            let segments: Vec<&str> = path.split('/').collect();
            assert_eq!(
                is_served_during_startup(&method, &segments),
                is_served,
                "{method} {path}"
            );
        }
    }
}
