//! Tests which requests are forwarded to the Engine, and what is changed on the way.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, Request, StatusCode};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::daemon_stub::engine_id;
use super::{inactive, manager};
use crate::response::{empty_body, full_body};

const TIMEOUT: Duration = Duration::from_secs(10);

#[skep_sim_kernel::test]
async fn the_version_is_mapped_and_bodies_stream() {
    let server = inactive().await;
    let request = Request::post("/v1.53/build?t=a%2Fb")
        .header("Host", "docker")
        .body(full_body(Bytes::from(vec![7; 3 << 20])))
        .unwrap();
    let response = server.client.send(request).await.unwrap();
    assert_eq!(response.headers()["X-Engine"], "yes");
    assert_eq!(response.headers()["Api-Version"], "1.44");
    let back = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(back.len(), 3 << 20);
    assert!(
        server
            .engine
            .requests()
            .iter()
            .any(|line| line.starts_with("POST /v1.41/build?t=a%2Fb "))
    );
    server.call("GET", "/v1.30/images/json", None).await;
    server.call("GET", "/images/json", None).await;
    let requests = server.engine.requests();
    assert!(
        requests
            .iter()
            .any(|line| line.starts_with("GET /v1.30/images/json")),
        "{requests:?}"
    );
    assert!(
        requests.iter().any(|line| line.starts_with("GET /images/json")),
        "{requests:?}"
    );
}

#[skep_sim_kernel::test]
async fn hijacked_streams_support_half_close() {
    let server = inactive().await;
    let mut stream = UnixStream::connect(server.dir.path().join("skep.sock"))
        .await
        .unwrap();
    // The first bytes of the stream arrive together with the request.
    let head = "POST /v1.44/exec/abc/start HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n{}early ";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(timeout(TIMEOUT, stream.read_u8()).await.unwrap().unwrap());
    }
    let response = String::from_utf8(response).unwrap().to_lowercase();
    assert!(response.starts_with("http/1.1 101 "), "{response}");
    assert!(
        response.contains("application/vnd.docker.raw-stream"),
        "{response}"
    );
    stream.write_all(b"and late").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut echo = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut echo))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(echo, "EARLY AND LATE");
    assert!(
        server
            .engine
            .requests()
            .contains(&"POST /v1.41/exec/abc/start {}".to_string())
    );
}

#[skep_sim_kernel::test]
async fn ping_responds_without_engine() {
    let server = manager().await;
    std::fs::remove_file(server.dir.path().join("engine.sock")).unwrap();
    let request = Request::builder()
        .method(Method::HEAD)
        .uri("/_ping")
        .header("Host", "docker")
        .body(empty_body())
        .unwrap();
    let response = server.client.send(request).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    let header = |name: &str| response.headers()[name].to_str().unwrap().to_string();
    assert_eq!(header("Api-Version"), "1.44");
    assert_eq!(header("Swarm"), "active/manager");
    assert_eq!(header("Ostype"), "linux");
    assert_eq!(header("Builder-Version"), "1");
    let (status, reply) = server.call("GET", "/containers/json", None).await;
    assert_eq!(status, 503);
    assert!(
        reply["message"]
            .as_str()
            .unwrap()
            .contains("Docker Engine of this node does not respond")
    );
    assert_eq!(server.call("GET", "/services", None).await.0, 200);
    assert_eq!(server.get("/version").await["ApiVersion"], "1.44");
}

