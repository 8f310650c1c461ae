//! Deploys the unchanged stack files in `examples/`, with the commands in the comment at the top of each
//! file. Test nodes cannot pull images, so the test server stands in for each image.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, client, cluster, command, swarm, target_dir, until, workspace};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[slow("the_examples_work_unchanged", the_examples_work_unchanged)];

struct Example {
    file: &'static str,
    /// The name under which the file's comment deploys the stack.
    stack: &'static str,
    /// Each service, with its number of replicas.
    services: &'static [(&'static str, usize)],
    check: fn(&Fixture) -> Result<()>,
}

const EXAMPLES: &[Example] = &[
    Example {
        file: "cron.yml",
        stack: "cron",
        services: &[("cron_report", 0)],
        check: |fixture| check_job(fixture, "cron_report"),
    },
    Example {
        file: "devices.yml",
        stack: "media",
        services: &[("media_jellyfin", 1)],
        check: |fixture| check_device(fixture, "media_jellyfin"),
    },
    Example {
        file: "monitoring.yml",
        stack: "monitoring",
        services: &[("monitoring_grafana", 1), ("monitoring_prometheus", 1)],
        check: |fixture| {
            check_tcp_port(fixture, 3000)?;
            check_tcp_port(fixture, 9090)?;
            check_peer(fixture, "monitoring_grafana", "http://prometheus:9090/")
        },
    },
    Example {
        file: "network-policy.yml",
        stack: "locked",
        services: &[("locked_adminer", 1), ("locked_db", 1)],
        check: |fixture| {
            check_tcp_port(fixture, 8082)?;
            check_peer(fixture, "locked_adminer", "http://db:5432/")
        },
    },
    Example {
        file: "postgres.yml",
        stack: "shop",
        services: &[("shop_adminer", 1), ("shop_db", 1)],
        check: |fixture| {
            check_tcp_port(fixture, 8081)?;
            check_peer(fixture, "shop_adminer", "http://db:5432/")
        },
    },
    Example {
        file: "rabbitmq.yml",
        stack: "rabbitmq",
        services: &[
            ("rabbitmq_rabbit1", 1),
            ("rabbitmq_rabbit2", 1),
            ("rabbitmq_rabbit3", 1),
        ],
        check: |fixture| {
            check_peer(fixture, "rabbitmq_rabbit1", "http://rabbit2:5672/")?;
            check_peer(fixture, "rabbitmq_rabbit1", "http://rabbit3:5672/")
        },
    },
    Example {
        file: "redis.yml",
        stack: "cache",
        services: &[("cache_redis", 1)],
        check: |fixture| check_peer(fixture, "cache_redis", "http://tasks.cache_redis:6379/"),
    },
    Example {
        file: "udp.yml",
        stack: "udp",
        services: &[("udp_dns", 2)],
        check: |fixture| check_port(fixture, "udp", |node| format!("{}:1053", node.address())),
    },
    Example {
        file: "website.yml",
        stack: "website",
        services: &[("website_web", 3)],
        check: |fixture| fixture.wait_for("https://www.example.com/", 200).map(drop),
    },
    Example {
        file: "whoami.yml",
        stack: "whoami",
        services: &[("whoami_whoami", 3)],
        check: |fixture| check_tcp_port(fixture, 8000),
    },
    Example {
        file: "wildcard.yml",
        stack: "wildcard",
        services: &[("wildcard_web", 1)],
        check: |fixture| fixture.wait_for("https://any.apps.example.com/", 200).map(drop),
    },
];

/// The images that need a stand-in, each with the port on which the real image listens.
const IMAGES: &[(&str, u16)] = &[
    ("adminer", 8080),
    ("coredns/coredns", 1053),
    ("grafana/grafana", 3000),
    ("jellyfin/jellyfin", 8096),
    ("nginx:alpine", 80),
    ("postgres:17", 5432),
    ("prom/prometheus", 9090),
    ("rabbitmq:4-management", 5672),
    ("redis:7-alpine", 6379),
    ("traefik/whoami", 80),
];

