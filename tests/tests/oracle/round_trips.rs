//! Generates objects of each kind, inspects them, and sends the results back through create and update, as
//! management tools do. Each request must have the same outcome as in Swarm. `SKEP_FUZZ_SEED` selects other
//! objects.

mod containers;
mod options;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::until;

use super::normalize::normalize;
use super::random::Random;
use super::side::Side;
use super::{Fixture, SETTLE_TIMEOUT, fuzz};
use containers::Method;

/// Describes each case, and what happened to its requests.
type Outcomes = Vec<(String, Value)>;
type Generator = fn(&Side, &mut Random, &mut Outcomes) -> Result<()>;

/// The kinds of objects, and how many of each are generated.
type Kinds = &'static [(Generator, usize)];

pub const SWARM_OBJECTS: Kinds = &[
    (send_network, 12),
    (send_payload, 6),
    (send_node, 3),
    (send_swarm, 3),
    (send_service, 4),
];
pub const CONTAINERS: Kinds = &[(containers::send, 5)];

const CREATE_SERVICE: &str =
    "service create --detach --no-resolve-image --stop-grace-period 0s --endpoint-mode dnsrr";
/// The objects that the generated ones refer to.
const SET_UP: [&str; 6] = [
    "network create -d overlay --attachable --subnet 10.79.0.0/24 app",
    "network create -d overlay --attachable --subnet 10.80.0.0/24 back",
    "network create plain",
    "network create side",
    "secret create kept files/one",
    "config create kept files/one",
];

pub fn compare(fixture: &Fixture, kinds: Kinds) -> Result<()> {
    let seed = fuzz::seed();
    let (swarm, skep) = fixture.both(|side| {
        let sent = send_all(side, kinds, seed);
        side.docker("rm --force --volumes sent committed")?;
        side.docker("image rm committed")?;
        let cleaned = side.clean();
        side.docker("volume rm --force sent")?;
        sent.and_then(|outcomes| cleaned.map(|()| outcomes))
    })?;
    let different = swarm.iter().zip(&skep).filter(|(swarm, skep)| swarm != skep);
    let lines =
        different.map(|((case, swarm), (_, skep))| format!("\n{case}\n  Swarm {swarm}\n  Skep  {skep}"));
    let report = String::from_iter(lines);
    ensure!(report.is_empty(), "SKEP_FUZZ_SEED={seed}:{report}");
    Ok(())
}

fn send_all(side: &Side, kinds: Kinds, seed: u32) -> Result<Outcomes> {
    for line in SET_UP {
        side.docker(line)?.ok()?;
    }
    side.docker(&format!(
        "{CREATE_SERVICE} --name peer --network app --network back skep-test"
    ))?
    .ok()?;
    // An image inherits the labels of its container.
    let peer = running_task(side, "peer")?;
    side.docker(&format!("commit --pause=false {peer} committed"))?
        .ok()?;
    side.docker("run --detach --name committed committed")?.ok()?;
    let mut random = Random::new(seed.into());
    let mut outcomes = Outcomes::new();
    for &(send, count) in kinds {
        for _ in 0..count {
            send(side, &mut random, &mut outcomes)?;
        }
    }
    let plain = side
        .docker("ps --filter is-task=false --format {{.Names}}")?
        .ok()?;
    outcomes.push(("a container from a task's image".to_string(), json!(plain)));
    Ok(outcomes)
}

fn get(side: &Side, path: &str) -> Result<Value> {
    let reply = side.request("GET", path, None)?;
    ensure!(reply.status == 200, "GET {path}: {reply:?}");
    Ok(serde_json::from_str(&reply.body)?)
}

/// Returns the status, or the response if it is an error.
fn post(side: &Side, path: &str, body: &Value) -> Result<Value> {
    let body = (!body.is_null()).then(|| body.to_string());
    let reply = side.request("POST", path, body.as_deref())?;
    Ok(match reply.status {
        status @ ..300 => json!(status),
        _ => json!(normalize(&reply.body)),
    })
}

/// Returns the members of an object that have changed, with both values.
fn changes(before: &Value, after: &Value) -> Value {
    let members = [before, after].into_iter().filter_map(Value::as_object);
    let changed = members
        .flat_map(|members| members.keys())
        .filter(|&key| before[key] != after[key]);
    let show = |key: &String| normalize(&format!("{} -> {}", before[key], after[key]));
    changed.map(|key| (key.clone(), show(key))).collect()
}

/// Sends an object's spec back. Returns the outcome, and what changed.
fn update(side: &Side, path: &str) -> Result<Value> {
    update_to(side, path, &get(side, path)?["Spec"])
}

/// Returns the outcome, and how the stored spec differs from `spec`.
fn update_to(side: &Side, path: &str, spec: &Value) -> Result<Value> {
    // The managers also change objects, and so their versions.
    let (outcome, _) = until("an update in sequence", SETTLE_TIMEOUT, || {
        let target = format!("{path}/update?version={}", get(side, path)?["Version"]["Index"]);
        let outcome = post(side, &target, spec)?;
        ensure!(!outcome.to_string().contains("out of sequence"), "{outcome}");
        Ok(Some(outcome))
    })?;
    Ok(json!([outcome, changes(spec, &get(side, path)?["Spec"])]))
}

