//! Tests the API with the requests of other client versions and other tools.

use serde_json::{Value, json};

use super::daemon_stub::DaemonStub;
use super::{inactive, manager};
use crate::core::query::encode;
use crate::daemon::Membership;

fn filters(value: &Value) -> String {
    encode(&value.to_string())
}

#[tokio::test]
async fn network_names_are_unique() {
    let server = manager().await;
    server
        .engine
        .respond_with("POST /networks/create", 201, json!({"Id": "n1", "Warning": ""}));
    for (version, check_duplicate) in [("v1.44", json!(true)), ("v1.43", Value::Null)] {
        let body = json!({"Name": "lan", "Driver": "bridge"});
        let path = format!("/{version}/networks/create");
        assert_eq!(server.call("POST", &path, Some(body)).await.0, 201);
        let sent = server.engine.body_of("/networks/create");
        assert_eq!(sent["CheckDuplicate"], check_duplicate, "{version}");
    }
}

/// With a real Engine and real drivers: `tests/tests/cluster/node_lifecycle/plugins.rs`.
#[tokio::test]
async fn an_installed_plugin_is_not_called_legacy() {
    let server = manager().await;
    let global = json!({"message": "cannot downgrade network scope for weave networks"});
    server.engine.respond_with("POST /networks/create", 403, global);
    server
        .engine
        .respond_with("GET /plugins/weave/json", 200, json!({}));
    let body = json!({"Name": "x", "Driver": "weave", "scope": ""});
    let (status, response) = server.call("POST", "/networks/create", Some(body)).await;
    let text = "a network of the swarm with the driver of a plugin is not supported by Skep yet";
    assert_eq!((status, &response["message"]), (501, &json!(text)));
    let sent = server.engine.body_of("/networks/create");
    assert_eq!((&sent["Scope"], &sent["scope"]), (&json!("local"), &Value::Null));
}

#[tokio::test]
async fn worker_cannot_create_swarm_network() {
    let server = inactive().await;
    server.daemon.set(Membership::Worker(DaemonStub::member()));
    let global = json!({"message": "cannot downgrade network scope for weave networks"});
    server.engine.respond_with("POST /networks/create", 403, global);
    let text = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";
    for body in [
        json!({"Name": "x", "Driver": "weave"}),
        json!({"Name": "x", "Driver": "macvlan", "Scope": "swarm"}),
    ] {
        let (status, response) = server.call("POST", "/networks/create", Some(body)).await;
        assert_eq!((status, &response["message"]), (403, &json!(text)));
    }
}

#[tokio::test]
async fn swarm_scope_requires_swarm() {
    let server = inactive().await;
    let body = json!({"Name": "x", "Driver": "macvlan", "Scope": "swarm"});
    let (status, response) = server.call("POST", "/networks/create", Some(body)).await;
    let text = "cannot create a swarm scoped network when swarm is not active";
    assert_eq!((status, &response["message"]), (403, &json!(text)));
}

#[tokio::test]
async fn prune_keeps_named_volumes() {
    let server = manager().await;
    let anonymous = "0a".repeat(32);
    let volume = |name: &str| json!({"Name": name, "Driver": "local", "Labels": null});
    let unused = json!({"Volumes": [volume("data"), volume(&anonymous)], "Warnings": null});
    server.engine.respond_with("GET /volumes", 200, unused);
    let path = format!("DELETE /volumes/{anonymous}");
    server.engine.respond_with(&path, 204, Value::Null);
    let pruned = json!({"VolumesDeleted": ["data"], "SpaceReclaimed": 7});
    server
        .engine
        .respond_with("POST /volumes/prune", 200, pruned.clone());
    let (status, response) = server.call("POST", "/v1.44/volumes/prune", None).await;
    assert_eq!((status, &response["VolumesDeleted"]), (200, &json!([anonymous])));
    let requests = server.engine.requests();
    let touched = |line: &String| line.starts_with("DELETE /volumes/data") || line.contains("prune");
    assert!(!requests.iter().any(touched), "{requests:?}");
    // Newer clients must request named volumes explicitly. Older clients know no difference, and prune both
    // kinds.
    let all = format!(
        "/v1.44/volumes/prune?filters={}",
        filters(&json!({"all": ["true"]}))
    );
    for path in [all.as_str(), "/v1.41/volumes/prune"] {
        assert_eq!(server.call("POST", path, None).await, (200, pruned.clone()));
    }
    let requests = server.engine.requests();
    assert!(
        requests.iter().all(|line| !line.contains("all")),
        "the Engine knows no such filter: {requests:?}"
    );
    let cluster = json!({"Name": "v", "ClusterVolumeSpec": {}});
    assert_eq!(server.call("POST", "/volumes/create", Some(cluster)).await.0, 501);
}

