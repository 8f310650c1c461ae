//! Inspects objects of each kind, and sends the results back through create and update, as management tools
//! do. Each request must have the same outcome as in Swarm.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::until;

use super::side::Side;
use super::{Fixture, SETTLE_TIMEOUT};

const NETWORKS: [&str; 4] = [
    "-d overlay --attachable",
    "-d overlay --internal --subnet 10.77.0.0/24 --gateway 10.77.0.9 --label a=b",
    "-d overlay --opt com.docker.network.driver.mtu=1400 --ip-range 10.78.0.0/25 --subnet 10.78.0.0/24",
    "-d bridge --scope swarm",
];
const SOCKET: &str = "--mount type=bind,source=/var/run/docker.sock,target=/var/run/docker.sock";
const SERVICES: [&str; 4] = [
    "",
    "--network app --publish mode=host,target=80 --hostname {{.Task.Slot}} --dns 192.0.2.53",
    "--secret sent --config sent --mount type=volume,target=/data --mount type=tmpfs,target=/run",
    "--mode global --limit-memory 64m --health-cmd true --health-interval 1s --host db:192.0.2.9",
];
const CONTAINERS: [&str; 4] = [
    "--network app",
    "--network app --network-alias db --ip 10.79.0.99 --hostname box",
    "--network app --publish 18099:80 --dns 192.0.2.53 --restart always",
    "--network bridge",
];

/// What happened to each request.
type Outcomes = Vec<(String, Value)>;

pub fn compare(fixture: &Fixture) -> Result<()> {
    let (swarm, skep) = fixture.both(|side| {
        let mut outcomes = Outcomes::new();
        let sent = send_all(side, &mut outcomes);
        sent.and(side.clean()).map(|()| outcomes)
    })?;
    let different = Vec::from_iter(swarm.iter().zip(&skep).filter(|(swarm, skep)| swarm != skep));
    ensure!(different.is_empty(), "Swarm, then Skep: {different:#?}");
    Ok(())
}

fn send_all(side: &Side, outcomes: &mut Outcomes) -> Result<()> {
    for options in NETWORKS {
        side.docker(&format!("network create {options} sent"))?.ok()?;
        outcomes.push((format!("network {options}"), recreate_network(side)?));
        side.docker("network rm sent")?;
    }
    side.docker("network create -d overlay --attachable --subnet 10.79.0.0/24 app")?
        .ok()?;
    for kind in ["secret", "config"] {
        post(
            side,
            &format!("/{kind}s/create"),
            &json!({"Name": "sent", "Data": "eA=="}),
        )?;
        outcomes.push((kind.to_string(), update(side, &format!("/{kind}s/sent"))?));
    }
    let node = side.docker("node ls --quiet")?.ok()?;
    for path in ["/swarm".to_string(), format!("/nodes/{}", node.trim())] {
        outcomes.push((path[..6].to_string(), update(side, &path)?));
    }
    for options in SERVICES.into_iter().chain([SOCKET]) {
        outcomes.push((format!("service {options}"), send_service(side, options)?));
    }
    for options in CONTAINERS.into_iter().chain([SOCKET]) {
        outcomes.push((format!("container {options}"), recreate_container(side, options)?));
    }
    Ok(())
}

fn get(side: &Side, path: &str) -> Result<Value> {
    let reply = side.request("GET", path, None)?;
    ensure!(reply.status == 200, "GET {path}: {reply:?}");
    Ok(serde_json::from_str(&reply.body)?)
}

/// Returns the status, or the response if it is an error.
fn post(side: &Side, path: &str, body: &Value) -> Result<Value> {
    let body = Some(body.to_string()).filter(|_| !body.is_null());
    let reply = side.request("POST", path, body.as_deref())?;
    Ok(match reply.status {
        status @ ..300 => json!(status),
        _ => json!(reply.body),
    })
}

/// Sends an object's spec back. Returns the outcome, and whether the spec is unchanged.
fn update(side: &Side, path: &str) -> Result<Value> {
    let before = get(side, path)?;
    let target = format!("{path}/update?version={}", before["Version"]["Index"]);
    let outcome = post(side, &target, &before["Spec"])?;
    Ok(json!([outcome, get(side, path)?["Spec"] == before["Spec"]]))
}

fn recreate_network(side: &Side) -> Result<Value> {
    let (before, _) = until("the network's subnet", SETTLE_TIMEOUT, || {
        let network = get(side, "/networks/sent")?;
        let is_allocated = network["Driver"] == "bridge" || network["IPAM"]["Config"][0].is_object();
        Ok(is_allocated.then_some(network))
    })?;
    side.docker("network rm sent")?.ok()?;
    post(side, "/networks/create", &before)
}

/// Updates a service with its own spec, which must replace no task. Then creates it again from that spec.
fn send_service(side: &Side, options: &str) -> Result<Value> {
    let create = "service create --detach --no-resolve-image --stop-grace-period 0s --endpoint-mode dnsrr";
    side.docker(&format!("{create} --name sent {options} skep-test"))?
        .ok()?;
    let running_task = || {
        let running = until("a running task", SETTLE_TIMEOUT, || {
            let tasks = side
                .docker("service ps sent --format '{{.ID}} {{.CurrentState}}'")?
                .ok()?;
            let task = tasks.lines().find(|task| task.contains("Running"));
            Ok(task.and_then(|task| task.split(' ').next()).map(str::to_string))
        });
        running.map(|(task, _)| task).with_context(|| options.to_string())
    };
    let first = running_task()?;
    let updated = update(side, "/services/sent")?;
    let is_kept = running_task()? == first;
    let spec = get(side, "/services/sent")?["Spec"].take();
    side.docker("service rm sent")?.ok()?;
    let created = post(side, "/services/create", &spec)?;
    running_task()?;
    side.docker("service rm sent")?.ok()?;
    Ok(json!([updated, is_kept, created]))
}

/// Replaces a container by one with its inspected settings. Then connects that one again in the same way.
fn recreate_container(side: &Side, options: &str) -> Result<Value> {
    side.docker(&format!("run --detach --name sent {options} skep-test"))?
        .ok()?;
    let mut old = get(side, "/containers/sent/json")?;
    side.docker("rm --force sent")?.ok()?;
    let endpoints = old["NetworkSettings"]["Networks"].take();
    let (network, endpoint) = endpoints
        .as_object()
        .and_then(|all| all.iter().next())
        .context("no endpoint")?;
    let mut body = old["Config"].take();
    body["HostConfig"] = old["HostConfig"].take();
    body["NetworkingConfig"] = json!({"EndpointsConfig": endpoints});
    let created = post(side, "/containers/create?name=sent", &body)?;
    let started = post(side, "/containers/sent/start", &Value::Null)?;
    side.docker("stop --time 0 sent")?;
    side.docker(&format!("network disconnect {network} sent"))?;
    let connect = json!({"Container": "sent", "EndpointConfig": endpoint});
    let connected = post(side, &format!("/networks/{network}/connect"), &connect)?;
    let restarted = post(side, "/containers/sent/start", &Value::Null)?;
    side.docker("rm --force sent")?;
    Ok(json!([created, started, connected, restarted]))
}
