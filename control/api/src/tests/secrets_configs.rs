//! Tests the API for secrets and configs, and for services that use them.

use serde_json::{Value, json};

use super::manager;
use crate::core::query::encode;

const INVALID: &str = "rpc error: code = InvalidArgument desc = ";

fn base64(size: usize) -> String {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(vec![b'a'; size])
}

fn with_reference(member: &str, reference: &Value) -> Value {
    json!({
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox", member: [reference]}},
    })
}

#[tokio::test]
async fn secret_data_is_never_returned() {
    let server = manager().await;
    let body = json!({"Name": "key", "Data": "aHVudGVyMg==", "Labels": {"a": "b"}});
    let (status, created) = server.call("POST", "/secrets/create", Some(body.clone())).await;
    assert_eq!(status, 201, "{created}");
    let secret = server.get("/secrets/key").await;
    assert_eq!(secret["ID"], created["ID"]);
    assert_eq!(secret["Spec"], json!({"Name": "key", "Labels": {"a": "b"}}));
    let (_, created) = server.call("POST", "/configs/create", Some(body.clone())).await;
    let config = server
        .get(&format!("/configs/{}", created["ID"].as_str().unwrap()))
        .await;
    assert_eq!(config["Spec"], body);
    let counts = [
        ("secrets", json!({"name": ["k"]}), 1),
        ("secrets", json!({"names": ["k"]}), 0),
        ("secrets", json!({"names": ["key"], "name": ["x"]}), 1),
        ("secrets", json!({"label": ["a=b"]}), 1),
        ("secrets", json!({"label": ["a=c"]}), 0),
        ("configs", json!({"id": [created["ID"]]}), 1),
    ];
    for (kind, filters, count) in counts {
        let path = format!("/{kind}?filters={}", encode(&filters.to_string()));
        let found = server.get(&path).await;
        assert_eq!(
            found.as_array().unwrap().len(),
            count,
            "{kind} {filters}: {found}"
        );
    }
    let (status, _) = server.call("DELETE", "/secrets/key", None).await;
    assert_eq!(status, 204);
    assert_eq!(server.get("/secrets").await, json!([]));
}

#[tokio::test]
async fn services_cannot_mount_acme_account() {
    let server = manager().await;
    let secret = json!({"Name": "account", "Data": "eA==", "Labels": {"skep.gateway.account": "https://ca.example.com"}});
    let (_, created) = server.call("POST", "/secrets/create", Some(secret)).await;
    let reference = json!({"SecretID": created["ID"], "SecretName": "account", "File": {"Name": "a"}});
    let service = with_reference("Secrets", &reference);
    let (status, response) = server.call("POST", "/services/create", Some(service)).await;
    assert_eq!(status, 400, "{response}");
    assert!(
        response["message"].as_str().unwrap().contains("secret account"),
        "{response}"
    );
}

/// `docker stack deploy` sends such an update every time.
#[tokio::test]
async fn update_changes_only_labels() {
    let server = manager().await;
    let body = |labels: Value, data: Value| json!({"Name": "key", "Data": data, "Labels": labels});
    let data = || json!("aHVudGVyMg==");
    server
        .call("POST", "/secrets/create", Some(body(json!({}), data())))
        .await;
    let version = server.get("/secrets/key").await["Version"]["Index"].clone();
    let path = format!("/secrets/key/update?version={version}");
    let (status, response) = server
        .call("POST", &path, Some(body(json!({"a": "b"}), json!("eA=="))))
        .await;
    let text = format!(
        "{INVALID}only updates to Labels are allowed: to replace the content of secret key, give it the label skep.secret.mutable=true, or run 'skep secret update key FILE'"
    );
    assert_eq!((status, &response["message"]), (400, &json!(text)));
    let changed = server
        .call("POST", &path, Some(body(json!({"a": "b"}), data())))
        .await;
    assert_eq!(changed.0, 200, "{changed:?}");
    assert_eq!(
        server.get("/secrets/key").await["Spec"]["Labels"],
        json!({"a": "b"})
    );
    let (status, response) = server
        .call("POST", &path, Some(body(json!({}), Value::Null)))
        .await;
    let text = "rpc error: code = Unknown desc = update out of sequence";
    assert_eq!((status, &response["message"]), (500, &json!(text)));
}

#[tokio::test]
async fn a_dry_run_compares_and_stores_nothing() {
    let server = manager().await;
    let body = json!({"Name": "key", "Data": base64(1)});
    let (_, created) = server.call("POST", "/secrets/create", Some(body)).await;
    let reference = json!({"SecretID": created["ID"], "SecretName": "key", "File": {"Name": "a"}});
    let service = with_reference("Secrets", &reference);
    server.call("POST", "/services/create", Some(service)).await;
    for (size, dry_run, expected) in [
        (1, true, json!({"Changed": false, "Services": []})),
        (2, true, json!({"Changed": true, "Services": ["web"]})),
        (2, false, json!({"Changed": true, "Services": ["web"]})),
        (2, true, json!({"Changed": false, "Services": ["web"]})),
    ] {
        let request = json!({"Data": base64(size), "DryRun": dry_run});
        let response = server.call("POST", "/skep/secrets/key", Some(request)).await;
        assert_eq!((response.0, response.1), (200, expected), "{size} {dry_run}");
    }
    for size in [0, 500 << 10] {
        let request = json!({"Data": base64(size), "DryRun": true});
        assert_eq!(
            server.call("POST", "/skep/secrets/key", Some(request)).await.0,
            400
        );
    }
}

