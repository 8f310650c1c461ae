//! Rewrites the JSON of `docker run`, `create` and `network connect` for overlay networks. Reads the
//! networks, aliases and fixed addresses (`--ip`), and inserts the address that the swarm chose. Also
//! replaces a mount of `/var/run/docker.sock` with Skep's socket (label `skep.docker-socket`).

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use skep_model::docker_socket::Sockets;
use skep_model::{AttachmentId, container_routers, docker_socket};

use crate::daemon::Addresses;

/// The label that every task container has.
pub const TASK_LABEL: &str = "com.docker.swarm.task.id";
/// The start of a MAC address that is derived from an IPv4 address.
const DERIVED_MAC_PREFIX: &str = "02:42:";

/// A network endpoint named in a create request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointRequest {
    /// The network's name or id, as the client wrote it.
    pub network: String,
    pub aliases: Vec<String>,
    /// The container's links (`--link NAME:ALIAS`), as a map from ALIAS to NAME.
    pub links: BTreeMap<String, String>,
    /// The static addresses that the client requested.
    pub addresses: Addresses,
}

/// The attachment that the swarm granted for a requested endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewAttachment {
    pub request: EndpointRequest,
    pub id: AttachmentId,
    /// The assigned addresses, without prefix lengths.
    pub addresses: Addresses,
    pub engine_id: String,
    /// The name of both the overlay and its local network.
    pub name: String,
}

/// Whether this is one of the Engine's built-in network modes, and thus never an overlay.
pub fn is_predefined(network: &str) -> bool {
    matches!(network, "" | "default" | "bridge" | "host" | "none" | "nat")
        || network.starts_with("container:")
}

/// Normalizes the letter case of the fields that this module reads from a create body. Docker accepts any
/// case, because Go matches field names case-insensitively.
pub fn normalize_create_keys(body: &mut Value) {
    normalize_keys(
        Some(body),
        &["HostConfig", "Hostname", "Labels", "NetworkingConfig"],
    );
    normalize_keys(
        body.get_mut("HostConfig"),
        &["Binds", "Dns", "Mounts", "NetworkMode"],
    );
    normalize_keys(body.get_mut("NetworkingConfig"), &["EndpointsConfig"]);
    let endpoints = body.pointer_mut("/NetworkingConfig/EndpointsConfig");
    let endpoints = endpoints.and_then(Value::as_object_mut);
    endpoints
        .into_iter()
        .flat_map(Map::values_mut)
        .for_each(normalize_endpoint_keys);
}

/// Like [`normalize_create_keys`], but for the body of `/networks/{id}/connect`.
pub fn normalize_connect_keys(body: &mut Value) {
    normalize_keys(Some(body), &["Container", "EndpointConfig"]);
    body.get_mut("EndpointConfig").map(normalize_endpoint_keys);
}

fn normalize_endpoint_keys(endpoint: &mut Value) {
    normalize_keys(
        Some(endpoint),
        &["Aliases", "IPAMConfig", "Links", "MacAddress", "NetworkID"],
    );
    normalize_keys(endpoint.get_mut("IPAMConfig"), &["IPv4Address", "IPv6Address"]);
}

fn normalize_keys(value: Option<&mut Value>, names: &[&str]) {
    let Some(Value::Object(members)) = value else {
        return;
    };
    for name in names
        .iter()
        .filter(|name| !members.contains_key(**name))
        .collect::<Vec<_>>()
    {
        let given = members
            .keys()
            .find(|given| given.eq_ignore_ascii_case(name))
            .cloned();
        if let Some(value) = given.and_then(|given| members.remove(&given)) {
            members.insert((*name).to_string(), value);
        }
    }
}

fn is_object_or_absent(value: &Value) -> bool {
    value.is_object() || value.is_null()
}

fn is_endpoint(value: &Value) -> bool {
    is_object_or_absent(value) && is_object_or_absent(&value["IPAMConfig"])
}

/// Checks the JSON types of the fields that Skep reads or writes in a create body. Without this check, Skep
/// would overwrite a field that has the wrong type.
pub fn is_create_body(body: &Value) -> bool {
    let networking = &body["NetworkingConfig"];
    let endpoints = &networking["EndpointsConfig"];
    is_object_or_absent(body)
        && [&body["HostConfig"], networking, endpoints]
            .into_iter()
            .all(is_object_or_absent)
        && endpoints
            .as_object()
            .is_none_or(|all| all.values().all(is_endpoint))
}

