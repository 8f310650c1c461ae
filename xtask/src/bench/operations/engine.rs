//! Plain docker commands. They pass `skep relay` and the agent, as on a host with the package.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::process::Command;

use anyhow::Result;
use skep_tests::Cluster;

use super::inputs::Inputs;
use super::recorder::{PEER, Recorder};
use super::shell::{Operation, Shell, compare_all, same};

const PREPARE: &str = r#"for number in $(seq "$CONTAINERS"); do docker create busybox; done
docker run --name short busybox head /etc/passwd
docker run --detach --name long --volume "$INPUTS:/in" busybox cat /in/log; docker wait long
docker run --detach --name box --volume "$INPUTS:/in" busybox sleep 1d"#;

#[rustfmt::skip]
const OPERATIONS: &[Operation] = &[
    same("docker version", 20, "docker version"),
    same("docker info", 10, "docker info"),
    same("docker ps, 100 containers", 10, "docker ps --all"),
    same("docker inspect", 20, "docker inspect box"),
    same("docker image ls", 20, "docker image ls"),
    same("docker network ls", 20, "docker network ls"),
    same("docker volume create, ls and rm", 5, "docker volume create data; docker volume ls; docker volume rm data"),
    same("docker run --rm", 3, "docker run --rm busybox true"),
    same("docker exec", 10, "docker exec box true"),
    same("docker exec, 300 MB of output", 1, "docker exec box cat /in/blob"),
    same("docker logs, 2 lines", 20, "docker logs short"),
    same("docker logs, 100 MB", 1, "docker logs long"),
    same("docker cp, a small file", 5, "docker cp box:/etc/passwd -"),
    same("docker cp, 300 MB from a container", 3, "docker cp box:/in/blob -"),
    same("docker cp, 300 MB to a container", 1, "docker cp blob box:/tmp/blob; docker exec box rm /tmp/blob"),
    same("docker save", 5, "docker save skep-test"),
    same("GET /_ping, 500 times", 3, r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/_ping#[1-500]'"#),
    same("GET /containers/json, 50 times", 2, r#"curl -sSf --unix-socket "$SOCKET" 'http://docker/containers/json?all=1#[1-50]'"#),
];

pub fn measure(cluster: &Cluster, inputs: &mut Inputs, recorder: &mut Recorder) -> Result<()> {
    let node = cluster.node(1);
    inputs.write_log("log", 100_000_000)?;
    inputs.write_blob("blob", 300_000_000)?;
    let socket = cluster.directory().join("relay.sock");
    let shell = Shell::new(node, inputs)?.with("CONTAINERS", inputs.scaled(100));
    let hosts = [node.engine_host(), format!("unix://{}", socket.display())];
    let shells = hosts.map(|host| shell.clone().with_host(&host));
    shells[PEER].run(PREPARE)?;
    let mut relay = Command::new(node.agent_program()?)
        .args([
            "relay",
            "--socket",
            node.docker_host().trim_start_matches("unix://"),
        ])
        .stdin(OwnedFd::from(UnixListener::bind(socket)?))
        .spawn()?;
    let result = compare_all(OPERATIONS, "Engine", &shells, inputs, recorder);
    relay.kill()?;
    relay.wait()?;
    result
}
