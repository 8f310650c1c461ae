//! Tests API versions, the filters of lists, `docker events`, `docker info`, and the error for an update with
//! an old version number.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{http, swarm, until};

use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate("responses_match_the_api_version", versions),
    slow("filters_match_moby", filters),
    slow("every_manager_streams_swarm_events", events),
    gate("info_describes_the_swarm", info),
    slow("stale_version_is_refused_with_swarm_error", stale),
];

fn versions(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(2);
    for (version, status, text) in [
        (
            "1.23",
            400,
            "client version 1.23 is too old. Minimum supported API version is 1.24, please upgrade your client to a newer version",
        ),
        (
            "1.99",
            400,
            "client version 1.99 is too new. Maximum supported API version is ",
        ),
    ] {
        let response = http::request(node, "GET", &format!("/v{version}/services"), None)?;
        ensure!(
            response.status == status && response.message()?.starts_with(text),
            "{response:?}"
        );
    }
    fixture.create("versions", &["--replicas", "2"], "2/2")?;
    for (version, has_status) in [("1.24", false), ("1.40", false), ("1.41", true), ("1.44", true)] {
        let list = http::get(node, &format!("/v{version}/services?status=true"))?;
        ensure!(
            list[0].get("ServiceStatus").is_some() == has_status,
            "{version}: {list}"
        );
        let command = node
            .docker_command(&["service", "ls", "--quiet"])
            .env("DOCKER_API_VERSION", version)
            .output()?;
        ensure!(command.status.success(), "{version}: {command:?}");
        for path in [
            "nodes", "tasks", "networks", "secrets", "configs", "swarm", "info", "version",
        ] {
            http::get(node, &format!("/v{version}/{path}"))?;
        }
    }
    let bad = http::request(node, "GET", "/services?status=maybe", None)?;
    ensure!(bad.status == 400, "{bad:?}");
    newer_members_are_dropped(fixture)?;
    fixture.remove(&["versions"])
}

/// A 1.39 client cannot have meant fields that were added later (moby adjustForAPIVersion).
fn newer_members_are_dropped(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let spec = json!({
        "Name": "gated",
        "TaskTemplate": {
            "ContainerSpec": {"Image": "skep-test"},
            "Placement": {"MaxReplicas": 1},
        },
        "Mode": {"Replicated": {"Replicas": 0}},
    });
    for (version, kept) in [("1.39", Value::Null), ("1.40", json!(1))] {
        let response = http::request(node, "POST", &format!("/v{version}/services/create"), Some(&spec))?;
        ensure!(response.status == 201, "{response:?}");
        let created = http::get(node, "/services/gated")?;
        let found = &created["Spec"]["TaskTemplate"]["Placement"]["MaxReplicas"];
        ensure!(*found == kept, "{version}: {created}");
        fixture.docker(&["service", "rm", "gated"])?;
    }
    Ok(())
}

fn filters(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    fixture.create("filtered", &["--label", "a=b"], "1/1")?;
    let count = |path: &str, filters: Value| -> Result<usize> {
        let list = http::get(
            node,
            &format!("/{path}?filters={}", percent(&filters.to_string())),
        )?;
        Ok(list.as_array().map_or(0, Vec::len))
    };
    for (path, filters, wanted) in [
        ("services", json!({"name": ["filt"]}), 1),
        ("services", json!({"name": {"iltered": true}}), 0),
        ("services", json!({"label": ["a"], "mode": ["replicated"]}), 1),
        ("services", json!({"label": ["a=c"]}), 0),
        ("services", json!({"mode": ["global"]}), 0),
        ("nodes", json!({"role": ["manager"]}), 3),
        ("nodes", json!({"role": ["worker"]}), 0),
        ("nodes", json!({"membership": ["accepted"]}), 3),
        ("nodes", json!({"name": ["node1"]}), 1),
        (
            "tasks",
            json!({"service": ["filtered"], "desired-state": ["running"]}),
            1,
        ),
        (
            "tasks",
            json!({"service": ["filtered"], "_up-to-date": ["true"]}),
            1,
        ),
        ("tasks", json!({"label": ["a=b"]}), 1),
    ] {
        let found = count(path, filters.clone())?;
        ensure!(found == wanted, "{path} {filters}: {found} instead of {wanted}");
    }
    for (path, filters, status) in [
        ("services", json!({"status": ["x"]}), 400),
        ("nodes", json!({"role": ["boss"]}), 400),
        ("nodes", json!({"membership": ["x"]}), 400),
        ("tasks", json!({"desired-state": ["x"]}), 400),
        ("tasks", json!({"service": ["nobody"]}), 404),
        ("tasks", json!({"node": ["nobody"]}), 404),
    ] {
        let target = format!("/{path}?filters={}", percent(&filters.to_string()));
        let response = http::request(node, "GET", &target, None)?;
        ensure!(response.status == status, "{target}: {response:?}");
    }
    fixture.remove(&["filtered"])
}

