//! Tests complete responses, as clients receive them.

use serde_json::{Value, json};

use super::{TestServer, manager};

/// Random ids are replaced by what they name.
async fn render(server: &TestServer, path: &str) -> String {
    let value = server.get(path).await;
    let mut text = serde_json::to_string_pretty(&value).unwrap();
    let state = server.swarm.state();
    for service in state.services.values() {
        text = text.replace(service.id.as_str(), &format!("<{}>", service.spec.name));
    }
    for network in state.networks.values() {
        text = text.replace(network.id.as_str(), &format!("<{}>", network.spec.name));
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
    insta::assert_snapshot!("service", render(&server, "/services/web").await);
    insta::assert_snapshot!("tasks", render(&server, "/tasks").await);
    insta::assert_snapshot!("networks", render(&server, "/networks").await);
    insta::assert_snapshot!("network", render(&server, "/networks/app?verbose=true").await);
}

#[tokio::test]
async fn minimal_service() {
    let server = manager().await;
    server
        .service(json!({"Name": "bare", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}}))
        .await;
    insta::assert_snapshot!("bare", render(&server, "/services/bare").await);
    insta::assert_snapshot!(
        "bare_with_defaults",
        render(&server, "/services/bare?insertDefaults=true").await
    );
}

#[tokio::test]
async fn swarm_nodes_info_and_version() {
    let server = manager().await;
    insta::assert_snapshot!("nodes", render(&server, "/nodes").await);
    insta::assert_snapshot!("swarm", render(&server, "/swarm").await);
    insta::assert_snapshot!("info", render(&server, "/info").await);
    let version = render(&server, "/v1.24/version").await;
    let own = format!("\"{}\"", skep_common::version::get());
    insta::assert_snapshot!("version", version.replace(&own, "\"<version>\""));
}