/// Stands in for a GPU. Containers do not get this device by default.
const DEVICE: &str = "/dev/net/tun";

/// The prerequisites that need Let's Encrypt, Cloudflare or S3. The fixture's gateway is already on.
const SKIPPED_COMMANDS: &[&str] = &[
    "skep gateway dns-challenge set ",
    "skep gateway on --email ",
    "skep volume backup on s3:",
];

fn the_examples_work_unchanged(fixture: &Fixture) -> Result<()> {
    check_each_file_has_a_case()?;
    in_parallel(&fixture.cluster.nodes, create_stand_ins)?;
    let result = in_parallel(EXAMPLES, |example| deploy(fixture.node(1), example)).and_then(|()| {
        EXAMPLES
            .iter()
            .try_for_each(|example| check(fixture, example).context(example.file))
    });
    let cleanup = clean_up(fixture).context("clean up");
    result.and(cleanup)
}

/// Deploys all stack files, and the Compose project in `examples/shop` as the stack `project`. Waits for the
/// services of the stack files.
pub fn deploy_all(fixture: &Fixture) -> Result<()> {
    in_parallel(&fixture.cluster.nodes, create_stand_ins)?;
    in_parallel(EXAMPLES, |example| deploy(fixture.node(1), example))?;
    deploy_project(fixture)?;
    for &(service, replicas) in EXAMPLES.iter().flat_map(|example| example.services) {
        let replicas = format!("{replicas}/{replicas}");
        swarm::wait_for_replicas(fixture.node(1), service, &replicas, DEFAULT_TIMEOUT)?;
    }
    Ok(())
}

fn deploy_project(fixture: &Fixture) -> Result<()> {
    // The stand-in for PostgreSQL would serve instead of running the migration.
    let changes = fixture.cluster.logs().join("shop.override.yaml");
    fs::write(&changes, r#"services: {migrate: {entrypoint: ["true"]}}"#)?;
    let mut skep = Command::new(cluster::agent_binary()?);
    skep.args([
        "stack",
        "deploy",
        "--resolve-image=never",
        "-f",
        "compose.yaml",
        "-f",
    ])
    .arg(changes)
    .arg("project")
    .current_dir(workspace().join("examples/shop"))
    .env_clear()
    .env("PATH", std::env::var_os("PATH").context("PATH is not set")?)
    .env("HOME", fixture.cluster.logs())
    .env("DOCKER_HOST", fixture.node(1).docker_host())
    .env("DOCKER_CONFIG", target_dir().join("compose"));
    command::run(&mut skep, 4 * DEFAULT_TIMEOUT)?.ok().map(drop)
}

fn check_each_file_has_a_case() -> Result<()> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(workspace().join("examples"))? {
        files.insert(entry?.file_name().to_string_lossy().into_owned());
    }
    files.retain(|file| file.ends_with(".yml") || file.ends_with(".yaml"));
    let cases: BTreeSet<String> = EXAMPLES.iter().map(|example| example.file.to_string()).collect();
    ensure!(
        files == cases,
        "examples/ has {files:?}, but EXAMPLES in {} has {cases:?}",
        file!()
    );
    Ok(())
}