/// Like [`is_create_body`], but for the body of `/networks/{id}/connect`.
pub fn is_connect_body(body: &Value) -> bool {
    let name = &body["Container"];
    body.is_object() && (name.is_string() || name.is_null()) && is_endpoint(&body["EndpointConfig"])
}

/// Returns the networks in a create body that might be overlays. The network of `NetworkMode` comes first.
pub fn endpoint_requests(body: &Value) -> Vec<EndpointRequest> {
    let mode = body
        .pointer("/HostConfig/NetworkMode")
        .and_then(Value::as_str)
        .unwrap_or("");
    let endpoints = body
        .pointer("/NetworkingConfig/EndpointsConfig")
        .and_then(Value::as_object);
    let mut requests: Vec<EndpointRequest> = endpoints
        .into_iter()
        .flatten()
        .map(|(network, endpoint)| parse_endpoint_request(network, endpoint))
        .collect();
    match requests.iter().position(|request| request.network == mode) {
        Some(at) => requests.swap(0, at),
        None => requests.insert(0, parse_endpoint_request(mode, &Value::Null)),
    }
    requests.retain(|request| !is_predefined(&request.network));
    for request in &mut requests {
        request.addresses.sources = sources(body);
        request.addresses.name_servers = name_servers(body);
    }
    requests
}

/// Returns the container's label `skep.network.sources`: the additional source addresses that it may use.
/// `config` is the body of a create request, or the field `Config` of an inspected container.
pub fn sources(config: &Value) -> Option<String> {
    config["Labels"][container_routers::LABEL]
        .as_str()
        .map(str::to_string)
}

/// Returns the name servers (`--dns`) in the body of a create request, or of an inspected container.
pub fn name_servers(container: &Value) -> Vec<String> {
    let servers = container["HostConfig"]["Dns"].as_array().into_iter().flatten();
    servers.filter_map(Value::as_str).map(str::to_string).collect()
}

pub fn parse_endpoint_request(network: &str, endpoint: &Value) -> EndpointRequest {
    let aliases = endpoint["Aliases"].as_array().into_iter().flatten();
    let fixed = |key: &str| endpoint["IPAMConfig"][key].as_str().unwrap_or("").to_string();
    EndpointRequest {
        network: network.to_string(),
        aliases: aliases.filter_map(Value::as_str).map(str::to_string).collect(),
        links: links(&endpoint["Links"]),
        addresses: Addresses {
            v4: fixed("IPv4Address"),
            v6: fixed("IPv6Address"),
            ..Addresses::default()
        },
    }
}

/// Parses a container's links. A link is `NAME:ALIAS`, or `/NAME:/CONTAINER/ALIAS` if a tool copied it from
/// `docker inspect`. A link without an alias is ignored.
fn links(list: &Value) -> BTreeMap<String, String> {
    let parse = |link: &Value| {
        let (name, alias) = link.as_str()?.split_once(':')?;
        let alias = alias.rsplit('/').next()?;
        Some((alias.to_string(), name.trim_start_matches('/').to_string()))
    };
    list.as_array().into_iter().flatten().filter_map(parse).collect()
}

/// The names that a container has on all its networks. `config` is the body of a create request, or the field
/// `Config` of an inspected container. The first is `name`, even if it is empty: a rename replaces it.
pub fn names(name: &str, config: &Value) -> Vec<String> {
    let hostname = config["Hostname"].as_str().unwrap_or("");
    let mut names = vec![name.to_string()];
    names.extend((!hostname.is_empty()).then(|| hostname.to_string()));
    names
}

/// Rewrites a create body to use the attachments. Each requested overlay is replaced by its local Docker
/// network, with the assigned addresses as static addresses.
pub fn write_attachments(body: &mut Value, attachments: &[NewAttachment]) {
    for attachment in attachments {
        let host = member_object(body, "HostConfig");
        if host.get("NetworkMode").and_then(Value::as_str) == Some(&attachment.request.network) {
            host.insert(
                "NetworkMode".to_string(),
                Value::String(attachment.engine_id.clone()),
            );
        }
        let networking = member_object(body, "NetworkingConfig");
        let endpoints = child_object(networking, "EndpointsConfig");
        let mut endpoint = endpoints
            .remove(&attachment.request.network)
            .unwrap_or(Value::Null);
        write_endpoint(&mut endpoint, &attachment.addresses);
        endpoints.insert(attachment.name.clone(), endpoint);
    }
}