fn percent(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn events(fixture: &Fixture) -> Result<()> {
    let start = unix_now()?;
    fixture.create("eventful", &[], "1/1")?;
    fixture.docker(&["service", "scale", "--detach", "eventful=2"])?;
    swarm::wait_for_replicas(fixture.node(1), "eventful", "2/2", DEFAULT_TIMEOUT)?;
    fixture.docker(&["network", "create", "--driver", "overlay", "event-net"])?;
    fixture.docker(&["network", "rm", "event-net"])?;
    fixture.remove(&["eventful"])?;
    for node in &fixture.cluster.nodes {
        until("all events", DEFAULT_TIMEOUT, || {
            let text = node.docker_ok(&[
                "events",
                "--since",
                &start,
                "--until",
                &unix_now()?,
                "--filter",
                "scope=swarm",
                "--filter",
                "type=service",
                "--filter",
                "type=network",
                "--format",
                "{{.Type}} {{.Action}} {{.Actor.Attributes.name}} {{index .Actor.Attributes \"replicas.old\"}}>{{index .Actor.Attributes \"replicas.new\"}}",
            ])?;
            for line in [
                "service create eventful >",
                "service update eventful 1>2",
                "service remove eventful >",
                "network create event-net >",
                "network remove event-net >",
            ] {
                ensure!(
                    text.lines().filter(|found| *found == line).count() == 1,
                    "{line}: {text}"
                );
            }
            Ok(Some(()))
        })?;
    }
    let only = fixture.docker(&[
        "events",
        "--since",
        &start,
        "--until",
        &unix_now()?,
        "--filter",
        "service=eventful",
        "--filter",
        "event=remove",
        "--format",
        "{{.Action}}",
    ])?;
    ensure!(only == "remove", "{only}");
    Ok(())
}

/// Returns the Unix time in fractional seconds, as clients send it.
fn unix_now() -> Result<String> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(format!("{}.{:09}", now.as_secs(), now.subsec_nanos()))
}

fn info(fixture: &Fixture) -> Result<()> {
    for node in &fixture.cluster.nodes {
        let info = &http::get(node, "/info")?["Swarm"];
        ensure!(info["Nodes"] == 3 && info["Managers"] == 3, "{info}");
        ensure!(
            info["ControlAvailable"] == true && info["LocalNodeState"] == "active",
            "{info}"
        );
        ensure!(info["NodeAddr"] == node.address().to_string(), "{info}");
        let remote = info["RemoteManagers"].as_array().context("no RemoteManagers")?;
        ensure!(remote.len() == 3, "{info}");
        ensure!(
            info["Cluster"]["ID"] == http::get(node, "/swarm")?["ID"],
            "{info}"
        );
        let text = node.docker_ok(&["info"])?;
        for line in [
            "Swarm: active",
            "Is Manager: true",
            "Managers: 3",
            "Nodes: 3",
            "Task History Retention Limit: 5",
            "Heartbeat Period: 5 seconds",
        ] {
            ensure!(text.contains(line), "{line}: {text}");
        }
        ensure!(
            node.docker_ok(&["system", "df"])?.contains("Images"),
            "no system df"
        );
        let own = node.docker_ok(&["node", "inspect", "self", "--format", "{{.Description.Hostname}}"])?;
        ensure!(own == node.name(), "{own}");
        node.docker_ok(&["node", "ps", "self"])?;
    }
    Ok(())
}

fn stale(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(2);
    fixture.create("stale", &[], "1/1")?;
    let service = http::get(node, "/services/stale")?;
    let version = service["Version"]["Index"].as_u64().context("no version")?;
    let target = format!("/services/stale/update?version={version}");
    let first = http::request(node, "POST", &target, Some(&service["Spec"]))?;
    ensure!(
        first.status == 200 && first.json()? == json!({"Warnings": null}),
        "{first:?}"
    );
    let second = http::request(node, "POST", &target, Some(&service["Spec"]))?;
    ensure!(
        second.status == 500
            && second.message()? == "rpc error: code = Unknown desc = update out of sequence",
        "{second:?}"
    );
    for version in ["", "x"] {
        let target = format!("/services/stale/update?version={version}");
        let response = http::request(node, "POST", &target, Some(&service["Spec"]))?;
        ensure!(response.status == 400, "{response:?}");
    }
    fixture.remove(&["stale"])
}
