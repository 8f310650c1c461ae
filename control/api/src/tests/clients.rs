//! Tests the API with the requests of other client versions and other tools.

use serde_json::{Value, json};

use super::swarm_stub::DaemonStub;
use super::{inactive, manager};
use crate::core::query::encode;
use crate::daemon::Membership;

fn filters(value: &Value) -> String {
    encode(&value.to_string())
}

#[tokio::test]
async fn one_name_is_one_network() {
    let served = manager().await;
    served
        .engine
        .respond_with("POST /networks/create", 201, json!({"Id": "n1", "Warning": ""}));
    for (version, told) in [("v1.44", json!(true)), ("v1.43", Value::Null)] {
        let body = json!({"Name": "lan", "Driver": "bridge"});
        let path = format!("/{version}/networks/create");
        assert_eq!(served.call("POST", &path, Some(body)).await.0, 201);
        let sent = served.engine.body_of("/networks/create");
        assert_eq!(sent["CheckDuplicate"], told, "{version}");
    }
}

/// With a real Engine and real drivers: `tests/tests/cluster/node_lifecycle/plugins.rs`.
#[tokio::test]
async fn an_installed_plugin_is_not_called_legacy() {
    let served = manager().await;
    let global = json!({"message": "cannot downgrade network scope for weave networks"});
    served.engine.respond_with("POST /networks/create", 403, global);
    served
        .engine
        .respond_with("GET /plugins/weave/json", 200, json!({}));
    let body = json!({"Name": "x", "Driver": "weave", "scope": ""});
    let (status, answer) = served.call("POST", "/networks/create", Some(body)).await;
    let text = "a network of the swarm with the driver of a plugin is not supported by Skep yet";
    assert_eq!((status, &answer["message"]), (501, &json!(text)));
    let sent = served.engine.body_of("/networks/create");
    assert_eq!((&sent["Scope"], &sent["scope"]), (&json!("local"), &Value::Null));
}

#[tokio::test]
async fn a_worker_creates_no_network_for_all_nodes() {
    let served = inactive().await;
    served.daemon.set(Membership::Worker(DaemonStub::member()));
    let global = json!({"message": "cannot downgrade network scope for weave networks"});
    served.engine.respond_with("POST /networks/create", 403, global);
    let text = "Cannot create a multi-host network from a worker node. Please create the network from a manager node.";
    for body in [
        json!({"Name": "x", "Driver": "weave"}),
        json!({"Name": "x", "Driver": "macvlan", "Scope": "swarm"}),
    ] {
        let (status, answer) = served.call("POST", "/networks/create", Some(body)).await;
        assert_eq!((status, &answer["message"]), (403, &json!(text)));
    }
}

#[tokio::test]
async fn the_scope_swarm_needs_a_swarm() {
    let served = inactive().await;
    let body = json!({"Name": "x", "Driver": "macvlan", "Scope": "swarm"});
    let (status, answer) = served.call("POST", "/networks/create", Some(body)).await;
    let text = "cannot create a swarm scoped network when swarm is not active";
    assert_eq!((status, &answer["message"]), (403, &json!(text)));
}

#[tokio::test]
async fn pruning_spares_volumes_with_a_name() {
    let served = manager().await;
    let anonymous = "0a".repeat(32);
    let volume = |name: &str| json!({"Name": name, "Driver": "local", "Labels": null});
    let unused = json!({"Volumes": [volume("data"), volume(&anonymous)], "Warnings": null});
    served.engine.respond_with("GET /volumes", 200, unused);
    let path = format!("DELETE /volumes/{anonymous}");
    served.engine.respond_with(&path, 204, Value::Null);
    let pruned = json!({"VolumesDeleted": ["data"], "SpaceReclaimed": 7});
    served
        .engine
        .respond_with("POST /volumes/prune", 200, pruned.clone());
    let (status, answer) = served.call("POST", "/v1.44/volumes/prune", None).await;
    assert_eq!((status, &answer["VolumesDeleted"]), (200, &json!([anonymous])));
    let asked = served.engine.requests();
    let touched = |line: &String| line.starts_with("DELETE /volumes/data") || line.contains("prune");
    assert!(!asked.iter().any(touched), "{asked:?}");
    // Newer clients must ask for named volumes explicitly. Older clients know no difference, and prune both
    // kinds.
    let all = format!(
        "/v1.44/volumes/prune?filters={}",
        filters(&json!({"all": ["true"]}))
    );
    for path in [all.as_str(), "/v1.41/volumes/prune"] {
        assert_eq!(served.call("POST", path, None).await, (200, pruned.clone()));
    }
    let asked = served.engine.requests();
    assert!(
        asked.iter().all(|line| !line.contains("all")),
        "the Engine knows no such filter: {asked:?}"
    );
    let cluster = json!({"Name": "v", "ClusterVolumeSpec": {}});
    assert_eq!(served.call("POST", "/volumes/create", Some(cluster)).await.0, 501);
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
    let (status, answer) = server.call("POST", &path(&json!(["24h"])), None).await;
    let deleted = answer["NetworksDeleted"].as_array().unwrap();
    assert!(
        status == 200 && deleted.contains(&json!("old")) && !deleted.contains(&json!("young")),
        "{answer}"
    );
    for wrong in [json!(["yesterday"]), json!(["1h", "2h"])] {
        assert_eq!(server.call("POST", &path(&wrong), None).await.0, 400);
    }
}