/// Creates a network again from its inspected form.
fn send_network(side: &Side, random: &mut Random, outcomes: &mut Outcomes) -> Result<()> {
    let (driver, groups) = if random.chance(80) {
        ("overlay", options::OVERLAYS)
    } else {
        ("bridge --scope swarm", options::BRIDGES)
    };
    let case = format!(
        "network create -d {driver} {}",
        options::generate(random, groups).join(" ")
    );
    side.docker(&format!("{case} sent"))?.ok()?;
    let take = || {
        let (mut network, _) = until("the network's subnet", SETTLE_TIMEOUT, || {
            let network = get(side, "/networks/sent")?;
            let is_allocated =
                network["Options"]["com.docker.network.driver.overlay.vxlanid_list"].is_string();
            Ok((is_allocated || network["Driver"] == "bridge").then_some(network))
        })?;
        side.docker("network rm sent")?.ok()?;
        network["Created"].take();
        anyhow::Ok(network)
    };
    let before = take().context(case.clone())?;
    let created = post(side, "/networks/create", &before)?;
    let changed = (created == 201).then(take).transpose().context(case.clone())?;
    outcomes.push((
        case,
        json!([created, changed.map(|after| changes(&before, &after))]),
    ));
    Ok(())
}

/// Updates a secret or config with its own spec, and then creates it again from that spec.
fn send_payload(side: &Side, random: &mut Random, outcomes: &mut Outcomes) -> Result<()> {
    let kind = random.choose(&["secret", "config"]);
    let case = format!(
        "{kind} create {}",
        options::generate(random, options::PAYLOADS).join(" ")
    );
    side.docker(&format!("{case} sent files/one"))?.ok()?;
    let path = format!("/{kind}s/sent");
    let updated = update(side, &path)?;
    let before = get(side, &path)?["Spec"].take();
    side.docker(&format!("{kind} rm sent"))?.ok()?;
    let mut spec = before.clone();
    if *kind == "secret" {
        spec["Data"] = json!("eA==");
    }
    let created = post(side, &format!("/{kind}s/create"), &spec)?;
    let changed = changes(&before, &get(side, &path)?["Spec"]);
    side.docker(&format!("{kind} rm sent"))?.ok()?;
    outcomes.push((case, json!([updated, created, changed])));
    Ok(())
}

fn send_node(side: &Side, random: &mut Random, outcomes: &mut Outcomes) -> Result<()> {
    let node = side.docker("info --format {{.Swarm.NodeID}}")?.ok()?;
    let case = format!(
        "node update {}",
        options::generate(random, options::NODES).join(" ")
    );
    let outcome = send_and_restore(side, &format!("/nodes/{node}"), &format!("{case} {node}"))?;
    outcomes.push((case, outcome));
    Ok(())
}

fn send_swarm(side: &Side, random: &mut Random, outcomes: &mut Outcomes) -> Result<()> {
    let options = options::generate(random, options::SWARMS).join(" ");
    let case = format!("swarm update --autolock=false {options}");
    outcomes.push((case.clone(), send_and_restore(side, "/swarm", &case)?));
    Ok(())
}

/// Changes an object with a command, and sends back first its new spec and then its old one.
fn send_and_restore(side: &Side, path: &str, command: &str) -> Result<Value> {
    let old = get(side, path)?["Spec"].take();
    side.docker(command)?.ok()?;
    Ok(json!([update(side, path)?, update_to(side, path, &old)?]))
}

/// Updates a service with its own spec, which must replace no task. Duplicates the container of its task. Then
/// creates the service again from its spec.
fn send_service(side: &Side, random: &mut Random, outcomes: &mut Outcomes) -> Result<()> {
    let options = options::generate(random, options::SERVICES).join(" ");
    let case = format!("service {options}");
    let outcome = send_service_with(side, &options).context(case.clone())?;
    outcomes.push((case, outcome));
    Ok(())
}

fn send_service_with(side: &Side, options: &str) -> Result<Value> {
    side.docker(&format!("{CREATE_SERVICE} --name sent {options} skep-test"))?
        .ok()?;
    let first = running_task(side, "sent")?;
    let updated = update(side, "/services/sent")?;
    let is_kept = running_task(side, "sent")? == first;
    let spec = get(side, "/services/sent")?["Spec"].take();
    let container = get(side, &format!("/containers/{first}/json"))?;
    remove_service(side)?;
    let mut copied = containers::copy(side, &container, Method::Others)?;
    // Skep removes its additions to a task's container.
    copied.get_mut("changed").map(Value::take);
    side.docker("rm --force --volumes sent")?;
    let created = post(side, "/services/create", &spec)?;
    running_task(side, "sent")?;
    let changed = changes(&spec, &get(side, "/services/sent")?["Spec"]);
    remove_service(side)?;
    Ok(json!({"updated": updated, "kept": is_kept, "copied": copied, "created": created, "changed": changed}))
}

/// Waits for a running task, and returns its container's id.
fn running_task(side: &Side, service: &str) -> Result<String> {
    let path = format!(r#"/tasks?filters={{"service":["{service}"],"desired-state":["running"]}}"#);
    let running = until("a running task", SETTLE_TIMEOUT, || {
        let tasks = get(side, &path)?;
        let status = &tasks[0]["Status"];
        ensure!(status["State"] == "running", "{status}");
        Ok(status["ContainerStatus"]["ContainerID"]
            .as_str()
            .map(str::to_string))
    });
    running.map(|(container, _)| container)
}

/// Removes the service `sent`, and waits until its ports are free.
fn remove_service(side: &Side) -> Result<()> {
    side.docker("service rm sent")?.ok()?;
    until("the removal of the containers", SETTLE_TIMEOUT, || {
        let left = side.docker("ps --all --quiet --filter label=com.docker.swarm.service.name=sent")?;
        Ok(left.ok()?.is_empty().then_some(()))
    })
    .map(drop)
}
