//! Replaces containers by copies with their inspected settings, as Portainer and Watchtower do.

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use skep_tests::swarm;

use super::options::{self, CONTAINERS, FIRST_NETWORKS, FURTHER_NETWORKS};
use super::{Outcomes, changes, get, post};
use crate::random::Random;
use crate::side::Side;

/// How a tool gives a new container its networks.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    /// Creates it with one endpoint, and connects the others before the start.
    Others,
    /// Creates it with one endpoint, disconnects that, and connects all before the start.
    All,
    /// Connects the other endpoints after the start.
    Late,
}

const METHODS: [Method; 3] = [Method::Others, Method::All, Method::Late];

/// Recreates a generated container twice, because the second copy gets whatever was added to the first.
pub fn send(side: &Side, random: &mut Random, outcomes: &mut Outcomes) -> Result<()> {
    let first = random.choose(FIRST_NETWORKS);
    let options = options::generate(random, CONTAINERS).join(" ");
    let further = options::generate(random, FURTHER_NETWORKS);
    let methods = [*random.choose(&METHODS), *random.choose(&METHODS)];
    let case = format!("container {first} {options}, then {further:?}, {methods:?}");
    let run = format!("run --detach --name sent {first} {options} skep-test");
    side.docker(&run)?.ok().context(case.clone())?;
    for network in further {
        side.docker(&format!("network connect {network} sent"))?.ok()?;
    }
    let mut seen = Vec::new();
    for method in methods {
        let old = get(side, "/containers/sent/json")?;
        side.docker("rm --force --volumes sent")?.ok()?;
        seen.push(copy(side, &old, method)?);
    }
    side.docker("rm --force --volumes sent")?;
    outcomes.push((case, json!(seen)));
    Ok(())
}

/// Creates and starts the container `sent` from an inspected one. Returns the outcome of each request, which
/// settings changed, and what the copy sees.
pub fn copy(side: &Side, old: &Value, method: Method) -> Result<Value> {
    let mut endpoints = Vec::from_iter(endpoints(old)?);
    let mode = &old["HostConfig"]["NetworkMode"];
    endpoints.sort_by_key(|(name, _)| mode != *name);
    let (first, others) = endpoints.split_first().context("no endpoint")?;
    let mut body = old["Config"].clone();
    body["HostConfig"] = old["HostConfig"].clone();
    body["NetworkingConfig"] = json!({"EndpointsConfig": {first.0: first.1}});
    let connect = |(name, endpoint): &(&String, &Value)| {
        let body = json!({"Container": "sent", "EndpointConfig": endpoint});
        post(side, &format!("/networks/{name}/connect"), &body)
    };
    let start = || post(side, "/containers/sent/start", &Value::Null);

    let mut responses = vec![post(side, "/containers/create?name=sent", &body)?];
    if responses[0] != 201 {
        return Ok(json!(responses));
    }
    match method {
        Method::All if first.0 != "host" => {
            let body = json!({"Container": "sent", "Force": true});
            responses.push(post(side, &format!("/networks/{}/disconnect", first.0), &body)?);
            responses.push(connect(first)?);
        }
        Method::Late => responses.push(start()?),
        Method::All | Method::Others => {}
    }
    for endpoint in others {
        responses.push(connect(endpoint)?);
    }
    responses.push(start()?);
    let new = get(side, "/containers/sent/json")?;
    Ok(json!({
        "responses": responses,
        "changed": [changes(&old["Config"], &new["Config"]), changes(&old["HostConfig"], &new["HostConfig"])],
        "networks": Vec::from_iter(self::endpoints(&new)?.keys()),
        "inside": look_inside(side, &new)?,
    }))
}

fn endpoints(container: &Value) -> Result<&Map<String, Value>> {
    container["NetworkSettings"]["Networks"]
        .as_object()
        .context("no networks")
}

/// Returns whether the container runs, whether it reaches the service `peer` by name, and whether its
/// `/etc/hosts` has its addresses and no others of the same networks.
fn look_inside(side: &Side, container: &Value) -> Result<Value> {
    let is_running = container["State"]["Running"] == true;
    if !is_running {
        return Ok(json!({"running": false}));
    }
    let endpoints = endpoints(container)?;
    let has_peer = endpoints.contains_key("app") || endpoints.contains_key("back");
    let reaches_peer =
        has_peer && swarm::responding_hosts(side.cluster.node(1), "sent", "http://peer/", 1).is_ok();
    let hosts = side.docker("exec sent cat /etc/hosts")?.stdout;
    let is_own = |address: &str| {
        endpoints
            .values()
            .any(|endpoint| endpoint["IPAddress"] == address)
    };
    let addresses = hosts.split_whitespace();
    let stale = addresses.filter(|word| word.starts_with("10.") && !is_own(word));
    Ok(json!({"reaches peer": reaches_peer, "has hosts": !hosts.is_empty(), "stale hosts": stale.count()}))
}