#[tokio::test]
async fn tasks_are_told_from_other_containers() {
    let server = manager().await;
    let task = json!({"Id": "t", "Labels": {"com.docker.swarm.task.id": "x"}});
    let plain = |id: &str| json!({"Id": id, "Labels": {}});
    let containers = json!([plain("a"), task, plain("b")]);
    server
        .engine
        .respond_with("GET /containers/json", 200, containers);
    let path = format!(
        "/containers/json?limit=1&filters={}",
        filters(&json!({"is-task": ["false"]}))
    );
    assert_eq!(server.get(&path).await, json!([plain("a")]));
    let asked = server.engine.requests();
    assert!(asked.last().unwrap().contains("all=1"), "{asked:?}");
    let path = format!(
        "/containers/json?filters={}",
        filters(&json!({"is-task": {"true": true}, "name": ["web"]}))
    );
    server.get(&path).await;
    let wanted = filters(&json!({"label": ["com.docker.swarm.task.id"], "name": ["web"]}));
    let asked = server.engine.requests();
    assert!(asked.last().unwrap().contains(&wanted), "{asked:?}");
}

/// Compose names all of a container's networks at once.
#[tokio::test]
async fn a_container_on_several_local_networks_is_made_by_an_old_engine() {
    let served = manager().await;
    served.engine.respond_with("GET /networks/front", 200, json!({}));
    served.engine.respond_with("GET /networks/back", 200, json!({}));
    served
        .engine
        .respond_with("POST /containers/create", 201, json!({"Id": "c1"}));
    served.engine.respond_with("/connect", 200, Value::Null);
    let body = json!({
        "Image": "busybox",
        "HostConfig": {"NetworkMode": "front"},
        "NetworkingConfig": {"EndpointsConfig": {
            "back": {"Aliases": ["db"]}, "front": {"MacAddress": "02:00:00:00:00:01"},
        }},
    });
    let (status, answer) = served.call("POST", "/v1.44/containers/create", Some(body)).await;
    assert_eq!((status, &answer["Id"]), (201, &json!("c1")));
    let sent = served.engine.body_of("/containers/create");
    assert_eq!(sent["MacAddress"], "02:00:00:00:00:01");
    let endpoints = sent["NetworkingConfig"]["EndpointsConfig"].as_object().unwrap();
    assert_eq!(endpoints.keys().collect::<Vec<_>>(), ["front"]);
    let connected = served.engine.body_of("/networks/back/connect");
    assert_eq!(
        connected,
        json!({"Container": "c1", "EndpointConfig": {"Aliases": ["db"]}})
    );
}

#[tokio::test]
async fn services_are_on_the_host_network_by_its_id() {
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
async fn what_was_asked_for_is_found_again() {
    let served = manager().await;
    let swarm = served.get("/swarm").await;
    let mut spec = swarm["Spec"].clone();
    (spec["Raft"]["ElectionTick"], spec["Raft"]["HeartbeatTick"]) = (json!(5), json!(2));
    let path = format!("/swarm/update?version={}", swarm["Version"]["Index"]);
    assert_eq!(served.call("POST", &path, Some(spec.clone())).await.0, 200);
    assert_eq!(served.get("/swarm").await["Spec"], spec);

    let body =
        json!({"Name": "app", "Driver": "overlay", "IPAM": {"Driver": "default", "Options": {"foo": "bar"}}});
    assert_eq!(served.call("POST", "/networks/create", Some(body)).await.0, 201);
    let network = served.get("/networks/app").await;
    assert_eq!(network["IPAM"]["Options"], json!({"foo": "bar"}));

    let resources =
        json!({"Reservations": {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}}]}});
    let spread =
        json!([{"Spread": {"SpreadDescriptor": "node.id"}}, {"Spread": {"SpreadDescriptor": "zone"}}]);
    let body = json!({"Name": "web", "TaskTemplate": {
        "ContainerSpec": {"Image": "busybox"}, "Resources": resources, "Placement": {"Preferences": spread},
    }});
    let (status, answer) = served.call("POST", "/services/create", Some(body)).await;
    assert_eq!(status, 201, "{answer}");
    let warnings = answer["Warnings"].as_array().unwrap();
    assert_eq!(warnings.len(), 1, "{answer}");
    assert!(
        warnings[0]
            .as_str()
            .unwrap()
            .contains("spread=zone has no effect")
    );
    let task = &served.get("/services/web").await["Spec"]["TaskTemplate"];
    assert_eq!(
        (&task["Resources"], &task["Placement"]["Preferences"]),
        (&resources, &spread)
    );
}
