//! Causes faults, and follows the advice of `skep status` until the swarm is healthy. The test has a cluster
//! of its own, because the advice removes a node.

use anyhow::{Result, ensure};
use skep_tests::health::{Repair, check_fault};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, client, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[slow(
    "printed_advice_ends_each_fault",
    printed_advice_ends_each_fault,
)];

fn printed_advice_ends_each_fault(_: &()) -> Result<()> {
    let cluster = Cluster::builder("advice").nodes(3).build()?;
    swarm::form(&cluster)?;
    failing_cron_job(cluster.node(1))?;
    crash_loop(cluster.node(1))?;
    stopped_server(cluster.node(1))?;
    no_matching_node(cluster.node(1))?;
    route_without_gateway(cluster.node(1))?;
    paused_update(&cluster)?;
    floating_ip_without_holder(cluster.node(1))?;
    lost_manager(&cluster)
}

fn failing_cron_job(node: &Node) -> Result<()> {
    let create = [
        "service",
        "create",
        "--detach",
        "--name=dump",
        "--replicas=0",
        "--restart-delay=0s",
    ];
    let rest = ["--label=skep.cron.schedule=@every 10s", "skep-test", "false"];
    node.docker_ok(&[&create[..], &rest].concat())?;
    until("a second run", DEFAULT_TIMEOUT, || {
        let runs = node.skep(&["cron", "ls", "dump"])?;
        ensure!(
            runs.lines().filter(|run| run.contains("failed")).count() >= 2,
            "{runs}"
        );
        Ok(Some(()))
    })?;
    let remove = || node.docker_ok(&["service", "rm", "dump"]).map(drop);
    check_fault(node, "service dump", Repair::AdviceThen(&remove))
}

fn crash_loop(node: &Node) -> Result<()> {
    let now = || client::unix_ms() / 1000;
    let since = (now() - 1).to_string();
    let create = [
        "service",
        "create",
        "--detach",
        "--name=crash",
        "--restart-delay=1s",
    ];
    node.docker_ok(&[&create[..], &["skep-test", "false"]].concat())?;
    until("the event crash-loop", DEFAULT_TIMEOUT, || {
        let end = now().to_string();
        let events = node.docker_ok(&[
            "events",
            "--filter=event=crash-loop",
            "--since",
            &since,
            "--until",
            &end,
        ])?;
        let is_reported = |line: &str| line.contains("name=crash") && line.contains("non-zero exit (1)");
        ensure!(events.lines().any(is_reported), "{events}");
        Ok(Some(()))
    })?;
    let remove = || node.docker_ok(&["service", "rm", "crash"]).map(drop);
    check_fault(node, "service crash", Repair::AdviceThen(&remove))
}

/// Pauses a task, and then stops it. It ends with exit code 0, which `on-failure` does not restart.
fn stopped_server(node: &Node) -> Result<()> {
    let options = "service create --detach --name=term --constraint=node.hostname==node1 --publish=8086:80 \
                   --restart-condition=on-failure busybox sh -c";
    let script = "trap 'exit 0' TERM; httpd -p 80; while :; do sleep 1; done";
    node.docker_ok(&Vec::from_iter(options.split(' ').chain([script])))?;
    swarm::wait_for_replicas(node, "term", "1/1", DEFAULT_TIMEOUT)?;
    let container = node.docker_ok(&["ps", "--quiet", "--filter=name=term"])?;
    node.docker_ok(&["pause", &container])?;
    check_fault(node, "service term has a paused task", Repair::LastResort)?;
    node.docker_ok(&["stop", &container])?;
    check_fault(node, "service term runs 0 of 1 tasks", Repair::LastResort)?;
    swarm::wait_for_replicas(node, "term", "1/1", DEFAULT_TIMEOUT)?;
    node.docker_ok(&["service", "rm", "term"]).map(drop)
}

/// Creates a service with the options, in which `_` stands for a space. The status must mention `text` until
/// the service is removed.
fn check_until_removed(node: &Node, options: &str, text: &str) -> Result<()> {
    let create = format!("service create --detach --name=idle {options} skep-test");
    let words = Vec::from_iter(create.split(' ').map(|word| word.replace('_', " ")));
    node.docker_ok(&Vec::from_iter(words.iter().map(String::as_str)))?;
    let remove = || node.docker_ok(&["service", "rm", "idle"]).map(drop);
    check_fault(node, text, Repair::AdviceThen(&remove))
}

fn no_matching_node(node: &Node) -> Result<()> {
    for (options, text) in [
        ("--mode=global --publish=8082:80", "service idle has no task"),
        ("--mode=global-job", "job idle waits"),
        (
            "--mode=global-job --label=skep.cron.schedule=@every_10s",
            "the last run of service idle failed",
        ),
    ] {
        check_until_removed(node, &format!("{options} --constraint=node.labels.x==y"), text)?;
    }
    Ok(())
}

fn route_without_gateway(node: &Node) -> Result<()> {
    node.docker_ok(&["network", "create", "--driver=overlay", "app"])?;
    let create = "service create --detach --name=site --network=app --label=skep.http.port=80 \
                  --label=skep.http.routers.site.rule=Host(`a.test`) skep-test";
    node.docker_ok(&Vec::from_iter(create.split(' ')))?;
    check_fault(node, "service site has a route", Repair::LastResort)?;
    node.docker_ok(&["service", "rm", "site"])?;
    node.skep(&["gateway", "off"]).map(drop)
}

fn paused_update(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    swarm::create(cluster, "web", &[], "1/1")?;
    node.docker_ok(&[
        "service", "update", "--quiet", "--detach", "--args", "false", "web",
    ])?;
    check_fault(node, "the update of service web is paused", Repair::LastResort)?;
    swarm::remove(cluster, &["web"])
}

fn floating_ip_without_holder(node: &Node) -> Result<()> {
    let set = |availability: &str| -> Result<()> {
        for name in ["node1", "node2", "node3"] {
            // The update fails if the node reports a change at the same time.
            until("the node's new availability", DEFAULT_TIMEOUT, || {
                node.docker_ok(&["node", "update", "--availability", availability, name])
                    .map(Some)
            })?;
        }
        Ok(())
    };
    node.skep(&["floating-ip", "add", "192.168.50.100/24"])?;
    set("drain")?;
    check_fault(
        node,
        "floating IP 192.168.50.100",
        Repair::AdviceThen(&|| set("active")),
    )?;
    node.skep(&["floating-ip", "rm", "192.168.50.100"]).map(drop)
}

fn lost_manager(cluster: &Cluster) -> Result<()> {
    let lost = cluster.node(3);
    lost.kill()?;
    check_fault(cluster.node(1), "node node3 is down", Repair::LastResort)?;
    lost.revive()?;
    check_fault(lost, "this node was removed", Repair::LastResort)
}
