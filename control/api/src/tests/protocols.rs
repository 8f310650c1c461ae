//! Tests what clients negotiate with the socket: API versions, the headers of `/_ping`, HTTP/2, and the
//! format of events.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, Response};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::{TestServer, inactive, manager};
use crate::response::{channel_body, empty_body};

async fn get(server: &TestServer, path: &str, accept: &str) -> Response<Incoming> {
    let request = Request::get(path)
        .header("Host", "docker")
        .header("Accept", accept);
    server
        .client
        .send(request.body(empty_body()).unwrap())
        .await
        .unwrap()
}

async fn body(response: Response<Incoming>) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

#[skep_sim_kernel::test]
async fn only_the_engines_requests_may_be_newer_than_skep() {
    let server = manager().await;
    let range = json!({"ApiVersion": "1.60", "MinAPIVersion": "1.44"});
    server.engine.respond_with("GET /version", 200, range);
    server.engine.respond_with("/containers/json", 200, json!([]));
    for version in ["1.54", "1.57", "1.60"] {
        let path = format!("/v{version}/containers/json");
        server.get(&path).await;
        let requests = server.engine.requests();
        assert!(requests.contains(&format!("GET {path} ")), "{requests:?}");
    }
    server.get("/v1.57/services").await;
    for (path, newest) in [("/v1.58/services", "1.57"), ("/v1.61/containers/json", "1.60")] {
        let (status, response) = server.call("GET", path, None).await;
        let message = response["message"].as_str().unwrap();
        assert!(status == 400 && message.ends_with(newest), "{path}: {response}");
    }
    assert_eq!(
        get(&server, "/_ping", "*/*").await.headers()["Api-Version"],
        "1.57"
    );
}

#[skep_sim_kernel::test]
async fn a_query_may_have_raw_quotes() {
    let server = manager().await;
    server.engine.respond_with("/containers/json", 200, json!([]));
    let requests = "GET /containers/json?filters={\"status\":[\"running\"]} HTTP/1.1\r\nHost: docker\r\n\r\n\
        GET /nodes?filters={\"role\":[\"manager\"]} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n";
    let mut stream = UnixStream::connect(server.dir.path().join("skep.sock"))
        .await
        .unwrap();
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = String::new();
    stream.read_to_string(&mut responses).await.unwrap();
    assert_eq!(responses.matches("HTTP/1.1 200 OK").count(), 2, "{responses}");
    let requests = server.engine.requests();
    assert!(
        requests.iter().any(|request| request.contains("%22running%22")),
        "{requests:?}"
    );
}

#[skep_sim_kernel::test]
async fn ping_has_the_engines_headers_even_while_it_is_down() {
    let server = manager().await;
    let while_up = get(&server, "/_ping", "*/*").await;
    std::fs::remove_file(server.dir.path().join("engine.sock")).unwrap();
    for response in [while_up, get(&server, "/_ping", "*/*").await] {
        let headers = response.headers();
        assert_eq!(headers["Builder-Version"], "2");
        assert_eq!(headers["Docker-Experimental"], "true");
        assert_eq!(headers["Swarm"], "active/manager");
        assert_eq!(headers["Api-Version"], "1.44");
        assert_eq!(body(response).await, "OK");
    }
}

#[skep_sim_kernel::test]
async fn grpc_streams_in_both_directions_and_keeps_its_trailers() {
    let server = inactive().await;
    let method = "/moby.buildkit.v1.Control/Session";
    let (sender, receiver) = mpsc::channel(1);
    let request = Request::post(format!("http://localhost{method}"))
        .header("Content-Type", "application/grpc+proto")
        .body(channel_body(receiver));
    let mut response = server.client.send_http2(request.unwrap()).await.unwrap();
    for message in ["first", "second"] {
        sender.send(Ok(Bytes::from(message))).await.unwrap();
        let frame = response.frame().await.unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), message);
    }
    drop(sender);
    let rest = response.into_body().collect().await.unwrap();
    assert_eq!(rest.trailers().unwrap()["grpc-message"], method);
}

#[skep_sim_kernel::test]
async fn other_http2_requests_do_not_bypass_skep() {
    let server = manager().await;
    let request = Request::get("http://localhost/v1.44/info").body(empty_body());
    let response = server.client.send_http2(request.unwrap()).await.unwrap();
    let info: Value = serde_json::from_slice(&body(response).await).unwrap();
    assert_eq!(info["ID"], "engine");
    assert_eq!(info["Swarm"]["LocalNodeState"], "active");
}

#[skep_sim_kernel::test]
async fn events_have_the_format_that_the_client_accepts() {
    let server = inactive().await;
    let lines = "{\"time\":1}\n{\"time\":2}\n";
    let sequence = "\x1e{\"time\":1}\n\x1e{\"time\":2}\n";
    for (accept, content_type, text) in [
        ("*/*", "application/json", lines),
        ("application/jsonl", "application/jsonl", lines),
        ("application/json-seq", "application/json-seq", sequence),
    ] {
        let response = get(&server, "/events", accept).await;
        assert_eq!(response.headers()["Content-Type"], content_type);
        assert_eq!(body(response).await, text);
    }
}
