//! Prunes the volumes of a manager and a worker, with the oldest and the newest Engine, while a service is scaled
//! to 0. Only the service's volumes may stay.

use anyhow::{Context, Result, ensure};
use skep_tests::engine::Engine;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, http, swarm};

pub const TESTS: &[Test<()>] = &[slow("prune_spares_the_volumes_of_services", |()| {
    let mut engines = [Engine::System, Engine::Newest].into_iter();
    engines.try_for_each(|engine| run(engine).context(engine.name()))
})];

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&Vec::from_iter(line.split_whitespace()))
}

fn ensure_volumes(node: &Node, expected: &str) -> Result<()> {
    let listed = docker(node, "volume ls --quiet")?;
    let mut names = Vec::from_iter(
        listed
            .lines()
            .map(|name| if name.len() == 64 { "anonymous" } else { name }),
    );
    names.sort_unstable();
    ensure!(names.join(" ") == expected, "{} has {names:?}", node.name());
    Ok(())
}

fn run(engine: Engine) -> Result<()> {
    let cluster = Cluster::builder("prune").nodes(2).engine(engine).build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let (manager, worker) = (cluster.node(1), cluster.node(2));
    docker(
        manager,
        "service create --quiet --detach --no-resolve-image --name db --replicas 0 --mount src=db,dst=/db \
         --mount src=slot-{{.Task.Slot}},dst=/slot --mount src=task-{{.Task.ID}},dst=/task busybox sleep 10000",
    )?;
    for node in [manager, worker] {
        prunes(node).context(node.name().to_string())?;
    }

    manager.kill()?;
    let refusal = worker
        .docker(&["volume", "prune", "--all", "--force"])?
        .refused()?;
    ensure!(refusal.contains("no volume was pruned"), "{refusal}");
    docker(worker, "volume create")?;
    docker(worker, "volume prune --force")?;
    ensure_volumes(worker, "db nfs")?;
    manager.revive()?;
    swarm::wait_for_nodes(manager, 2, crate::DEFAULT_TIMEOUT)?;

    // The Engine's own socket knows nothing of services.
    let all: &[&str] = if engine == Engine::System { &[] } else { &["--all"] };
    worker
        .engine(&[&["volume", "prune", "--force"], all].concat())?
        .ok()?;
    ensure_volumes(worker, "nfs")?;
    docker(manager, "service rm db")?;
    docker(manager, "volume prune --all --force")?;
    ensure_volumes(manager, "nfs")
}

fn prunes(node: &Node) -> Result<()> {
    for volume in [
        "",
        "--label tier=x db",
        "--label tier=x labelled",
        "--opt type=tmpfs --opt device=tmpfs nfs",
        "other",
        "slot-7",
        "task-abc",
    ] {
        docker(node, &format!("volume create {volume}"))?;
    }
    docker(
        node,
        "run --rm --network none -v labelled:/data busybox cp /bin/busybox /data",
    )?;
    docker(node, "system prune --volumes --force")?;
    ensure_volumes(node, "db labelled nfs other slot-7 task-abc")?;
    let report = docker(node, "volume prune --all --force --filter label=tier=x")?;
    ensure!(report.contains("labelled") && !report.contains(" 0B"), "{report}");
    ensure_volumes(node, "db nfs other slot-7 task-abc")?;
    docker(node, "volume prune --all --force")?;
    ensure_volumes(node, "db nfs slot-7")?;
    // An old client prunes named volumes without being asked to.
    docker(node, "volume create other")?;
    let response = http::request(node, "POST", "/v1.41/volumes/prune", None)?;
    ensure!(response.status == 200);
    ensure_volumes(node, "db nfs slot-7")?;
    docker(node, "volume rm slot-7")?;
    ensure_volumes(node, "db nfs")
}
