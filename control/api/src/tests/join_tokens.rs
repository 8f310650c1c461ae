//! Tests the API requests with which `skep swarm token` manages expiring join tokens.

use serde_json::{Value, json};
use skep_manager::token_auth::validate_token;
use skep_model::Role;

use super::manager;

const TOKENS: &str = "/skep/swarm/tokens";
const YEARS: i64 = 25 * 365 * 86_400 * 1_000_000_000;

#[tokio::test]
async fn a_token_comes_and_goes() {
    let served = manager().await;
    assert_eq!(served.get(TOKENS).await, json!([]));
    let asked = json!({"role": "manager", "uses": 3, "expires": "100000h"});
    let (status, made) = served.call("POST", TOKENS, Some(asked)).await;
    assert_eq!(status, 201);
    let state = served.swarm.state();
    let text = made["token"].as_str().unwrap();
    let cluster = state.cluster.as_ref().unwrap();
    let now = cluster.join_tokens[0].created_at;
    assert_eq!(validate_token(cluster, text, now).unwrap().role, Role::Manager);
    assert_eq!(validate_token(cluster, text, now + YEARS), None);
    let listed = served.get(TOKENS).await;
    assert_eq!(
        (&listed[0]["id"], &listed[0]["role"], &listed[0]["uses_left"]),
        (&made["id"], &json!("manager"), &json!(3))
    );
    assert_eq!(listed.to_string().find(text), None, "it is shown once");
    let path = format!("{TOKENS}/{}", made["id"].as_str().unwrap());
    assert_eq!(served.call("DELETE", &path, None).await.0, 200);
    assert_eq!(served.call("DELETE", &path, None).await.0, 404);
    assert_eq!(served.get(TOKENS).await, json!([]));
}

#[tokio::test]
async fn what_makes_no_sense_is_refused() {
    let served = manager().await;
    for (body, word) in [
        (json!({"role": "king"}), "king"),
        (json!({"role": "worker", "uses": 0}), "at least one"),
        (json!({"role": "worker", "expires": "tomorrow"}), "tomorrow"),
        (json!({"role": "worker", "expires": "0"}), "duration"),
    ] {
        let (status, answer): (u16, Value) = served.call("POST", TOKENS, Some(body)).await;
        assert_eq!(status, 400, "{answer}");
        assert!(answer["message"].as_str().unwrap().contains(word), "{answer}");
    }
    assert_eq!(served.get(TOKENS).await, json!([]));
}