fn in_parallel<T: Sync>(items: &[T], work: impl Fn(&T) -> Result<()> + Sync) -> Result<()> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(move || work(item))).collect();
        threads.into_iter().try_for_each(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

fn create_stand_ins(node: &Node) -> Result<()> {
    // The health check in postgres.yml runs `pg_isready`.
    let script = "echo '#!/bin/sh' >/bin/pg_isready && chmod +x /bin/pg_isready";
    let run = ["run", "--name", "stand-in", "--network", "none", "skep-test"];
    node.engine(&[&run[..], &["sh", "-c", script]].concat())?.ok()?;
    for &(image, port) in IMAGES {
        // The test server ignores the arguments that a service's `command` appends.
        let entrypoint = format!(r#"ENTRYPOINT ["skep-testbox", "serve", "--port", "{port}"]"#);
        node.engine(&["commit", "--change", &entrypoint, "stand-in", image])?
            .ok()?;
    }
    // Skep would copy images that were built on the manager to the other nodes, but not loaded ones.
    let archive = target_dir().join(format!("stand-ins-{}-{}.tar", std::process::id(), node.name()));
    let path = archive.to_string_lossy();
    let mut save = vec!["save", "--output", &path];
    save.extend(IMAGES.iter().map(|(image, _)| *image));
    node.engine(&save)?.ok()?;
    node.engine(&["load", "--quiet", "--input", &path])?.ok()?;
    fs::remove_file(&archive)?;
    node.engine(&["rm", "stand-in"])?.ok().map(drop)
}

/// Returns the commands in the file's comment, up to and including `docker stack deploy`.
fn commands(example: &Example) -> Result<Vec<String>> {
    let text = fs::read_to_string(workspace().join("examples").join(example.file))?;
    let mut lines: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("#   "))
        .collect();
    let deploy = format!("docker stack deploy -c {} {}", example.file, example.stack);
    let last = lines.iter().position(|line| line.ends_with(&deploy));
    let last = last.with_context(|| format!("the comment in {} lacks `{deploy}`", example.file))?;
    lines.truncate(last + 1);
    lines.retain(|line| !SKIPPED_COMMANDS.iter().any(|skipped| line.starts_with(skipped)));
    Ok(lines.into_iter().map(String::from).collect())
}

fn deploy(node: &Node, example: &Example) -> Result<()> {
    // monitoring.yml reads files that the package installs. A private mount namespace provides them.
    let script = format!(
        r#"mount -t tmpfs tmpfs /usr/share
ln -s "$PWD/../packaging" /usr/share/skep
skep() {{ env -u DOCKER_HOST DOCKER_CONTEXT=default {} "$@"; }}
{}"#,
        command::describe(&node.skep_command(&[])?),
        commands(example)?.join("\n")
    );
    let mut shell = Command::new("unshare");
    shell
        .args(["--mount", "--propagation", "private", "sh", "-ec", &script])
        .current_dir(workspace().join("examples"))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").context("PATH is not set")?)
        .env("DEVICE", DEVICE)
        .env("DOCKER_HOST", node.docker_host())
        .env("DOCKER_CONFIG", target_dir().join("docker-config"));
    command::run(&mut shell, DEFAULT_TIMEOUT)?.ok().map(drop)
}

fn check(fixture: &Fixture, example: &Example) -> Result<()> {
    let listed = fixture.docker(&["stack", "services", "--format", "{{.Name}}", example.stack])?;
    let listed: BTreeSet<&str> = listed.lines().collect();
    let expected: BTreeSet<&str> = example.services.iter().map(|(name, _)| *name).collect();
    ensure!(listed == expected, "the stack has the services {listed:?}");
    for &(service, replicas) in example.services {
        let replicas = format!("{replicas}/{replicas}");
        swarm::wait_for_replicas(fixture.node(1), service, &replicas, DEFAULT_TIMEOUT)?;
    }
    (example.check)(fixture)?;
    check_no_label_warnings(fixture, example)
}

fn check_no_label_warnings(fixture: &Fixture, example: &Example) -> Result<()> {
    let output = fixture.node(1).skep_output(&["status", "--format", "json"])?;
    let status: Value = serde_json::from_str(&output.stdout).with_context(|| output.to_string())?;
    let prefix = format!(" {}_", example.stack);
    for finding in status["findings"].as_array().context("no findings")? {
        let is_about_labels = finding["id"] == "label" || finding["id"] == "gateway-route";
        let text = finding["text"].as_str().context("a finding has no text")?;
        ensure!(!(is_about_labels && text.contains(&prefix)), "{text}");
    }
    Ok(())
}

fn check_tcp_port(fixture: &Fixture, port: u16) -> Result<()> {
    check_port(fixture, "get", |node| {
        format!("http://{}:{port}/", node.address())
    })
}

/// Checks that a published port responds on every node, and that the task sees the client's address.
/// `request` is a command of `skep-testbox`.
fn check_port(fixture: &Fixture, request: &str, target: impl Fn(&Node) -> String) -> Result<()> {
    let outside = &fixture.cluster.client;
    for node in &fixture.cluster.nodes {
        let target = target(node);
        until(&format!("a response from {target}"), DEFAULT_TIMEOUT, || {
            let replies = client::replies(&outside.testbox(&[request, &target])?)?;
            let seen = replies.first().context("no response")?.server_info()?.client;
            ensure!(seen == outside.address().to_string(), "the task sees {seen}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}

/// Checks that a task of `service` reaches `url`.
fn check_peer(fixture: &Fixture, service: &str, url: &str) -> Result<()> {
    until(&format!("{service} reaches {url}"), DEFAULT_TIMEOUT, || {
        let tasks = swarm::containers(&fixture.cluster, service)?;
        let task = tasks.first().context("no task runs")?;
        swarm::responding_hosts(fixture.node(task.node), &task.name, url, 1).map(Some)
    })?;
    Ok(())
}

fn check_device(fixture: &Fixture, service: &str) -> Result<()> {
    let tasks = swarm::containers(&fixture.cluster, service)?;
    let task = tasks.first().context("no task runs")?;
    let open = format!(": <{DEVICE}");
    fixture
        .node(task.node)
        .docker_ok(&["exec", &task.id, "sh", "-c", &open])
        .map(drop)
}

/// Checks that the job is scheduled, and that a run completes and writes a log.
fn check_job(fixture: &Fixture, service: &str) -> Result<()> {
    let node = fixture.node(1);
    let jobs = node.skep(&["cron", "ls"])?;
    ensure!(jobs.contains(service), "{jobs}");
    // The command fails while a scheduled run is in progress.
    until("the start of a run", DEFAULT_TIMEOUT, || {
        node.skep(&["cron", "run", service]).map(Some)
    })?;
    until("a complete run with a log", DEFAULT_TIMEOUT, || {
        let history = node.skep(&["cron", "ls", "--format", "json", service])?;
        let runs: Vec<Value> = serde_json::from_str(&history)?;
        ensure!(runs.iter().any(|run| run["state"] == "complete"), "{history}");
        let log = node.docker_ok(&["service", "logs", "--raw", service])?;
        ensure!(!log.is_empty(), "the log is empty");
        Ok(Some(()))
    })?;
    Ok(())
}

fn clean_up(fixture: &Fixture) -> Result<()> {
    in_parallel(EXAMPLES, |example| {
        fixture.docker(&["stack", "rm", example.stack]).map(drop)
    })?;
    fixture.node(1).skep(&["metrics", "off"])?;
    fixture.node(1).skep(&["ingress", "deny", "rm", "--all"])?;
    for example in EXAMPLES {
        for &(service, _) in example.services {
            swarm::wait_for_removal(&fixture.cluster, service, DEFAULT_TIMEOUT)?;
        }
        for line in commands(example)? {
            if let Some((_, arguments)) = line.split_once("docker secret create ") {
                fixture.docker(&["secret", "rm", arguments.trim_end_matches(" -")])?;
            }
        }
    }
    in_parallel(&fixture.cluster.nodes, remove_volumes_and_images)
}

fn remove_volumes_and_images(node: &Node) -> Result<()> {
    let volumes = node.docker_ok(&["volume", "ls", "--quiet"])?;
    for volume in volumes.lines() {
        let stack = volume.split_once('_').map(|(stack, _)| stack);
        if EXAMPLES.iter().any(|example| stack == Some(example.stack)) {
            // Replication may still be reading the volume.
            until(&format!("the removal of {volume}"), DEFAULT_TIMEOUT, || {
                node.skep(&["volume", "rm", volume, "--node", node.name()])
                    .map(Some)
            })?;
        }
    }
    let mut remove = vec!["image", "rm"];
    remove.extend(IMAGES.iter().map(|(image, _)| *image));
    node.engine(&remove)?.ok().map(drop)
}