/// Prepares an endpoint on an overlay for the Engine, with these static addresses.
///
/// A tool may have copied the endpoint from `docker inspect`. Its `NetworkID` is then the swarm's, which the
/// Engine does not know. Its MAC address belongs to the old container's address.
pub fn write_endpoint(endpoint: &mut Value, addresses: &Addresses) {
    let endpoint = ensure_object(endpoint);
    endpoint.remove("NetworkID");
    let mac = endpoint.get("MacAddress").and_then(Value::as_str);
    if mac.is_some_and(|mac| mac.starts_with(DERIVED_MAC_PREFIX)) {
        endpoint.remove("MacAddress");
    }
    let fixed = child_object(endpoint, "IPAMConfig");
    for (key, address) in [("IPv4Address", &addresses.v4), ("IPv6Address", &addresses.v6)] {
        if !address.is_empty() {
            fixed.insert(key.to_string(), Value::String(address.clone()));
        }
    }
}

/// Removes all endpoints but one from a create body, and returns the removed ones. Engines below API 1.44
/// accept only one endpoint in a create request. Keeps the endpoint of `NetworkMode`, or else the first
/// endpoint.
pub fn split_endpoints(body: &mut Value, mode_names: &[&str]) -> Vec<(String, Value)> {
    let given = body.pointer("/NetworkingConfig/EndpointsConfig");
    if given
        .and_then(Value::as_object)
        .is_none_or(|given| given.len() < 2)
    {
        return Vec::new();
    }
    let endpoints = child_object(member_object(body, "NetworkingConfig"), "EndpointsConfig");
    let keep = endpoints
        .keys()
        .find(|name| mode_names.contains(&name.as_str()))
        .or_else(|| endpoints.keys().next())
        .cloned();
    let (retained, rest): (Vec<_>, Vec<_>) = std::mem::take(endpoints)
        .into_iter()
        .partition(|(name, _)| Some(name) == keep.as_ref());
    endpoints.extend(retained);
    rest
}

/// In a create body, replaces the source of each bind mount of Docker's socket. `sockets` chooses the new
/// source from the label `skep.docker-socket`. Returns whether any mount was changed.
pub fn redirect_socket(body: &mut Value, sockets: &Sockets) -> bool {
    let label = body["Labels"][docker_socket::LABEL].as_str().map(str::to_string);
    let replacement = |source: &str| sockets.replacement_for(source, label.as_deref());
    let mut changed = false;
    for bind in array_mut(body, "/HostConfig/Binds") {
        let (source, rest) = bind
            .as_str()
            .and_then(|text| text.split_once(':'))
            .unwrap_or_default();
        if let Some(socket) = replacement(source) {
            *bind = Value::String(format!("{socket}:{rest}"));
            changed = true;
        }
    }
    for mount in array_mut(body, "/HostConfig/Mounts")
        .iter_mut()
        .filter(|mount| mount["Type"] == "bind")
    {
        if let Some(socket) = mount["Source"].as_str().and_then(replacement) {
            mount["Source"] = Value::String(socket.to_string());
            changed = true;
        }
    }
    changed
}

fn array_mut<'a>(body: &'a mut Value, pointer: &str) -> &'a mut [Value] {
    match body.pointer_mut(pointer) {
        Some(Value::Array(list)) => list,
        _ => &mut [],
    }
}

fn ensure_object(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = Value::Object(Map::new());
    }
    match value {
        Value::Object(members) => members,
        _ => unreachable!("it was made an object above"),
    }
}

fn child_object<'a>(members: &'a mut Map<String, Value>, key: &str) -> &'a mut Map<String, Value> {
    ensure_object(members.entry(key.to_string()).or_insert(Value::Null))
}

