//! Replays the API calls with which Dokploy, CapRover and Portainer build, deploy and recreate. None of them
//! is in a package, so these tests send the same kinds of requests in the same order.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::session::SessionKind;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, http, swarm, until};

use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;
use crate::local_images::build_tag;
use crate::updates::wait_for_status;

pub const TESTS: &[Test<Fixture>] = &[
    slow("dokploy_deploys_prunes_and_rolls_back", dokploy_application),
    slow("dokploy_rebuilds_a_database", dokploy_database),
    slow("dokploy_connects_its_proxy_to_projects", dokploy_proxy),
    slow("caprover_deploys_and_rolls_back", caprover),
    slow("portainer_recreates_a_container", portainer),
];

const NETWORK: &str = "platform";
const PRUNE: &str = "/images/prune?filters=%7B%22dangling%22:[%22false%22],%22label%22:[%22local=web%22]%7D";

fn call(node: &Node, method: &str, path: &str, body: &Value) -> Result<Value> {
    let path = format!("/v1.44{path}");
    let response = http::request(node, method, &path, Some(body).filter(|body| !body.is_null()))?;
    let text = String::from_utf8_lossy(&response.body);
    ensure!(response.status < 300, "{method} {path}: {text}");
    if text.is_empty() {
        Ok(Value::Null)
    } else {
        response.json()
    }
}

fn get(node: &Node, path: &str) -> Result<Value> {
    call(node, "GET", path, &Value::Null)
}

/// Runs a test on an attachable network, and removes its service and its images.
fn with_network(fixture: &Fixture, service: &str, test: impl FnOnce(&Node) -> Result<()>) -> Result<()> {
    fixture.docker(&["network", "create", "--driver=overlay", "--attachable", NETWORK])?;
    test(fixture.node(1))?;
    fixture.remove(&[service])?;
    for node in &fixture.cluster.nodes {
        let prune = ["image", "prune", "--all", "--force", "--filter=label=local=web"];
        node.engine(&prune)?.ok()?;
    }
    until("the removal of the network", DEFAULT_TIMEOUT, || {
        fixture.docker(&["network", "rm", NETWORK]).map(Some)
    })
    .map(drop)
}

/// Sends a whole spec, with `ForceUpdate` plus one.
fn redeploy(manager: &Node, name: &str, mut spec: Value) -> Result<()> {
    let service = get(manager, &format!("/services/{name}"))?;
    let forced = service["Spec"]["TaskTemplate"]["ForceUpdate"].as_u64();
    spec["TaskTemplate"]["ForceUpdate"] = json!(forced.unwrap_or(0) + 1);
    let path = format!("/services/{name}/update?version={}", service["Version"]["Index"]);
    call(manager, "POST", &path, &spec).map(drop)
}

/// Waits until the service has a task on each node, and all of them run this build.
fn wait_for_build(fixture: &Fixture, service: &str, version: &str) -> Result<()> {
    until(&format!("build {version}"), DEFAULT_TIMEOUT, || {
        let containers = swarm::containers(&fixture.cluster, service)?;
        ensure!(containers.len() == 3, "{containers:?}");
        for container in &containers {
            let exec = ["exec", &container.id, "cat", "/version"];
            ensure!(fixture.node(container.node).docker_ok(&exec)? == version);
        }
        Ok(Some(()))
    })
    .map(drop)
}

fn application(name: &str, image: &str) -> Value {
    let update = json!({"Parallelism": 0, "Order": "start-first", "FailureAction": "rollback", "Monitor": 1_000_000_000});
    json!({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": image, "Command": ["skep-testbox", "serve"], "StopGracePeriod": 0},
            "Networks": [{"Target": NETWORK}],
        },
        "Mode": {"Replicated": {"Replicas": 3}},
        "UpdateConfig": update,
        "RollbackConfig": {"Parallelism": 0, "Order": "start-first", "Monitor": 1_000_000_000},
    })
}

/// Dokploy builds one tag again and again, and prunes all unused images every night.
fn dokploy_application(fixture: &Fixture) -> Result<()> {
    with_network(fixture, "shop", |manager| {
        let spec = application("shop", "shop:latest");
        let prune = || {
            for node in &fixture.cluster.nodes {
                let report = call(node, "POST", PRUNE, &Value::Null)?;
                ensure!(!report.to_string().contains("shop:"), "{report}");
            }
            get(manager, "/images/shop:latest/json")
        };
        build_tag(fixture, "shop", "skep-test", "1")?;
        call(manager, "POST", "/services/create", &spec)?;
        wait_for_build(fixture, "shop", "1")?;
        prune()?;
        // After any error, Dokploy creates the service again.
        fixture.remove(&["shop"])?;
        call(manager, "POST", "/services/create", &spec)?;
        wait_for_build(fixture, "shop", "1")?;

        build_tag(fixture, "shop", "skep-test", "2")?;
        redeploy(manager, "shop", spec.clone())?;
        wait_for_status(fixture, "shop", "completed")?;
        wait_for_build(fixture, "shop", "2")?;
        prune()?;
        fixture.docker(&["service", "rollback", "--quiet", "shop"])?;
        wait_for_build(fixture, "shop", "1")
    })
}

