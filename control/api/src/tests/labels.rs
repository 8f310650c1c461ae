//! Tests that a wrong label which came with a migration only causes warnings.

use skep_model::api::finding::FindingId;
use skep_model::{Change, CreateService};
use skep_orchestrator::conditions::{Evidence, evaluate, issues};

use super::*;

async fn update(server: &TestServer, spec: &Value, query: &str) -> (u16, String) {
    let version = server.get("/services/web").await["Version"]["Index"].clone();
    let path = format!("/services/web/update?version={version}{query}");
    let (status, response) = server.call("POST", &path, Some(spec.clone())).await;
    (status, response.to_string())
}

#[tokio::test]
async fn a_stored_typo_warns_and_a_new_typo_is_refused() {
    const HINT: &str = "did you mean skep.ingress.allow?";
    let server = manager().await;
    let is_reported = || {
        issues(&evaluate(&server.swarm.state(), &Evidence::default()))
            .iter()
            .any(|issue| issue.matches(&FindingId::Label, "service web"))
    };
    let clean = json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web"}}});
    let mut typo = clean.clone();
    typo["Labels"] = json!({"skep.ingres.allow": "10.0.0.0/8"});
    server.swarm.commit(Change::CreateService(CreateService {
        id: "migrated".into(),
        spec: serde_json::from_value(typo.clone()).unwrap(),
    }));
    typo["Mode"] = json!({"Replicated": {"Replicas": 2}});
    for (spec, query, expected) in [
        (&typo, "", (200, true, true)),
        (&clean, "", (200, false, false)),
        (&typo, "", (400, true, false)),
        (&clean, "&rollback=previous", (200, true, true)),
    ] {
        let (status, text) = update(&server, spec, query).await;
        assert_eq!((status, text.contains(HINT), is_reported()), expected, "{text}");
    }
}

#[tokio::test]
async fn isolation_that_would_protect_nothing_is_refused() {
    let server = manager().await;
    let isolate = json!({"skep.network.isolate": "true"});
    for (driver, field, expected) in [
        ("overlay", "Options", "set it with --label"),
        ("bridge", "Options", "set it with --label"),
        ("bridge", "Labels", "Skep filters only overlay networks"),
        ("", "Labels", "its driver is bridge"),
    ] {
        let body = json!({"Name": "app", "Driver": driver, field: isolate});
        let (status, response) = server.call("POST", "/networks/create", Some(body)).await;
        assert!(
            status == 400 && response.to_string().contains(expected),
            "{response}"
        );
    }
    let body = json!({"Name": "app", "Driver": "overlay", "IPAM": {"Options": isolate}});
    assert_eq!(server.call("POST", "/networks/create", Some(body)).await.0, 400);
    let body = json!({"Name": "app", "Driver": "overlay", "Labels": {"skep_network_isolate": "true"}});
    let (status, response) = server.call("POST", "/networks/create", Some(body)).await;
    assert!(
        status == 201 && response["Warning"].to_string().contains("skep.network.isolate"),
        "{response}"
    );
}