fn member_object<'a>(body: &'a mut Value, key: &str) -> &'a mut Map<String, Value> {
    child_object(ensure_object(body), key)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn new_attachment(network: &str, address: &str) -> NewAttachment {
        NewAttachment {
            request: EndpointRequest {
                network: network.to_string(),
                ..EndpointRequest::default()
            },
            id: "a".into(),
            addresses: Addresses {
                v4: address.to_string(),
                ..Addresses::default()
            },
            engine_id: format!("engine-{network}"),
            name: network.to_string(),
        }
    }

    #[test]
    fn parses_endpoint_requests() {
        let body = json!({
            "HostConfig": {"NetworkMode": "app"},
            "NetworkingConfig": {"EndpointsConfig": {
                "abc": {"Aliases": ["x"]},
                "app": {"IPAMConfig": {"IPv4Address": "10.0.1.9"}},
            }},
        });
        let found: Vec<_> = endpoint_requests(&body)
            .into_iter()
            .map(|w| (w.network, w.aliases, w.addresses.v4))
            .collect();
        let expected = [
            ("app".to_string(), vec![], "10.0.1.9".to_string()),
            ("abc".to_string(), vec!["x".to_string()], String::new()),
        ];
        assert_eq!(found, expected);
        assert!(endpoint_requests(&json!({"HostConfig": {"NetworkMode": "host"}})).is_empty());
        assert!(endpoint_requests(&json!({})).is_empty());
    }

    #[test]
    fn rejects_bodies_with_wrong_types() {
        let good = [
            json!({}),
            json!({"HostConfig": null, "NetworkingConfig": {"EndpointsConfig": {"a": null, "b": {"IPAMConfig": {}}}}}),
        ];
        let bad = [
            json!([]),
            json!({"HostConfig": "host"}),
            json!({"NetworkingConfig": []}),
            json!({"NetworkingConfig": {"EndpointsConfig": {"a": 1}}}),
            json!({"NetworkingConfig": {"EndpointsConfig": {"a": {"IPAMConfig": "10.0.0.2"}}}}),
        ];
        assert!(good.iter().all(is_create_body));
        assert!(!bad.iter().any(is_create_body));
        assert!(is_connect_body(&json!({"Container": "a", "EndpointConfig": {}})));
        assert!(is_connect_body(&json!({"EndpointConfig": null})));
        assert!(!is_connect_body(&json!({"Container": {}})));
        assert!(!is_connect_body(
            &json!({"Container": "a", "EndpointConfig": "b"})
        ));
    }

    #[test]
    fn keys_are_case_insensitive() {
        let mut body = json!({
            "hostconfig": {"networkMode": "app"},
            "NetworkingConfig": {"endpointsConfig": {"App": {"ipamconfig": {"ipv4address": "10.0.1.9"}}}},
        });
        normalize_create_keys(&mut body);
        let expected = json!({
            "HostConfig": {"NetworkMode": "app"},
            "NetworkingConfig": {"EndpointsConfig": {"App": {"IPAMConfig": {"IPv4Address": "10.0.1.9"}}}},
        });
        assert_eq!(body, expected);
        let mut body = json!({"container": "a", "endpointconfig": {"aliases": ["b"]}});
        normalize_connect_keys(&mut body);
        assert_eq!(
            body,
            json!({"Container": "a", "EndpointConfig": {"Aliases": ["b"]}})
        );
    }

    #[test]
    fn writes_attachments() {
        let mut body = json!({"HostConfig": {"NetworkMode": "app"}, "NetworkingConfig": null});
        write_attachments(&mut body, &[new_attachment("app", "10.0.1.5")]);
        let expected = json!({
            "HostConfig": {"NetworkMode": "engine-app"},
            "NetworkingConfig": {"EndpointsConfig": {"app": {"IPAMConfig": {"IPv4Address": "10.0.1.5"}}}},
        });
        assert_eq!(body, expected);
    }

    #[test]
    fn endpoints_are_split_for_an_old_engine() {
        let mut body = json!({"NetworkingConfig": {"EndpointsConfig": {"a": {}, "b": {}, "c": {}}}});
        let rest: Vec<_> = split_endpoints(&mut body, &["b"])
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(rest, ["a", "c"]);
        assert_eq!(body["NetworkingConfig"]["EndpointsConfig"], json!({"b": {}}));
    }

    #[test]
    fn the_socket_is_redirected() {
        let make = |labels: Value| {
            json!({
                "Labels": labels,
                "HostConfig": {
                    "Binds": ["/var/run/docker.sock:/var/run/docker.sock:ro", "/srv:/srv"],
                    "Mounts": [{"Type": "bind", "Source": "/run/docker.sock", "Target": "/s"}],
                },
            })
        };
        let mut body = make(json!({}));
        let sockets = Sockets {
            skep: "/run/skep/docker.sock".into(),
            engine: "/var/run/docker.sock".into(),
        };
        assert!(redirect_socket(&mut body, &sockets));
        assert_eq!(
            body["HostConfig"]["Binds"],
            json!(["/run/skep/docker.sock:/var/run/docker.sock:ro", "/srv:/srv"])
        );
        assert_eq!(body["HostConfig"]["Mounts"][0]["Source"], "/run/skep/docker.sock");
        let mut body = make(json!({"skep.docker-socket": "engine"}));
        assert!(!redirect_socket(&mut body, &sockets));
    }
}