/// A rebuild removes the service and its volume, and creates the service again.
fn dokploy_database(fixture: &Fixture) -> Result<()> {
    with_network(fixture, "store", |manager| {
        let spec = json!({
            "Name": "store",
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "skep-test", "StopGracePeriod": 0,
                    "Mounts": [{"Type": "volume", "Source": "store-data", "Target": "/data"}],
                },
                "Networks": [{"Target": NETWORK}],
                "Placement": {"Constraints": [format!("node.hostname=={}", manager.name())]},
            },
            "UpdateConfig": {"Parallelism": 1, "Order": "stop-first", "Monitor": 1_000_000_000},
            "EndpointSpec": {"Mode": "dnsrr", "Ports": [{"TargetPort": 80, "PublishedPort": 18_092, "PublishMode": "host"}]},
        });
        let in_task = |script: &str| {
            swarm::wait_for_replicas(manager, "store", "1/1", DEFAULT_TIMEOUT)?;
            let tasks = swarm::containers(&fixture.cluster, "store")?;
            let task = tasks.first().context("no task")?;
            manager.docker_ok(&["exec", &task.id, "sh", "-ec", script])
        };
        call(manager, "POST", "/services/create", &spec)?;
        in_task("touch /data/rows")?;
        redeploy(manager, "store", spec.clone())?;
        wait_for_status(fixture, "store", "completed")?;
        ensure!(in_task("ls /data")? == "rows");

        fixture.remove(&["store"])?;
        until("the removal of the volume", DEFAULT_TIMEOUT, || {
            call(manager, "DELETE", "/volumes/store-data", &Value::Null).map(Some)
        })?;
        call(manager, "POST", "/services/create", &spec)?;
        ensure!(in_task("ls /data")?.is_empty());
        let url = format!("http://{}:18092/", manager.address());
        ensure!(fixture.cluster.client.get(&url, 1)?[0].ok);
        Ok(())
    })?;
    until("the removal of the volume", DEFAULT_TIMEOUT, || {
        fixture.docker(&["volume", "rm", "store-data"]).map(Some)
    })
    .map(drop)
}

/// Dokploy's proxy is a plain container with published ports, which is connected to the network of each isolated
/// project. The names of these networks sort first, so Docker prefers them for the default route.
fn dokploy_proxy(fixture: &Fixture) -> Result<()> {
    const PORT: u16 = 18_093;
    /// Longer than the time for which Skep forwards a port that a bridge has taken.
    const HANDOVER: Duration = Duration::from_secs(12);
    let node = fixture.node(1);
    let docker = |line: &str| node.docker_ok(&Vec::from_iter(line.split(' ')));
    let client = &fixture.cluster.client;
    let target = format!("{}:{PORT}", node.address());
    let url = format!("http://{target}/");
    let wait_until_served = || {
        until("the port", DEFAULT_TIMEOUT, || {
            Ok(client.get(&url, 1)?[0].ok.then_some(()))
        })
    };
    for name in [NETWORK, "a-stack", "b-stack"] {
        docker(&format!("network create --driver=overlay --attachable {name}"))?;
    }
    docker("network create a-project")?;
    docker(&format!(
        "run --detach --name=proxy --network={NETWORK} --publish={PORT}:80 skep-test"
    ))?;
    wait_until_served()?;

    let interval = Duration::from_millis(50);
    let open = || client.start_sessions(&target, SessionKind::Echo, 2, 5 * DEFAULT_TIMEOUT, interval);
    let load = client.start_get(&url, 100_000, interval, Duration::from_secs(10))?;
    let first = open()?;
    docker("network connect a-stack proxy")?;
    let second = open()?;
    docker("network disconnect a-stack proxy")?;
    docker("network connect a-project proxy")?;
    std::thread::sleep(HANDOVER);
    let failed = Vec::from_iter(load.stop()?.into_iter().filter(|reply| !reply.ok));
    ensure!(failed.is_empty(), "{} failed: {failed:?}", failed.len());
    for sessions in [first.stop()?, second.stop()?] {
        ensure!(sessions.iter().all(|session| session.ok), "{sessions:?}");
    }

    // The port also works after the container has lost each network with its default route.
    docker("network disconnect a-project proxy")?;
    wait_until_served()?;
    docker("network connect b-stack proxy")?;
    docker(&format!("network disconnect {NETWORK} proxy"))?;
    wait_until_served()?;
    docker(&format!("network connect {NETWORK} proxy"))?;
    wait_until_served()?;
    docker("restart proxy")?;
    wait_until_served()?;
    docker("rm --force proxy")?;
    for name in [NETWORK, "a-stack", "b-stack", "a-project"] {
        until("the removal of the network", DEFAULT_TIMEOUT, || {
            docker(&format!("network rm {name}")).map(Some)
        })?;
    }
    Ok(())
}