#[skep_sim_kernel::test]
async fn container_gets_attachment_from_swarm() {
    let server = manager().await;
    let app = server.network("app").await;
    let other = server.network("other").await;
    server.engine.respond_with(
        "POST /containers/create",
        201,
        json!({"Id": "c1", "Warnings": []}),
    );
    server.engine.respond_with("/connect", 200, json!({}));
    let body = json!({
        "Image": "busybox",
        "HostConfig": {"NetworkMode": "app", "Dns": ["9.9.9.9"], "Binds": ["/var/run/docker.sock:/var/run/docker.sock"]},
        "NetworkingConfig": {"EndpointsConfig": {"app": {"Aliases": ["db"]}, "other": {}}},
    });
    let (status, reply) = server
        .call("POST", "/v1.44/containers/create?name=box", Some(body))
        .await;
    assert_eq!((status, &reply["Id"]), (201, &json!("c1")));
    let sent = server.engine.body_of("/containers/create");
    assert_eq!(sent["HostConfig"]["NetworkMode"], engine_id(&app));
    assert_eq!(sent["HostConfig"]["Dns"], json!(["9.9.9.9"]));
    assert_eq!(
        sent["HostConfig"]["Binds"],
        json!(["/run/skep/docker.sock:/var/run/docker.sock"])
    );
    // Engine 20.10 takes one endpoint; the other is connected afterwards.
    let endpoints = sent["NetworkingConfig"]["EndpointsConfig"].as_object().unwrap();
    assert_eq!(endpoints.len(), 1);
    assert_eq!(endpoints["app"]["IPAMConfig"]["IPv4Address"], "10.0.0.2");
    let connect = server
        .engine
        .body_of(&format!("/networks/{}/connect", engine_id(&other)));
    assert_eq!(connect["Container"], "c1");
    assert_eq!(connect["EndpointConfig"]["IPAMConfig"]["IPv4Address"], "10.0.1.2");
    let attachments: Vec<_> = server.swarm.state().attachments.values().cloned().collect();
    assert!(
        attachments
            .iter()
            .all(|attachment| attachment.container_id == "c1")
    );
    assert_eq!(attachments[0].names, ["box", "db"]);

    server
        .engine
        .respond_with("GET /containers/box/json", 200, json!({"Id": "c1"}));
    server
        .engine
        .respond_with("DELETE /containers/box", 204, Value::Null);
    assert_eq!(server.call("DELETE", "/containers/box", None).await.0, 204);
    assert!(server.swarm.state().attachments.is_empty());
}

#[skep_sim_kernel::test]
async fn refused_container_releases_attachment() {
    let server = manager().await;
    server.network("app").await;
    server.engine.respond_with(
        "POST /containers/create",
        404,
        json!({"message": "No such image: none"}),
    );
    let body = json!({"Image": "none", "HostConfig": {"NetworkMode": "app"}});
    let (status, reply) = server.call("POST", "/containers/create", Some(body)).await;
    assert_eq!((status, &reply["message"]), (404, &json!("No such image: none")));
    assert!(server.swarm.state().attachments.is_empty());
    let body = json!({"Image": "busybox", "HostConfig": {"NetworkMode": "ingress"}});
    let (status, reply) = server.call("POST", "/containers/create", Some(body)).await;
    let text = "Could not attach to network ingress: rpc error: code = PermissionDenied desc = network ingress not manually attachable";
    assert_eq!((status, &reply["message"]), (403, &json!(text)));
}

#[skep_sim_kernel::test]
async fn a_container_joins_and_leaves_an_overlay() {
    let server = manager().await;
    let app = server.network("app").await;
    server.engine.respond_with(
        "GET /containers/box/json",
        200,
        json!({"Id": "c1", "Name": "/box"}),
    );
    server.engine.respond_with("/connect", 200, Value::Null);
    server.engine.respond_with("/disconnect", 200, Value::Null);
    let body = json!({"Container": "box", "EndpointConfig": {"Aliases": ["db"]}});
    let (status, _) = server.call("POST", "/networks/app/connect", Some(body)).await;
    assert_eq!(status, 200);
    let sent = server
        .engine
        .body_of(&format!("/networks/{}/connect", engine_id(&app)));
    assert_eq!(sent["EndpointConfig"]["IPAMConfig"]["IPv4Address"], "10.0.0.2");
    let attachment = server.swarm.state().attachments.values().next().cloned().unwrap();
    assert_eq!(attachment.names, ["box", "db"]);
    let body = json!({"Container": "box", "Force": false});
    assert_eq!(
        server
            .call("POST", "/networks/app/disconnect", Some(body))
            .await
            .0,
        200
    );
    assert!(server.swarm.state().attachments.is_empty());
}

