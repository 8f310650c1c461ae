//! The operations whose peer is Docker Swarm mode. The peer of a `skep` command or of a request of the dashboard
//! is what shows the same facts in Swarm.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::{Cluster, Node, http, swarm, wait};

use super::inputs::Inputs;
use super::recorder::{Recorder, SKEP};
use super::shell::{Operation, Shell, compare_all, same, versus};

const PEER_NAME: &str = "Swarm";
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const PREPARE: &str = r#"create="docker service create --detach --no-resolve-image --mount type=bind,src=$INPUTS,dst=/in"
$create --name short --replicas "$TASKS" busybox sh -c 'head /in/log; exec sleep 1d'
$create --name long --replicas 3 busybox sh -c 'cat /in/log; echo END; exec sleep 1d'
printf 'version: "3.8"\nservices:\n' >stack.yml
for name in a b c d e; do echo "  $name: {image: busybox, deploy: {replicas: 0}}" >>stack.yml; done"#;
const HAS_ALL_LOGS: &str = "test $(docker service logs --tail 1 --raw long | grep -c END) = 3";

#[rustfmt::skip]
const OPERATIONS: &[Operation] = &[
    same("docker node ls", 20, "docker node ls"),
    same("docker node update", 10, "docker node update --label-add n=$N node2"),
    same("docker service ls, 200 services", 10, "docker service ls"),
    same("docker service ps, 30 tasks", 10, "docker service ps short"),
    same("docker service inspect", 20, "docker service inspect short"),
    same("docker service logs, 30 tasks", 10, "docker service logs short"),
    same("docker service logs, 30 MB", 1, "docker service logs --raw long"),
    same("docker service create", 10, "docker service create --detach --no-resolve-image --name new$N --replicas 0 busybox"),
    same("docker service update", 10, "docker service update --detach --no-resolve-image --env-add A=1 new$N"),
    same("docker service rm", 10, "docker service rm new$N"),
    same("docker secret create, ls and rm", 5, "docker secret create s stack.yml; docker secret ls; docker secret rm s"),
    same("docker config create and rm, 400 KB", 5, "docker config create c blob; docker config rm c"),
    same("docker network create and rm", 5, "docker network create --driver overlay n$N; docker network rm n$N"),
    same("docker stack deploy, 5 services", 5, "docker stack deploy --resolve-image never --compose-file stack.yml s$N"),
    same("docker stack ls", 10, "docker stack ls"),
    versus("skep stack export", 5, "docker service inspect $(docker stack services --quiet s0)", "skep stack export s0"),
    same("docker stack rm", 5, "docker stack rm s$N"),
    same("GET /nodes, 200 times", 3, r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/nodes#[1-200]'"#),
    same("GET /services, 50 times", 3, r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/services#[1-50]'"#),
    same("GET /tasks, 50 times", 3, r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/tasks#[1-50]'"#),
    // The command fails if it has a finding, which a test node may have.
    versus("skep status", 10, "docker node ls; docker service ls", "skep status || test $? = 1"),
    versus("skep ps", 10, "docker node ps node1 node2 node3", "skep ps"),
    versus("skep explain", 10, "docker service ps --no-trunc short", "skep explain short"),
    versus("skep volume ls", 20, "docker volume ls", "skep volume ls"),
    versus("the dashboard's services, 50 times", 3,
        r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/services#[1-50]'"#,
        r#"$NODE curl -sSfk --oauth2-bearer "$TOKEN" 'https://localhost:2378/api/services#[1-50]'"#),
    versus("the dashboard's nodes, 200 times", 3,
        r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/nodes#[1-200]'"#,
        r#"$NODE curl -sSfk --oauth2-bearer "$TOKEN" 'https://localhost:2378/api/nodes#[1-200]'"#),
];

pub fn requests(clusters: [&Cluster; 2], inputs: &mut Inputs, recorder: &mut Recorder) -> Result<()> {
    inputs.write_log("log", 10_000_000)?;
    inputs.write_blob("blob", 400_000)?;
    let nodes = clusters.map(|cluster| cluster.node(1));
    nodes[SKEP].skep(&["ui", "on"])?;
    let link = nodes[SKEP].skep(&["ui", "link"])?;
    let token = link
        .split_once("/#")
        .and_then(|(_, rest)| rest.split_whitespace().next());
    let token = token.context("the dashboard's link has no token")?;
    let tasks = inputs.scaled(30);
    let shell = |node| {
        anyhow::Ok(
            Shell::new(node, inputs)?
                .with("TASKS", tasks)
                .with("TOKEN", token),
        )
    };
    let shells = [shell(nodes[0])?, shell(nodes[1])?];
    let specs = Vec::from_iter((0..inputs.scaled(200)).map(|number| idle_service(number, inputs)));
    for (node, shell) in nodes.iter().zip(&shells) {
        shell.run(PREPARE)?;
        specs.iter().try_for_each(|spec| create(node, spec))?;
        swarm::wait_for_replicas(*node, "short", &format!("{tasks}/{tasks}"), TIMEOUT)?;
        wait::until("the logs", TIMEOUT, || shell.run(HAS_ALL_LOGS).map(Some))?;
    }
    compare_all(OPERATIONS, PEER_NAME, &shells, inputs, recorder)
}

pub fn ports(clusters: [&Cluster; 2], inputs: &mut Inputs, recorder: &mut Recorder) -> Result<()> {
    let mut ports = Vec::from_iter(10_000..30_000);
    inputs.random.shuffle(&mut ports);
    ports.truncate(inputs.scaled(800));
    let specs = Vec::from_iter(ports.iter().map(|&port| {
        let mut spec = idle_service(port, inputs);
        spec["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80, "PublishedPort": port}]});
        spec
    }));
    let has_last_port = format!("nft list table inet skep | grep -qw {}", ports[ports.len() - 1]);
    recorder.compare("create 800 services with a port each", PEER_NAME, 1, |side, _| {
        let cluster = clusters[side];
        specs.iter().try_for_each(|spec| create(cluster.node(1), spec))?;
        // Swarm's nodes do nothing for a port until its service has a task.
        for node in cluster.nodes.iter().filter(|_| side == SKEP) {
            wait::every(POLL_INTERVAL, "the last port", TIMEOUT, || {
                node.exec(&["sh", "-c", &has_last_port])?.ok().map(Some)
            })?;
        }
        Ok(())
    })
}

pub fn tasks(clusters: [&Cluster; 2], inputs: &mut Inputs, recorder: &mut Recorder) -> Result<()> {
    let nodes = clusters.map(|cluster| cluster.node(1));
    for node in nodes {
        node.docker_ok(&["network", "create", "--driver", "overlay", "app"])?;
    }
    let replicas = inputs.scaled(120);
    let spec = json!({
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "skep-test"}, "Networks": [{"Target": "app"}]},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": inputs.random.u16(10_000..30_000)}]},
    });
    recorder.compare(
        "start 120 tasks with an overlay and a port",
        PEER_NAME,
        1,
        |side, _| {
            create(nodes[side], &spec)?;
            let running = wait::every(POLL_INTERVAL, "the tasks", TIMEOUT, || {
                let services = http::get(nodes[side], "/v1.41/services?status=1")?;
                Ok((services[0]["ServiceStatus"]["RunningTasks"] == replicas).then_some(()))
            });
            running.map(drop)
        },
    )
}

/// A service without tasks, with the labels and variables of a usual one.
fn idle_service(number: usize, inputs: &mut Inputs) -> Value {
    let count = inputs.random.usize(..10);
    let variables = Vec::from_iter((0..count).map(|_| format!("{}={}", inputs.word(20), inputs.word(60))));
    json!({
        "Name": format!("{}-{number}", inputs.word(30)),
        "Labels": {inputs.word(30): inputs.word(60)},
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox", "Env": variables}},
        "Mode": {"Replicated": {"Replicas": 0}},
    })
}

fn create(node: &Node, spec: &Value) -> Result<()> {
    let response = http::request(node, "POST", "/v1.41/services/create", Some(spec))?;
    ensure!(
        response.status == 201,
        "create a service: {}",
        response.message()?
    );
    Ok(())
}
