//! Tests the API requests with which `skep swarm token` manages expiring join tokens.

use serde_json::{Value, json};
use skep_manager::token_auth::validate_token;
use skep_model::Role;

use super::manager;

const TOKENS: &str = "/skep/swarm/tokens";
const YEARS: i64 = 25 * 365 * 86_400 * 1_000_000_000;

#[tokio::test]
async fn creates_and_removes_token() {
    let server = manager().await;
    assert_eq!(server.get(TOKENS).await, json!([]));
    let request = json!({"role": "manager", "uses": 3, "expires": "100000h"});
    let (status, created) = server.call("POST", TOKENS, Some(request)).await;
    assert_eq!(status, 201);
    let state = server.swarm.state();
    let text = created["token"].as_str().unwrap();
    let cluster = state.cluster.as_ref().unwrap();
    let now = cluster.join_tokens[0].created_at;
    assert_eq!(validate_token(cluster, text, now).unwrap().role, Role::Manager);
    assert_eq!(validate_token(cluster, text, now + YEARS), None);
    let listed = server.get(TOKENS).await;
    assert_eq!(
        (&listed[0]["id"], &listed[0]["role"], &listed[0]["uses_left"]),
        (&created["id"], &json!("manager"), &json!(3))
    );
    assert_eq!(listed.to_string().find(text), None, "it is shown once");
    let path = format!("{TOKENS}/{}", created["id"].as_str().unwrap());
    assert_eq!(server.call("DELETE", &path, None).await.0, 200);
    assert_eq!(server.call("DELETE", &path, None).await.0, 404);
    assert_eq!(server.get(TOKENS).await, json!([]));
}

#[tokio::test]
async fn invalid_token_requests_are_refused() {
    let server = manager().await;
    for (body, word) in [
        (json!({"role": "king"}), "king"),
        (json!({"role": "worker", "uses": 0}), "at least one"),
        (json!({"role": "worker", "expires": "tomorrow"}), "tomorrow"),
        (json!({"role": "worker", "expires": "0"}), "duration"),
    ] {
        let (status, response): (u16, Value) = server.call("POST", TOKENS, Some(body)).await;
        assert_eq!(status, 400, "{response}");
        assert!(response["message"].as_str().unwrap().contains(word), "{response}");
    }
    assert_eq!(server.get(TOKENS).await, json!([]));
}
