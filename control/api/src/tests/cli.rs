//! Tests the API with the stock docker CLI.

use std::process::Stdio;

use tokio::process::Command;
use tokio::time::{Duration, timeout};

use super::{TestServer, inactive, manager};

/// Runs `docker ...` and returns its standard output. On failure, the error is its standard error.
pub async fn docker(server: &TestServer, arguments: &[&str]) -> Result<String, String> {
    let socket = format!("unix://{}", server.dir.path().join("skep.sock").display());
    let output = Command::new("docker")
        .args(["-H", &socket])
        .args(arguments)
        .env("DOCKER_CONFIG", server.dir.path())
        .env_remove("DOCKER_API_VERSION")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = timeout(Duration::from_secs(60), output).await.unwrap();
    let output = output.expect("the docker CLI is needed: `cargo xtask setup` installs it");
    let out = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(out.into_owned())
    } else {
        Err(error.into_owned())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the docker CLI"]
async fn a_user_runs_a_service() {
    let server = inactive().await;
    let init = docker(&server, &["swarm", "init", "--advertise-addr", "192.0.2.1"])
        .await
        .unwrap();
    assert!(
        init.contains("docker swarm join --token SWMTKN-1-digest-worker 192.0.2.1:2377"),
        "{init}"
    );
    let nodes = docker(
        &server,
        &[
            "node",
            "ls",
            "--format",
            "{{.Hostname}} {{.Status}} {{.ManagerStatus}} {{.Self}}",
        ],
    )
    .await
    .unwrap();
    assert_eq!(nodes, "one Ready Leader true\n");
    docker(&server, &["network", "create", "-d", "overlay", "app"])
        .await
        .unwrap();
    let networks = docker(
        &server,
        &["network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"],
    )
    .await
    .unwrap();
    assert_eq!(
        networks,
        "app overlay swarm\nbridge bridge local\ningress overlay swarm\n"
    );
    let created = docker(
        &server,
        &[
            "service",
            "create",
            "--name",
            "web",
            "--replicas",
            "3",
            "--network",
            "app",
            "-p",
            "8080:80",
            "busybox",
            "httpd",
        ],
    );
    let created = created.await.unwrap();
    assert!(created.contains("converged"), "{created}");
    let services = docker(
        &server,
        &[
            "service",
            "ls",
            "--format",
            "{{.Name}} {{.Mode}} {{.Replicas}} {{.Ports}}",
        ],
    )
    .await
    .unwrap();
    assert_eq!(services, "web replicated 3/3 *:8080->80/tcp\n");
    let tasks = docker(
        &server,
        &[
            "service",
            "ps",
            "web",
            "--format",
            "{{.Name}} {{.Node}} {{.DesiredState}}",
        ],
    )
    .await
    .unwrap();
    assert_eq!(tasks, "web.1 one Running\nweb.2 one Running\nweb.3 one Running\n");
    let pretty = docker(&server, &["service", "inspect", "--pretty", "web"])
        .await
        .unwrap();
    assert!(
        pretty.contains("Networks: app") && pretty.contains("PublishedPort = 8080"),
        "{pretty}"
    );
    docker(&server, &["service", "scale", "web=1"]).await.unwrap();
    docker(&server, &["service", "update", "--env-add", "A=b", "web"])
        .await
        .unwrap();
    docker(&server, &["service", "rollback", "web"]).await.unwrap();
    docker(&server, &["node", "update", "--label-add", "disk=ssd", "one"])
        .await
        .unwrap();
    let label = docker(
        &server,
        &["node", "inspect", "self", "--format", "{{.Spec.Labels.disk}}"],
    )
    .await
    .unwrap();
    assert_eq!(label, "ssd\n");
    docker(&server, &["service", "rm", "web"]).await.unwrap();
    docker(&server, &["network", "rm", "app"]).await.unwrap();
    let info = docker(
        &server,
        &[
            "info",
            "--format",
            "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}",
        ],
    )
    .await
    .unwrap();
    assert_eq!(info, "active true\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the docker CLI"]
async fn a_user_deploys_a_stack() {
    let server = manager().await;
    let file = server.dir.path().join("stack.yml");
    let stack = "services:\n  web:\n    image: busybox\n    ports: ['8081:80']\n    networks: [front]\n    deploy: {replicas: 2}\nnetworks:\n  front: {}\n";
    std::fs::write(&file, stack).unwrap();
    let file = file.to_string_lossy().into_owned();
    for _ in 0..2 {
        docker(
            &server,
            &["stack", "deploy", "-c", &file, "--detach=false", "shop"],
        )
        .await
        .unwrap();
    }
    let stacks = docker(&server, &["stack", "ls", "--format", "{{.Name}} {{.Services}}"])
        .await
        .unwrap();
    assert_eq!(stacks, "shop 1\n");
    let tasks = docker(
        &server,
        &["stack", "ps", "shop", "--format", "{{.Name}} {{.DesiredState}}"],
    )
    .await
    .unwrap();
    assert_eq!(tasks, "shop_web.1 Running\nshop_web.2 Running\n");
    docker(&server, &["stack", "rm", "shop"]).await.unwrap();
    assert!(server.swarm.state().services.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the docker CLI"]
async fn service_modes_match_swarm_output() {
    let server = manager().await;
    let modes: [(&str, &[&str]); 3] = [
        ("all", &["--mode", "global"]),
        ("each", &["--mode", "global-job"]),
        (
            "work",
            &[
                "--mode",
                "replicated-job",
                "--replicas",
                "3",
                "--max-concurrent",
                "2",
            ],
        ),
    ];
    for (name, options) in modes {
        let create = ["service", "create", "--detach", "--name", name];
        docker(&server, &[&create[..], options, &["busybox"]].concat())
            .await
            .unwrap();
    }
    let format = "{{.Name}} {{.Mode}} {{.Replicas}}";
    let services = docker(&server, &["service", "ls", "--format", format])
        .await
        .unwrap();
    let shown =
        "all global 1/1\neach global job 0/0 (1/1 completed)\nwork replicated job 0/2 (3/3 completed)\n";
    assert_eq!(services, shown);
    let jobs = ["service", "ls", "--quiet", "--filter", "mode=global-job"];
    assert_eq!(docker(&server, &jobs).await.unwrap().lines().count(), 1);
    let error = docker(
        &server,
        &["service", "update", "--detach", "--replicas", "4", "all"],
    )
    .await;
    assert!(
        error
            .unwrap_err()
            .contains("replicas can only be used with replicated")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the docker CLI"]
async fn errors_reach_the_user() {
    let server = manager().await;
    let error = docker(
        &server,
        &["service", "create", "--detach", "--secret", "s", "busybox"],
    )
    .await
    .unwrap_err();
    assert!(error.contains("secret not found: s"), "{error}");
    let error = docker(&server, &["service", "inspect", "none"])
        .await
        .unwrap_err();
    assert!(error.contains("no such service: none"), "{error}");
}