/// CapRover numbers its builds. It edits the inspected spec, adds fields that Docker does not know, and prunes
/// containers after each update. It removes old images by id, without force.
fn caprover(fixture: &Fixture) -> Result<()> {
    const NAME: &str = "srv-captain--blog";
    with_network(fixture, NAME, |manager| {
        let mut spec = application(NAME, "img-captain-blog:1");
        spec["name"] = spec["Name"].take();
        spec.as_object_mut().context("no object")?.remove("Name");
        build_tag(fixture, "img-captain-blog:1", "skep-test", "1")?;
        call(manager, "POST", "/services/create", &spec)?;
        wait_for_build(fixture, NAME, "1")?;
        build_tag(fixture, "img-captain-blog:2", "skep-test", "2")?;
        for version in ["2", "1"] {
            let mut service = get(manager, &format!("/services/{NAME}"))?;
            let mut spec = service["Spec"].take();
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = json!(format!("img-captain-blog:{version}"));
            spec["authconfig"] = json!({"username": "", "password": ""});
            spec["version"] = service["Version"]["Index"].take();
            redeploy(manager, NAME, spec)?;
            wait_for_build(fixture, NAME, version)?;
            wait_for_status(fixture, NAME, "completed")?;
            manager.docker_ok(&["container", "prune", "--force", "--filter=label=local=web"])?;
        }
        let id = |version| {
            anyhow::Ok(get(manager, &format!("/images/img-captain-blog:{version}/json"))?["Id"].take())
        };
        let remove = |id: &Value| {
            call(
                manager,
                "DELETE",
                &format!("/images/{}", id.as_str().context("no id")?),
                &Value::Null,
            )
        };
        for used in [id(1)?, json!("img-captain-blog:1")] {
            let error = remove(&used).err().context("an image in use was removed")?;
            ensure!(error.to_string().contains("conflict"), "{error}");
        }
        let old = id(2)?;
        until("the removal of the old build", DEFAULT_TIMEOUT, || {
            manager.docker_ok(&["container", "prune", "--force", "--filter=label=local=web"])?;
            remove(&old).map(Some)
        })?;
        ensure!(id(1).is_ok() && id(2).is_err());
        Ok(())
    })
}

/// Portainer's "Recreate" sends a container's inspected settings back, with the ids of its networks.
fn portainer(fixture: &Fixture) -> Result<()> {
    with_network(fixture, "peer", |manager| {
        fixture.create("peer", &[&format!("--network={NETWORK}")], "1/1")?;
        for network in [NETWORK, "bridge"] {
            let network = format!("--network={network}");
            let run = ["run", "--detach", "--stop-timeout=0", "--name=box", &network];
            manager.docker_ok(&[&run[..], &["skep-test"]].concat())?;
            if !network.ends_with(NETWORK) {
                manager.docker_ok(&["network", "connect", NETWORK, "box"])?;
            }
            recreate(manager, "box")?;
            ensure!(swarm::responding_hosts(manager, "box", "http://peer/", 1)?.len() == 1);
            manager.docker_ok(&["rm", "--force", "box", "box-old"])?;
        }
        Ok(())
    })
}

/// Creates the container with its first endpoint, and then connects the others.
fn recreate(node: &Node, name: &str) -> Result<()> {
    let mut old = get(node, &format!("/containers/{name}/json"))?;
    let endpoints = old["NetworkSettings"]["Networks"].take();
    let mut endpoints = endpoints.as_object().context("no networks")?.iter();
    node.docker_ok(&["stop", name])?;
    node.docker_ok(&["rename", name, &format!("{name}-old")])?;
    let path = |endpoint: &Value, action: &str| {
        let network = endpoint["NetworkID"].as_str().unwrap_or_default();
        format!("/networks/{network}/{action}")
    };
    for (_, endpoint) in endpoints.clone() {
        let body = json!({"Container": old["Id"], "Force": true});
        call(node, "POST", &path(endpoint, "disconnect"), &body)?;
    }
    let (first, endpoint) = endpoints.next().context("no endpoint")?;
    let mut body = old["Config"].take();
    body["HostConfig"] = old["HostConfig"].take();
    body["NetworkingConfig"] = json!({"EndpointsConfig": {first: endpoint}});
    call(node, "POST", &format!("/containers/create?name={name}"), &body)?;
    for (_, endpoint) in endpoints {
        let body = json!({"Container": name, "EndpointConfig": endpoint});
        call(node, "POST", &path(endpoint, "connect"), &body)?;
    }
    call(node, "POST", &format!("/containers/{name}/start"), &Value::Null).map(drop)
}
