//! Tests that the options of `docker service create` take effect in the container. Covers capabilities,
//! limits, users, mounts, DNS and log drivers. An option that no node supports must be refused.
//! `placement.rs` tests which node gets a task.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{http, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow("devices_reach_a_task", devices_reach_a_task),
    gate(
        "container_matches_service_options",
        container_matches_service_options,
    ),
    slow("api_only_options_are_applied", api_only_options_are_applied),
    slow("unsupported_options_are_refused", unsupported_options_are_refused),
    slow("invalid_mounts_fail_the_task", invalid_mounts_fail_the_task),
];

fn inside(fixture: &Fixture, task: &TaskContainer, script: &str) -> Result<String> {
    fixture
        .node(task.node)
        .docker_ok(&["exec", &task.id, "sh", "-c", script])
}

fn container_matches_service_options(fixture: &Fixture) -> Result<()> {
    let options = "--cap-drop ALL --cap-add CAP_NET_RAW --ulimit nofile=100:200 --sysctl net.ipv4.ip_unprivileged_port_start=7 \
        --init --read-only --user 5:6 --group 7 --workdir /etc --tty --stop-signal SIGKILL --stop-grace-period 3s \
        --dns 9.9.9.9 --dns-option timeout:3 --dns-search example.org --host db:10.9.8.7 \
        --limit-memory 64m --limit-cpu 0.5 --limit-pids 50 --log-driver json-file --log-opt max-size=1m \
        --container-label tier=test --hostname own --env A=b --no-healthcheck \
        --mount type=tmpfs,target=/scratch,tmpfs-size=1048576,tmpfs-mode=1770 \
        --mount type=bind,source=/etc,target=/host,readonly,bind-propagation=rprivate \
        --mount type=volume,source=kept,target=/data,volume-label=l=m,volume-driver=local";
    let mut arguments = vec!["service", "create", "--quiet", "--detach", "--name", "options"];
    arguments.extend(options.split_whitespace());
    arguments.extend(["busybox", "sleep", "1000"]);
    fixture.docker(&arguments)?;
    swarm::wait_for_replicas(fixture.node(1), "options", "1/1", DEFAULT_TIMEOUT)?;
    let tasks = swarm::containers(&fixture.cluster, "options")?;
    let task = tasks.first().context("no task")?;
    let facts = [
        ("grep CapBnd /proc/self/status", "CapBnd:\t0000000000002000"),
        ("awk '/open files/ {print $4, $5}' /proc/1/limits", "100 200"),
        ("cat /proc/sys/net/ipv4/ip_unprivileged_port_start", "7"),
        ("id -u; id -g; pwd; hostname; echo $A", "5\n6\n/etc\nown\nb"),
        ("id -G | tr ' ' '\\n' | grep 7", "7"),
        ("awk '$2 == \"/\" {print substr($4, 1, 2)}' /proc/mounts", "ro"),
        ("grep -o '10.9.8.7.*' /etc/hosts", "10.9.8.7\tdb"),
        (
            "grep -o 'example.org\\|timeout:3' /etc/resolv.conf | sort",
            "example.org\ntimeout:3",
        ),
        (
            "df -k /scratch | awk 'END {print $1, $2}'; stat -c %a /scratch",
            "tmpfs 1024\n1770",
        ),
        (
            "awk '$2 == \"/host\" {print substr($4, 1, 2)}' /proc/mounts; test -e /host/hostname && echo there",
            "ro\nthere",
        ),
    ];
    for (script, wanted) in facts {
        let seen = inside(fixture, task, script)?.replace('\r', "");
        ensure!(seen == wanted, "{script}: {seen:?}");
    }
    let node = fixture.node(task.node);
    let format = "{{.HostConfig.Memory}} {{.HostConfig.NanoCpus}} {{.HostConfig.PidsLimit}} {{.HostConfig.Init}} {{.HostConfig.LogConfig.Type}} {{.HostConfig.LogConfig.Config}} {{.HostConfig.Dns}} {{.Config.Tty}} {{.Config.StopSignal}} {{index .Config.Labels \"tier\"}}";
    let seen = node.docker_ok(&["inspect", "--format", format, &task.id])?;
    ensure!(
        seen == "67108864 500000000 50 true json-file map[max-size:1m] [9.9.9.9] true SIGKILL test",
        "{seen}"
    );
    let label = node.docker_ok(&["volume", "inspect", "--format", "{{.Labels.l}}", "kept"])?;
    ensure!(label == "m", "{label}");
    fixture.remove(&["options"])?;
    node.docker_ok(&["volume", "rm", "kept"])?;
    Ok(())
}