/// With real Engines and a real worker: `tests/tests/cluster/volumes/prune.rs`.
#[tokio::test]
async fn prune_spares_the_volumes_of_services() {
    let server = manager().await;
    let (rescued, anonymous) = ("0a".repeat(32), "0b".repeat(32));
    let mount = |name: &str| json!({"Type": "volume", "Source": name, "Target": format!("/{name}")});
    let container = json!({"Image": "example.com/db", "Mounts": [mount("db"), mount(&rescued)]});
    let mode = json!({"Replicated": {"Replicas": 0}});
    let spec = json!({"Name": "db", "Mode": mode, "TaskTemplate": {"ContainerSpec": container}});
    server.service(spec).await;
    let volumes = json!([
        {"Name": rescued, "Driver": "local"},
        {"Name": anonymous, "Driver": "local"},
        {"Name": "db", "Driver": "local", "Labels": {"tier": "x"}},
        {"Name": "labelled", "Driver": "local", "Labels": {"tier": "x"}},
        {"Name": "nfs", "Driver": "local", "Options": {"type": "nfs"}},
        {"Name": "plugin", "Driver": "rclone"},
    ]);
    for volume in volumes.as_array().unwrap() {
        let request = format!("DELETE /volumes/{}", volume["Name"].as_str().unwrap());
        server.engine.respond_with(&request, 204, Value::Null);
    }
    server
        .engine
        .respond_with("GET /volumes", 200, json!({"Volumes": volumes}));
    let prune = async |version: &str, selected: Value| {
        let path = format!("/{version}/volumes/prune?filters={}", filters(&selected));
        let (status, response) = server.call("POST", &path, None).await;
        (status, response["VolumesDeleted"].clone())
    };
    for (version, selected, expected) in [
        ("v1.44", json!({}), json!([anonymous])),
        ("v1.41", json!({}), json!([anonymous, "labelled"])),
        ("v1.44", json!({"all": ["true"]}), json!([anonymous, "labelled"])),
        (
            "v1.44",
            json!({"all": ["1"], "label": ["tier=x"]}),
            json!(["labelled"]),
        ),
        ("v1.41", json!({"label!": ["tier"]}), json!([anonymous])),
    ] {
        assert_eq!(prune(version, selected).await, (200, expected));
    }
    assert_eq!(prune("v1.44", json!({"all": ["maybe"]})).await.0, 400);
    assert_eq!(prune("v1.44", json!({"until": ["1h"]})).await.0, 400);

    // The stub's worker reaches no manager.
    server.daemon.set(Membership::Worker(DaemonStub::member()));
    let deletions = || server.engine.requests().concat().matches("DELETE").count();
    let before = deletions();
    assert_eq!(prune("v1.41", json!({})).await.0, 503);
    assert_eq!(deletions(), before);
    assert_eq!(prune("v1.44", json!({})).await.0, 200);
}

#[tokio::test]
async fn networks_are_pruned_by_age() {
    let server = manager().await;
    server.network("app").await;
    let network = |id: &str, created: &str| json!({"Id": id, "Name": id, "Created": created, "Labels": {}});
    let young = jiff::Timestamp::now().to_string();
    let unused = json!([network("old", "2020-01-01T00:00:00Z"), network("young", &young)]);
    server.engine.respond_with("GET /networks", 200, unused);
    server
        .engine
        .respond_with("DELETE /networks/old", 204, Value::Null);
    let path = |until: &Value| format!("/networks/prune?filters={}", filters(&json!({"until": until})));
    let (status, response) = server.call("POST", &path(&json!(["24h"])), None).await;
    let deleted = response["NetworksDeleted"].as_array().unwrap();
    assert!(
        status == 200 && deleted.contains(&json!("old")) && !deleted.contains(&json!("young")),
        "{response}"
    );
    for wrong in [json!(["yesterday"]), json!(["1h", "2h"])] {
        assert_eq!(server.call("POST", &path(&wrong), None).await.0, 400);
    }
}

