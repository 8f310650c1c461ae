//! Tests the API requests for floating IPs, and the labels with which a service requests one.

use serde_json::{Value, json};
use skep_model::{Change, Dsr, NodeDescription, ReportNode};

use super::cli::docker;
use super::daemon_stub::DaemonStub;
use super::swarm_stub::NODE;
use super::{TestServer, inactive, manager};
use crate::daemon::Membership;

const ADDRESSES: &str = "/skep/floating-ips";

async fn add(server: &TestServer, address: &str) -> (u16, Value) {
    server
        .call("POST", ADDRESSES, Some(json!({"address": address})))
        .await
}

fn message(response: &Value) -> &str {
    response["message"].as_str().unwrap_or_default()
}

fn report_dsr(server: &TestServer, dsr: Dsr, text: &str) {
    let node = server.swarm.state().nodes[NODE].clone();
    let description = NodeDescription {
        dsr: dsr.into(),
        dsr_text: text.to_string(),
        ..node.description.clone().unwrap()
    };
    server.swarm.commit(Change::ReportNode(ReportNode {
        id: NODE.into(),
        description: Some(description),
        ..ReportNode::default()
    }));
}

#[tokio::test]
async fn creates_and_removes_floating_ip() {
    let server = manager().await;
    assert_eq!(server.get(ADDRESSES).await, json!([]));
    let request =
        json!({"address": "192.0.2.100/24", "interface": "eth1", "constraints": ["node.role==manager"]});
    let (status, created) = server.call("POST", ADDRESSES, Some(request)).await;
    assert_eq!((status, &created["address"]), (201, &json!("192.0.2.100/24")));
    let listed = server.get(&format!("/v1.41{ADDRESSES}")).await;
    let expected_fields = json!({
        "id": created["id"], "address": "192.0.2.100/24", "interface": "eth1", "constraints": ["node.role==manager"],
        "allow_minority": false, "index": 1, "epoch": 1, "owners": ["one"], "observers": ["one"], "moved_to": "", "services": [],
        "created_at": listed[0]["created_at"], "updated_at": listed[0]["updated_at"],
    });
    assert_eq!(listed, json!([expected_fields]));
    assert!(
        listed[0]["created_at"]
            .as_str()
            .unwrap()
            .starts_with("2026-11-24T08:00:00")
    );
    // The floating IP can be looked up by its address, with or without the prefix length, or by id.
    for reference in ["192.0.2.100", "192.0.2.100%2F24", created["id"].as_str().unwrap()] {
        let path = format!("{ADDRESSES}/{reference}/move");
        let (status, moved) = server.call("POST", &path, Some(json!({"node": "one"}))).await;
        assert_eq!(
            (status, moved),
            (200, json!({"address": "192.0.2.100", "node": "one"}))
        );
    }
    assert_eq!(server.get(ADDRESSES).await[0]["moved_to"], "one");
    let path = format!("{ADDRESSES}/192.0.2.100");
    assert_eq!(server.call("DELETE", &path, None).await.0, 200);
    assert_eq!(server.get(ADDRESSES).await, json!([]));
    // None of these requests reached the Engine.
    let (status, response) = server.call("DELETE", &path, None).await;
    assert_eq!(
        (status, message(&response)),
        (404, "floating IP 192.0.2.100 not found")
    );
}

#[tokio::test]
async fn update_changes_the_option_and_keeps_the_lease() {
    let server = manager().await;
    assert_eq!(add(&server, "192.0.2.100/24").await.0, 201);
    let mut expected = server.get(ADDRESSES).await;
    let path = format!("{ADDRESSES}/192.0.2.100/update");
    for allow in [true, false] {
        let body = json!({"allow_minority": allow});
        let (status, updated) = server.call("POST", &path, Some(body)).await;
        let warnings = updated["warnings"].as_array().map(Vec::len);
        assert_eq!((status, warnings), (200, Some(usize::from(allow))), "{updated}");
        let listed = server.get(ADDRESSES).await;
        expected[0]["allow_minority"] = json!(allow);
        expected[0]["updated_at"] = listed[0]["updated_at"].clone();
        assert_eq!(listed, expected);
    }
    let (status, response) = server.call("POST", &path, Some(json!({}))).await;
    assert_eq!((status, message(&response)), (400, "name an option to change"));
}