#[tokio::test]
async fn invalid_secrets_and_configs_return_swarm_errors() {
    let server = manager().await;
    let long = "a".repeat(64);
    for (kind, name) in [("secrets", "key"), ("configs", "key"), ("secrets", &long)] {
        let body = json!({"Name": name, "Data": "eA=="});
        let created = server.call("POST", &format!("/{kind}/create"), Some(body)).await;
        assert_eq!(created.0, 201, "{created:?}");
    }
    let name = "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]";
    let size = |kind: &str, limit: usize| {
        format!("{INVALID}{kind} data must be larger than 0 and less than {limit} bytes")
    };
    let file = json!({"Name": "f", "UID": "0", "GID": "0", "Mode": 292});
    let cases = [
        (
            "secrets",
            json!({"Name": "key", "Data": "eA=="}),
            409,
            "rpc error: code = AlreadyExists desc = secret key already exists".to_string(),
        ),
        (
            "secrets",
            json!({"Data": "eA=="}),
            400,
            format!("{INVALID}name must be provided"),
        ),
        (
            "secrets",
            json!({"Name": "a b", "Data": "eA=="}),
            400,
            format!("{INVALID}{name}"),
        ),
        (
            "configs",
            json!({"Name": format!("{long}a"), "Data": "eA=="}),
            400,
            format!("{INVALID}{name}"),
        ),
        ("secrets", json!({"Name": "s"}), 400, size("secret", 512_000)),
        (
            "secrets",
            json!({"Name": "s", "Data": base64(512_000)}),
            400,
            size("secret", 512_000),
        ),
        (
            "configs",
            json!({"Name": "c", "Data": base64(1000 * 1024 + 1)}),
            400,
            size("config", 1_024_000),
        ),
        (
            "secrets",
            json!({"Name": "s", "Driver": {"Name": "vault"}}),
            501,
            "a secret driver is not supported by Skep yet".to_string(),
        ),
        (
            "services",
            with_reference(
                "Secrets",
                &json!({"SecretID": "x", "SecretName": "lost", "File": file}),
            ),
            400,
            format!("{INVALID}secret not found: lost"),
        ),
        (
            "services",
            with_reference("Secrets", &json!({"SecretID": "x", "SecretName": "lost"})),
            400,
            format!("{INVALID}malformed secret reference, no target provided"),
        ),
        (
            "services",
            with_reference("Configs", &json!({"ConfigID": "x", "ConfigName": "lost"})),
            400,
            "invalid Config: either File or Runtime should be set".to_string(),
        ),
        (
            "services",
            with_reference(
                "Configs",
                &json!({"ConfigID": "x", "ConfigName": "lost", "Runtime": {}}),
            ),
            501,
            "a config for the runtime (a credential spec) is not supported by Skep yet".to_string(),
        ),
    ];
    for (kind, body, status, message) in cases {
        let shown: String = body.to_string().chars().take(200).collect();
        let (got, response) = server.call("POST", &format!("/{kind}/create"), Some(body)).await;
        assert_eq!(
            (got, response["message"].as_str().unwrap_or("")),
            (status, message.as_str()),
            "{kind} {shown}"
        );
    }
    let bad = server
        .call("POST", "/secrets/create", Some(json!({"Name": "s", "Data": "?"})))
        .await;
    assert_eq!(bad.0, 400);
    let old = json!({"Name": "c", "Data": "eA==", "Templating": {"Name": "golang"}});
    let (status, response) = server.call("POST", "/v1.36/configs/create", Some(old)).await;
    let text = "config templating is not supported on the specified API version: 1.36";
    assert_eq!((status, &response["message"]), (400, &json!(text)));
}

#[tokio::test]
async fn secret_in_use_cannot_be_removed() {
    let server = manager().await;
    let (_, created) = server
        .call(
            "POST",
            "/secrets/create",
            Some(json!({"Name": "key", "Data": "eA=="})),
        )
        .await;
    let file = json!({"Name": "f", "UID": "1", "GID": "2", "Mode": 256});
    let reference = json!({"SecretID": created["ID"], "SecretName": "key", "File": file});
    server.service(with_reference("Secrets", &reference)).await;
    let service = server.get("/services/web").await;
    let container = &service["Spec"]["TaskTemplate"]["ContainerSpec"];
    assert_eq!(container["Secrets"], json!([reference]));
    let (status, response) = server.call("DELETE", "/secrets/key", None).await;
    let text = format!("{INVALID}secret 'key' is in use by the following service: web");
    assert_eq!((status, &response["message"]), (400, &json!(text)));
    server.call("DELETE", "/services/web", None).await;
    assert_eq!(server.call("DELETE", "/secrets/key", None).await.0, 204);
}