#[skep_sim_kernel::test]
async fn second_connect_fails_if_running_and_updates_if_stopped() {
    let server = manager().await;
    let app = server.network("app").await;
    let connect = async |container: &str, alias: &str| {
        let body = json!({"Container": container, "EndpointConfig": {"Aliases": [alias]}});
        server.call("POST", "/networks/app/connect", Some(body)).await
    };
    for (name, running) in [("stopped", false), ("started", true)] {
        let container = json!({"Id": "c1", "Name": "/box", "State": {"Running": running}});
        let path = format!("GET /containers/{name}/json");
        server.engine.respond_with(&path, 200, container);
    }
    server.engine.respond_with("/connect", 200, Value::Null);
    server.engine.respond_with("/disconnect", 200, Value::Null);
    for alias in ["first", "second"] {
        assert_eq!(connect("stopped", alias).await.0, 200);
        let attachments: Vec<_> = server.swarm.state().attachments.values().cloned().collect();
        assert_eq!(attachments.len(), 1, "{attachments:?}");
        assert_eq!(attachments[0].names, ["box", alias]);
    }
    // The Engine would keep the settings of the first request.
    let left = server
        .engine
        .body_of(&format!("/networks/{}/disconnect", engine_id(&app)));
    assert_eq!(left["Container"], "c1");
    let (status, reply) = connect("started", "third").await;
    let text = "box is already attached to network app";
    assert_eq!((status, &reply["message"]), (409, &json!(text)));
    assert_eq!(server.swarm.state().attachments.len(), 1);
}

#[skep_sim_kernel::test]
async fn unknown_container_cannot_join_overlay() {
    let server = manager().await;
    server.network("app").await;
    let wrong = json!({"message": "json: cannot unmarshal object"});
    server.engine.respond_with("/connect", 400, wrong);
    let bodies = [
        (json!({}), 400, "invalid name or ID supplied: \"\""),
        (json!({"Container": {}}), 400, "json: cannot unmarshal object"),
        (json!({"Container": ".."}), 404, "No such container: .."),
        (json!({"Container": "a//b"}), 404, "No such container: a//b"),
    ];
    for (body, status, message) in bodies {
        let reply = server
            .call("POST", "/networks/app/connect", Some(body.clone()))
            .await;
        assert_eq!(
            (reply.0, reply.1["message"].as_str()),
            (status, Some(message)),
            "{body}"
        );
    }
    assert!(server.swarm.state().attachments.is_empty());
}

#[skep_sim_kernel::test]
async fn local_networks_are_hidden() {
    let server = manager().await;
    let app = server.network("app").await;
    let local_network = engine_id(&app);
    let local = json!({"Name": "bridge", "Id": "b".repeat(64), "Driver": "bridge", "Scope": "local"});
    let network = json!({"Name": "app", "Id": local_network, "Driver": "skep", "Scope": "local", "Containers": {"c1": {"Name": "box"}}});
    server
        .engine
        .respond_with("GET /networks", 200, json!([local, network]));
    server
        .engine
        .respond_with(&format!("GET /networks/{local_network}"), 200, network);
    let listed = server.get("/networks").await;
    let seen: Vec<_> = listed
        .as_array()
        .unwrap()
        .iter()
        .map(|n| (n["Name"].as_str().unwrap(), n["Scope"].as_str().unwrap()))
        .collect();
    let mut sorted = seen.clone();
    sorted.sort();
    assert_eq!(
        sorted,
        [("app", "swarm"), ("bridge", "local"), ("ingress", "swarm")]
    );
    for reference in ["app", &app, &app[..6], &local_network, &local_network[..20]] {
        let network = server.get(&format!("/networks/{reference}")).await;
        assert_eq!(
            (&network["Id"], &network["Driver"]),
            (&json!(app), &json!("overlay")),
            "{reference}"
        );
        assert_eq!(network["Containers"]["c1"]["Name"], "box");
    }
    let container =
        json!({"Id": "c1", "NetworkSettings": {"Networks": {"app": {"NetworkID": local_network}}}});
    server
        .engine
        .respond_with("GET /containers/c1/json", 200, container.clone());
    server
        .engine
        .respond_with("GET /containers/json", 200, json!([container]));
    let inspected = server.get("/containers/c1/json").await;
    assert_eq!(
        inspected["NetworkSettings"]["Networks"]["app"]["NetworkID"],
        json!(app)
    );
    let listed = server.get("/containers/json").await;
    assert_eq!(
        listed[0]["NetworkSettings"]["Networks"]["app"]["NetworkID"],
        json!(app)
    );
    assert_eq!(server.call("DELETE", "/networks/app", None).await.0, 204);
    assert!(
        !server
            .engine
            .requests()
            .iter()
            .any(|line| line.starts_with("DELETE"))
    );
}