#[tokio::test]
async fn invalid_floating_ips_are_refused() {
    let server = manager().await;
    assert_eq!(add(&server, "192.0.2.100/24").await.0, 201);
    let invalid = "rpc error: code = InvalidArgument desc = ";
    let long = json!({"address": "192.0.2.101/24", "interface": "an-interface-with-a-name"});
    let constraint = json!({"address": "192.0.2.101/24", "constraints": ["zone=a"]});
    let cases = [
        (json!({"address": "192.0.2.100/25"}), 409, "rpc error: code = AlreadyExists desc = floating IP 192.0.2.100 already exists".to_string()),
        (json!({"address": "192.0.2.1/24"}), 400, format!("{invalid}192.0.2.1 is the address of node one")),
        (json!({"address": "fe80::1/64"}), 400, format!("{invalid}invalid floating IP fe80::1/64: it must be a global (2000::/3) or unique local (fc00::/7) address")),
        (json!({"address": "x"}), 400, format!("{invalid}invalid floating IP 'x': expected an address with its prefix length, such as 192.168.50.100/24")),
        (long, 400, format!("{invalid}'an-interface-with-a-name' cannot be the name of an interface")),
        (constraint, 400, format!("{invalid}invalid constraint 'zone=a': constraint expected one operator from ==, !=")),
        (json!({}), 400, "invalid JSON: missing field `address` at line 1 column 2".to_string()),
        (json!({"address": "192.0.2.101/24", "nodes": []}), 400, "invalid JSON: unknown field `nodes`, expected one of `address`, `interface`, `constraints`, `allow_minority`, `force` at line 1 column 35".to_string()),
    ];
    for (body, status, text) in cases {
        let (got, response) = server.call("POST", ADDRESSES, Some(body.clone())).await;
        assert_eq!((got, message(&response)), (status, text.as_str()), "{body}");
    }
    let (status, response) = server
        .call(
            "POST",
            &format!("{ADDRESSES}/192.0.2.100/move"),
            Some(json!({"node": "two"})),
        )
        .await;
    assert_eq!((status, message(&response)), (404, "node two not found"));
    assert_eq!(server.call("PUT", ADDRESSES, None).await.0, 404);
    assert_eq!(server.get(ADDRESSES).await.as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn write_errors_explain_node_state() {
    let server = inactive().await;
    let body = || Some(json!({"address": "192.0.2.100/24"}));
    let (status, response) = server.call("POST", ADDRESSES, body()).await;
    assert_eq!(status, 503);
    assert!(message(&response).contains("\"docker swarm init\""), "{response}");
    server.daemon.set(Membership::Worker(DaemonStub::member()));
    let move_to = (
        format!("{ADDRESSES}/192.0.2.100/move"),
        Some(json!({"node": "one"})),
    );
    let calls = [
        ("GET", ADDRESSES.to_string(), None),
        ("POST", ADDRESSES.to_string(), body()),
        ("POST", move_to.0, move_to.1),
        ("DELETE", format!("{ADDRESSES}/192.0.2.100"), None),
    ];
    for (method, path, body) in calls {
        let (status, response) = server.call(method, &path, body).await;
        assert_eq!(status, 503, "{method} {path}");
        assert!(
            message(&response).starts_with("This node is not a swarm manager. Worker nodes can't be used"),
            "{response}"
        );
    }
    server.daemon.become_manager(&server.swarm);
    server.swarm.lose_quorum();
    let (status, response) = server.call("POST", ADDRESSES, body()).await;
    assert_eq!(status, 500);
    assert!(
        message(&response).starts_with("rpc error: code = Unknown desc = The swarm does not have a leader."),
        "{response}"
    );
}

/// Uses the stock CLI, as users do.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the docker CLI"]
async fn services_request_floating_ips_by_label() {
    let server = manager().await;
    for address in ["192.0.2.100/24", "192.0.2.101/24"] {
        assert_eq!(add(&server, address).await.0, 201);
    }
    let create = |name: &'static str, port: &'static str, labels: &'static [&'static str]| {
        let server = &server;
        async move {
            let mut args = vec!["service", "create", "--detach", "--name", name, "-p", port];
            labels.iter().for_each(|label| args.extend(["--label", label]));
            args.extend(["busybox", "httpd"]);
            docker(server, &args).await
        }
    };
    create("web", "443:80", &["skep.ingress.floating-ip=192.0.2.100"])
        .await
        .unwrap();
    // The same port on another address, and on all the others.
    create(
        "api",
        "443:80",
        &["skep.ingress.floating-ip=192.0.2.101", "skep.ingress.mode=local"],
    )
    .await
    .unwrap();
    create("all", "443:80", &[]).await.unwrap();
    let refusals: [(&str, &'static [&'static str], &str); 4] = [
        (
            "443:80",
            &["skep.ingress.floating-ip=192.0.2.100"],
            "port '443' is already in use by service 'web'",
        ),
        (
            "444:80",
            &["skep.ingress.floating-ip=192.0.2.102"],
            "skep floating-ip add 192.0.2.102/PREFIX",
        ),
        (
            "444:80",
            &["skep.ingress.floating-ip=fast"],
            "invalid label skep.ingress.floating-ip=fast",
        ),
        (
            "444:80",
            &["skep.ingress.mode=fast"],
            "invalid label skep.ingress.mode=fast: expected mesh, dsr or local",
        ),
    ];
    for (port, labels, text) in refusals {
        let error = create("none", port, labels).await.unwrap_err();
        assert!(error.contains(text), "{error}");
    }
    let listed = server.get(ADDRESSES).await;
    assert_eq!(
        (&listed[0]["services"], &listed[1]["services"]),
        (&json!(["web"]), &json!(["api"]))
    );
    let (status, response) = server
        .call("DELETE", &format!("{ADDRESSES}/192.0.2.100"), None)
        .await;
    assert_eq!(status, 400);
    assert!(
        message(&response).contains("is in use by service web (label skep.ingress.floating-ip)"),
        "{response}"
    );
    let moved = [
        "service",
        "update",
        "--detach",
        "--label-add",
        "skep.ingress.floating-ip=192.0.2.101",
        "web",
    ];
    let error = docker(&server, &moved).await.unwrap_err();
    assert!(
        error.contains("port '443' is already in use by service 'api'"),
        "{error}"
    );
    let shared = [
        "service",
        "update",
        "--detach",
        "--label-rm",
        "skep.ingress.floating-ip",
        "api",
    ];
    let error = docker(&server, &shared).await.unwrap_err();
    assert!(
        error.contains("port '443' is already in use by service 'all'"),
        "{error}"
    );
    docker(&server, &["service", "rm", "web"]).await.unwrap();
    assert_eq!(
        server
            .call("DELETE", &format!("{ADDRESSES}/192.0.2.100"), None)
            .await
            .0,
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the docker CLI"]
async fn dsr_is_refused_where_the_network_drops_it() {
    let server = manager().await;
    let dsr = [
        "service",
        "create",
        "--detach",
        "--label",
        "skep.ingress.mode=dsr",
        "-p",
        "80",
        "busybox",
    ];
    docker(&server, &dsr).await.unwrap();
    report_dsr(&server, Dsr::Works, "");
    docker(&server, &dsr).await.unwrap();
    report_dsr(&server, Dsr::Dropped, "0 of 5 datagrams of two arrived");
    let error = docker(&server, &dsr).await.unwrap_err();
    let reason = "the network drops packets with another node's source address (seen by node one: 0 of 5 datagrams of two arrived)";
    assert!(error.contains(reason), "{error}");
}

#[tokio::test]
#[ignore = "needs the docker CLI"]
async fn gets_and_sets_allow_list() {
    const ALLOW: &str = "/skep/ingress/allow";
    let server = manager().await;
    let allow_all = json!({"allow": ["all"], "services": []});
    assert_eq!(server.get(ALLOW).await, allow_all);
    let set = |text: &str| server.call("POST", ALLOW, Some(json!({"allow": text})));
    let (status, response) = set("10.0.0.0/8, 192.168.1.7").await;
    let expected = json!({"allow": ["10.0.0.0/8", "192.168.1.7/32"], "services": []});
    assert_eq!((status, response), (200, expected));
    let (status, response) = set("10.0.0.0/8,lan").await;
    assert_eq!(status, 400);
    assert!(
        message(&response).starts_with("'lan' is not a network"),
        "{response}"
    );
    let create = [
        "service", "create", "--detach", "--name", "db", "-p", "1:1", "--label",
    ];
    let label = ["skep.ingress.allow=all", "busybox"];
    docker(&server, &[&create[..], &label].concat()).await.unwrap();
    let services = &server.get(ALLOW).await["services"];
    assert_eq!(services, &json!([{"service": "db", "allow": ["all"]}]));
    assert_eq!(set("all").await.1["allow"], json!(["all"]));
    assert!(
        server
            .swarm
            .state()
            .cluster
            .as_ref()
            .unwrap()
            .spec
            .labels
            .is_empty()
    );
}
