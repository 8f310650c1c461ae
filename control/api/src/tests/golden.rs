//! Tests complete responses, as clients receive them.

use serde_json::{Value, json};

use super::{TestServer, manager};

/// Random ids are replaced by what they name.
async fn shown(server: &TestServer, path: &str) -> String {
    let value = server.get(path).await;
    let mut text = serde_json::to_string_pretty(&value).unwrap();
    let state = server.swarm.state();
    for service in state.services.values() {
        text = text.replace(&service.id, &format!("<{}>", service.spec.name));
    }
    for network in state.networks.values() {
        text = text.replace(&network.id, &format!("<{}>", network.spec.name));
    }
    text
}

fn web(network: &str) -> Value {
    json!({
        "Name": "web",
        "Labels": {"com.docker.stack.namespace": "shop"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox:latest",
                "Args": ["httpd", "-f"],
                "Env": null,
                "Mounts": [{"Type": "bind", "Source": "/srv", "Target": "/srv", "ReadOnly": true}],
                "Privileges": {"CredentialSpec": null, "NoNewPrivileges": false},
                "DNSConfig": {},
                "Healthcheck": null,
            },
            "Resources": {"Limits": {}, "Reservations": {"MemoryBytes": 8388608}},
            "RestartPolicy": {"Condition": "on-failure"},
            "Placement": {"Constraints": ["node.role==manager"], "Platforms": [{"Architecture": "amd64", "OS": "linux"}]},
            "Networks": [{"Target": network, "Aliases": ["www"]}],
            "ForceUpdate": 0,
        },
        "Mode": {"Replicated": {"Replicas": 2}},
        "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080}]},
    })
}

#[tokio::test]
async fn a_service_with_network_and_port() {
    let server = manager().await;
    server.network("app").await;
    server.service(web("app")).await;
    insta::assert_snapshot!("service", shown(&server, "/services/web").await);
    insta::assert_snapshot!("tasks", shown(&server, "/tasks").await);
    insta::assert_snapshot!("networks", shown(&server, "/networks").await);
    insta::assert_snapshot!("network", shown(&server, "/networks/app?verbose=true").await);
}

#[tokio::test]
async fn a_service_of_an_image_only() {
    let server = manager().await;
    server
        .service(json!({"Name": "bare", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}}))
        .await;
    insta::assert_snapshot!("bare", shown(&server, "/services/bare").await);
    insta::assert_snapshot!(
        "bare_with_defaults",
        shown(&server, "/services/bare?insertDefaults=true").await
    );
}

#[tokio::test]
async fn the_swarm_itself() {
    let server = manager().await;
    insta::assert_snapshot!("nodes", shown(&server, "/nodes").await);
    insta::assert_snapshot!("swarm", shown(&server, "/swarm").await);
    insta::assert_snapshot!("info", shown(&server, "/info").await);
    let version = shown(&server, "/v1.24/version").await;
    let own = concat!('"', env!("CARGO_PKG_VERSION"), '"');
    insta::assert_snapshot!("version", version.replace(own, "\"<version>\""));
}