#[tokio::test]
async fn is_task_filter_selects_task_containers() {
    let server = manager().await;
    let task = json!({"Id": "t", "Labels": {"com.docker.swarm.task.id": "x"}});
    let plain = |id: &str| json!({"Id": id, "Labels": {}});
    let committed = json!({"Id": "c", "Labels": {"com.docker.swarm.task.id": ""}});
    let containers = json!([plain("a"), task, committed]);
    server
        .engine
        .respond_with("GET /containers/json", 200, containers);
    let path = format!(
        "/containers/json?limit=1&filters={}",
        filters(&json!({"is-task": ["false"]}))
    );
    assert_eq!(server.get(&path).await, json!([plain("a")]));
    let requests = server.engine.requests();
    assert!(requests.last().unwrap().contains("all=1"), "{requests:?}");
    let path = format!(
        "/containers/json?filters={}",
        filters(&json!({"is-task": {"true": true}, "name": ["web"]}))
    );
    assert_eq!(server.get(&path).await, json!([task]));
    let wanted = filters(&json!({"name": ["web"]}));
    let requests = server.engine.requests();
    assert!(requests.last().unwrap().contains(&wanted), "{requests:?}");
}

/// Compose names all of a container's networks at once.
#[tokio::test]
async fn creates_multi_network_container_on_old_engine() {
    let server = manager().await;
    server.engine.respond_with("GET /networks/front", 200, json!({}));
    server.engine.respond_with("GET /networks/back", 200, json!({}));
    server
        .engine
        .respond_with("POST /containers/create", 201, json!({"Id": "c1"}));
    server.engine.respond_with("/connect", 200, Value::Null);
    let body = json!({
        "Image": "busybox",
        "HostConfig": {"NetworkMode": "front"},
        "NetworkingConfig": {"EndpointsConfig": {
            "back": {"Aliases": ["db"]}, "front": {"MacAddress": "02:00:00:00:00:01"},
        }},
    });
    let (status, response) = server.call("POST", "/v1.44/containers/create", Some(body)).await;
    assert_eq!((status, &response["Id"]), (201, &json!("c1")));
    let sent = server.engine.body_of("/containers/create");
    assert_eq!(sent["MacAddress"], "02:00:00:00:00:01");
    let endpoints = sent["NetworkingConfig"]["EndpointsConfig"].as_object().unwrap();
    assert_eq!(endpoints.keys().collect::<Vec<_>>(), ["front"]);
    let connected = server.engine.body_of("/networks/back/connect");
    assert_eq!(
        connected,
        json!({"Container": "c1", "EndpointConfig": {"Aliases": ["db"]}})
    );
}

#[tokio::test]
async fn services_reference_host_network_by_id() {
    let server = manager().await;
    let id = "f".repeat(64);
    server
        .engine
        .respond_with(&format!("GET /networks/{id}"), 200, json!({"Name": "host"}));
    server
        .service(json!({
            "Name": "agent",
            "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}, "Networks": [{"Target": id}]},
        }))
        .await;
    let service = server.get("/services/agent").await;
    let target = &service["Spec"]["TaskTemplate"]["Networks"][0]["Target"];
    assert_eq!(target, "000000000000000000000host");
}

#[tokio::test]
async fn requested_settings_appear_in_inspect() {
    let server = manager().await;
    let swarm = server.get("/swarm").await;
    let mut spec = swarm["Spec"].clone();
    (spec["Raft"]["ElectionTick"], spec["Raft"]["HeartbeatTick"]) = (json!(5), json!(2));
    let path = format!("/swarm/update?version={}", swarm["Version"]["Index"]);
    assert_eq!(server.call("POST", &path, Some(spec.clone())).await.0, 200);
    assert_eq!(server.get("/swarm").await["Spec"], spec);

    let body =
        json!({"Name": "app", "Driver": "overlay", "IPAM": {"Driver": "default", "Options": {"foo": "bar"}}});
    assert_eq!(server.call("POST", "/networks/create", Some(body)).await.0, 201);
    let network = server.get("/networks/app").await;
    assert_eq!(network["IPAM"]["Options"], json!({"foo": "bar"}));

    let resources =
        json!({"Reservations": {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]}});
    let spread =
        json!([{"Spread": {"SpreadDescriptor": "node.id"}}, {"Spread": {"SpreadDescriptor": "zone"}}]);
    let body = json!({"Name": "web", "TaskTemplate": {
        "ContainerSpec": {"Image": "busybox"}, "Resources": resources, "Placement": {"Preferences": spread},
    }});
    let (status, response) = server.call("POST", "/services/create", Some(body)).await;
    assert_eq!(status, 201, "{response}");
    let warnings = response["Warnings"].as_array().unwrap();
    assert_eq!(warnings.len(), 1, "{response}");
    assert!(
        warnings[0]
            .as_str()
            .unwrap()
            .contains("spread=zone has no effect")
    );
    let task = &server.get("/services/web").await["Spec"]["TaskTemplate"];
    assert_eq!(
        (&task["Resources"], &task["Placement"]["Preferences"]),
        (&resources, &spread)
    );
}
