//! Tests where new services run that name one volume: on data that was copied by hand, beside other programs that
//! write to it, and on different nodes on purpose.

use anyhow::{Context, Result, ensure};
use skep_tests::health::{Repair, check_fault_among_others, wait_until_healthy};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::TaskContainer;
use skep_tests::{Cluster, swarm};

use super::backups::{skep, status, wait_for_text};

pub const TESTS: &[Test<()>] = &[slow("services_find_and_share_a_volume_by_its_name", |()| run())];

fn run() -> Result<()> {
    let cluster = Cluster::builder("onename").nodes(3).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let result = (|| {
        let copy = [
            "run",
            "--rm",
            "--network=none",
            "-v",
            "www:/www",
            "busybox",
            "touch",
            "/www/index.php",
        ];
        cluster.node(3).engine(&copy)?.ok()?;
        members_have_a_volume_each(&cluster).context("one name on two nodes")?;
        programs_share_copied_data(&cluster).context("three programs on copied data")?;
        wait_until_healthy(cluster.node(1))
    })();
    result.with_context(|| format!("{:?}", status(cluster.node(1))))
}

/// Creates the service, and returns its container. `rest` has further options, the image and the command.
fn start(cluster: &Cluster, name: &str, rest: &str) -> Result<TaskContainer> {
    let line = format!("service create --quiet --detach --no-resolve-image --name {name} {rest}");
    cluster.node(1).docker_ok(&Vec::from_iter(line.split(' ')))?;
    wait_for_text("1/1", || swarm::replicas(cluster.node(1), name))?;
    swarm::containers(cluster, name)?
        .pop()
        .with_context(|| format!("{name} has no container"))
}

fn members_have_a_volume_each(cluster: &Cluster) -> Result<()> {
    let manager = cluster.node(1);
    for number in [1, 3] {
        let rest = format!(
            "--constraint node.hostname==node{number} --mount src=member,dst=/data busybox sleep 9999"
        );
        start(cluster, &format!("etcd{number}"), &rest)?;
    }
    let problem = "services etcd1 on node1 and etcd3 on node3 see different files in volume member";
    let confirm = || {
        let text = status(manager)?;
        let command = text
            .lines()
            .find_map(|line| line.trim().strip_prefix("then run: skep "));
        skep(manager, &format!("{} --yes", command.context("no advice")?)).map(drop)
    };
    check_fault_among_others(manager, problem, Repair::By(&confirm))?;
    let tasks = manager.docker_ok(&["service", "ps", "--quiet", "etcd3"])?;
    ensure!(tasks.lines().count() == 1, "the task was replaced: {tasks}");
    Ok(())
}

/// No service mounts the volume read-only, and they belong to no stack. Without the data, the scheduler would pick
/// the idle node2.
fn programs_share_copied_data(cluster: &Cluster) -> Result<()> {
    for (name, program) in [
        ("nginx", "skep-test"),
        ("php-fpm", "busybox sleep 9999"),
        ("backup", "busybox tail -f /dev/null"),
    ] {
        let task = start(cluster, name, &format!("--mount src=www,dst=/www {program}"))?;
        let write = ["exec", &task.id, "cp", "/www/index.php", &format!("/www/{name}")];
        cluster.node(task.node).engine(&write)?.ok()?;
    }
    Ok(())
}