#[skep_sim_kernel::test]
async fn merges_engine_and_swarm_events() {
    let server = manager().await;
    server.engine.respond_with(
        "GET /events",
        200,
        json!({"Type": "container", "Action": "start"}),
    );
    // The event log checks at most once a second whether the node has become a manager.
    let seen = async {
        for number in 0.. {
            tokio::time::sleep(Duration::from_millis(500)).await;
            server.network(&format!("later{number}")).await;
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            let soon = now.unwrap().as_secs() + 1;
            let request = Request::get(format!("/events?since=1&until={soon}"))
                .header("Host", "d")
                .body(empty_body())
                .unwrap();
            let response = server.client.send(request).await.unwrap();
            let text = response.into_body().collect().await.unwrap().to_bytes();
            let text = String::from_utf8(text.to_vec()).unwrap();
            if text.contains(r#""Type":"network""#) {
                return text;
            }
        }
        String::new()
    };
    let text = timeout(TIMEOUT, seen).await.unwrap();
    let event: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    assert_eq!(event["scope"], "swarm");
    assert_eq!(event["Action"], "create");
}

#[skep_sim_kernel::test]
async fn log_framing_matches_swarm() {
    let server = manager().await;
    let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}});
    let id = server.service(spec).await;
    let (status, reply) = server.call("GET", "/services/web/logs", None).await;
    assert_eq!(status, 400);
    assert_eq!(
        reply["message"],
        "must specify at least one of 'stdout' or 'stderr'"
    );
    let request = Request::get("/v1.44/services/web/logs?stdout=1&details=1&tail=all")
        .header("Host", "docker")
        .body(empty_body())
        .unwrap();
    let response = server.client.send(request).await.unwrap();
    assert_eq!(
        response.headers()["Content-Type"],
        "application/vnd.docker.multiplexed-stream"
    );
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    let text = String::from_utf8_lossy(&bytes[8..]).into_owned();
    let expected = format!(
        "com.docker.swarm.node.id=node1aaaaaaaaaaaaaaaaaaaa,com.docker.swarm.service.id={id},com.docker.swarm.task.id="
    );
    assert!(text.starts_with(&expected), "{text}");
    assert!(text.ends_with(" hello\n"), "{text}");
    let requests = server.engine.requests();
    assert!(
        requests
            .iter()
            .any(|line| line.contains("/logs?stdout=1&tail=all")),
        "{requests:?}"
    );
}

/// This happens after a restart of the node's agent or Engine, or when the container is created but not yet
/// started.
#[skep_sim_kernel::test]
async fn followed_log_resumes_while_task_runs() {
    let server = manager().await;
    let spec = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}}});
    server.service(spec).await;
    let request = Request::get("/v1.44/services/web/logs?stdout=1&follow=1&tail=all")
        .header("Host", "docker")
        .body(empty_body())
        .unwrap();
    let mut followed = server.client.send(request).await.unwrap().into_body();
    for (second, text) in [(7, "one"), (7, "two"), (8, "three")] {
        server.engine.log.lock().push((second, text));
        let frame = timeout(TIMEOUT, followed.frame())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        let line = frame.into_data().unwrap();
        assert_eq!(line[8..], *format!("{text}\n").as_bytes());
    }
    server.call("DELETE", "/services/web", None).await;
    assert!(timeout(TIMEOUT, followed.frame()).await.unwrap().is_none());
}

#[skep_sim_kernel::test]
async fn client_disconnect_closes_engine_log_stream() {
    let server = inactive().await;
    let request = Request::get("/containers/hang/logs?follow=1")
        .header("Host", "docker")
        .body(empty_body())
        .unwrap();
    let mut response = server.client.send(request).await.unwrap();
    let first = timeout(TIMEOUT, response.frame())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
    assert_eq!(first.into_data().unwrap(), Bytes::from_static(b"first"));
    drop(response);
    let left = async {
        while !server.engine.requests().contains(&"the reader left".to_string()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, left).await.unwrap();
}