/// The swarm's own log driver for services that name none.
fn set_log_driver(fixture: &Fixture, driver: Value) -> Result<()> {
    let swarm = http::get(fixture.node(1), "/swarm")?;
    let mut spec = swarm["Spec"].clone();
    spec["TaskDefaults"] = driver;
    let path = format!("/swarm/update?version={}", swarm["Version"]["Index"]);
    let response = http::request(fixture.node(1), "POST", &path, Some(&spec))?;
    ensure!(response.status == 200, "{response:?}");
    Ok(())
}

fn api_only_options_are_applied(fixture: &Fixture) -> Result<()> {
    let driver = json!({"LogDriver": {"Name": "json-file", "Options": {"max-file": "2", "max-size": "9k"}}});
    set_log_driver(fixture, driver)?;
    let spec = json!({
        "Name": "strict",
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox", "Args": ["sleep", "1000"], "OomScoreAdj": 321, "StopSignal": "SIGKILL",
                "Privileges": {
                    "NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}, "AppArmor": {"Mode": "disabled"},
                },
            },
            "Resources": {"Limits": {"MemoryBytes": 33_554_432}, "SwapBytes": 1_048_576},
        },
    });
    let response = http::request(fixture.node(1), "POST", "/services/create", Some(&spec))?;
    ensure!(response.status == 201, "{response:?}");
    swarm::wait_for_replicas(fixture.node(1), "strict", "1/1", DEFAULT_TIMEOUT)?;
    let tasks = swarm::containers(&fixture.cluster, "strict")?;
    let task = tasks.first().context("no task")?;
    let seen = inside(
        fixture,
        task,
        "cat /proc/1/oom_score_adj; grep 'NoNewPrivs\\|Seccomp:' /proc/1/status",
    )?;
    ensure!(seen == "321\nNoNewPrivs:\t1\nSeccomp:\t0", "{seen:?}");
    let format = "{{.HostConfig.MemorySwap}} {{.HostConfig.LogConfig}} {{.HostConfig.SecurityOpt}}";
    let seen = fixture
        .node(task.node)
        .docker_ok(&["inspect", "--format", format, &task.id])?;
    println!("{seen}");
    ensure!(seen.contains("{json-file map[max-file:2 max-size:9k]}"), "{seen}");
    ensure!(seen.contains("apparmor=unconfined"), "{seen}");
    set_log_driver(fixture, json!({}))?;
    fixture.remove(&["strict"])
}

fn unsupported_options_are_refused(fixture: &Fixture) -> Result<()> {
    let create = |container: Value| {
        let spec = json!({"Name": "bad", "TaskTemplate": {"ContainerSpec": container}});
        let response = http::request(fixture.node(2), "POST", "/services/create", Some(&spec))?;
        Ok::<_, anyhow::Error>((response.status, response.message()?))
    };
    let (status, text) =
        create(json!({"Image": "busybox", "Mounts": [{"Type": "cluster", "Target": "/a"}]}))?;
    ensure!(status == 501 && text.contains("CSI"), "{text}");
    let (status, text) = create(json!({"Image": "busybox", "Isolation": "hyperv"}))?;
    ensure!(status == 501 && text.contains("Windows"), "{text}");
    let error = fixture.refused(&[
        "service",
        "create",
        "--name",
        "bad",
        "--hostname",
        "{{.Nothing}}",
        "busybox",
    ])?;
    ensure!(error.contains("can't evaluate field Nothing"), "{error}");
    ensure!(fixture.docker(&["service", "ls", "--quiet"])?.is_empty());
    Ok(())
}

/// A stack is deployed service by service, so a rejection would block the remaining services.
fn invalid_mounts_fail_the_task(fixture: &Fixture) -> Result<()> {
    let mounts = [
        (
            "missing",
            "type=bind,source=/nowhere,target=/a",
            "bind source path does not exist: /nowhere",
        ),
        (
            "relative",
            "type=volume,source=data,target=a",
            "invalid mount target, must be an absolute path: a",
        ),
    ];
    for (name, mount, _) in mounts {
        let create = ["service", "create", "--detach", "--restart-condition", "none"];
        // The second service also lacks its image. The mount error is reported before the image is pulled.
        let image = if name == "missing" {
            "busybox"
        } else {
            "no-such-image"
        };
        fixture.docker(&[&create[..], &["--name", name, "--mount", mount, image]].concat())?;
    }
    for (name, _, wanted) in mounts {
        until("a rejected task", DEFAULT_TIMEOUT, || {
            let error = fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", name])?;
            ensure!(error.contains(wanted), "{error}");
            Ok(Some(()))
        })?;
    }
    fixture.remove(&["missing", "relative"])
}

fn devices_reach_a_task(fixture: &Fixture) -> Result<()> {
    let create = [
        "service",
        "create",
        "--detach",
        "--no-resolve-image",
        "--name",
        "devices",
    ];
    let error = fixture.refused(
        &[
            &create[..],
            &["--container-label", "skep.devices=zero", "busybox"],
        ]
        .concat(),
    )?;
    ensure!(error.contains("'zero' is not a device"), "{error}");
    let options = [
        "--container-label",
        "skep.devices=/dev/zero:/dev/sensor:r",
        "--stop-signal",
        "SIGKILL",
    ];
    let tasks = fixture.create("devices", &options, "1/1")?;
    let seen = inside(
        fixture,
        &tasks[0],
        "stat -c %t:%T /dev/sensor; head -c 3 /dev/sensor | wc -c",
    )?;
    ensure!(seen == "1:5\n3", "{seen}");
    a_cdi_device_reaches_a_task(fixture)?;
    let missing = ["--container-label-add", "skep.devices=/dev/missing", "devices"];
    fixture.docker(
        &[
            &["service", "update", "--detach", "--no-resolve-image"],
            &missing[..],
        ]
        .concat(),
    )?;
    until("an error that names the device", DEFAULT_TIMEOUT, || {
        let errors = fixture.docker(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", "devices"])?;
        ensure!(errors.contains("/dev/missing"), "{errors}");
        Ok(Some(()))
    })?;
    fixture.remove(&["devices"])
}

fn a_cdi_device_reaches_a_task(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let version = node
        .engine(&["version", "--format", "{{.Server.APIVersion}}"])?
        .ok()?;
    // Engine 28.2, with API 1.50, is the first that enables CDI by default.
    if version.as_str() < "1.50" {
        println!("    SKIPPED: this Engine has no CDI");
        return Ok(());
    }
    let device = json!({"path": "/dev/gpu0", "hostPath": "/dev/zero"});
    let spec = json!({"cdiVersion": "0.5.0", "kind": "example.com/gpu", "devices": [
        {"name": "first", "containerEdits": {"deviceNodes": [device]}},
    ]});
    let write = format!("mkdir -p /run/cdi && echo '{spec}' >/run/cdi/gpu.json");
    node.exec(&["sh", "-c", &write])?.ok()?;
    let options = "--container-label skep.devices=example.com/gpu=first --constraint node.hostname==node1";
    let tasks = fixture.create("gpu", &options.split(' ').collect::<Vec<_>>(), "1/1")?;
    let seen = inside(fixture, &tasks[0], "stat -c %t:%T /dev/gpu0")?;
    ensure!(seen == "1:5", "{seen}");
    node.exec(&["rm", "/run/cdi/gpu.json"])?.ok()?;
    fixture.remove(&["gpu"])
}
