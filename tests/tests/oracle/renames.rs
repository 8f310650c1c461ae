//! Renames, removes and recreates a database that stops slowly, in Swarm and in Skep, on one active node and on
//! three. Swarm's successor may write beside the old container, or start without its data. Skep's must do
//! neither, and must run wherever Swarm's does.

use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, swarm, until};

use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[slow("a_successor_is_no_worse_than_in_swarm", compare)];

const TIMEOUT: Duration = Duration::from_secs(90);
/// Notes in the container what it has found in the volume.
const DATABASE: &str = "cd /data; found=alone; test -e used || found=empty; mkdir lock || found=overlap
    touch used; trap 'sleep 5; rmdir lock; exit' TERM; echo $found >/found; sleep 9999 & wait";

/// The steps that replace the service `old`, and the name of its successor.
const CASES: [(&[&str], &str); 4] = [
    (&["rm old", "create new"], "new"),
    (&["create new", "rm old"], "new"),
    (&["create new", "scale old=0"], "new"),
    (&["rm old", "create old"], "old"),
];

fn compare(_: &()) -> Result<()> {
    build_images()?;
    let (swarm, skep) = concurrently(|| run_cases("renamesa", false), || run_cases("renamesb", true))?;
    for ((case, swarm), (_, skep)) in swarm.iter().zip(&skep) {
        println!("    {case}: Swarm {swarm}, Skep {skep}");
    }
    ensure!(skep.iter().all(|(_, found)| found == "alone"), "{skep:?}");
    // Otherwise the cases have not created the situation.
    ensure!(swarm.iter().any(|(_, found)| found == "overlap"), "{swarm:?}");
    Ok(())
}

/// Returns each case with what the successor has found.
fn run_cases(label: &str, has_agent: bool) -> Result<Vec<(String, String)>> {
    let builder = Cluster::builder(label).nodes(3).engine(Engine::System);
    let cluster = if has_agent {
        builder
    } else {
        builder.without_agent()
    }
    .build()?;
    swarm::form_with_managers(&cluster, 1)?;
    let mut outcomes = Vec::new();
    for (nodes, availability) in [(1, "pause"), (3, "active")] {
        for node in ["node2", "node3"] {
            // Swarm refuses an update that coincides with a report of the node.
            let update = ["node", "update", "--availability", availability, node];
            until("the node's update", TIMEOUT, || {
                cluster.node(1).docker_ok(&update).map(Some)
            })?;
        }
        for (steps, successor) in CASES {
            let found = run_case(&cluster, &format!("data{}", outcomes.len()), steps, successor)?;
            outcomes.push((format!("{} on {nodes} of 3 nodes", steps.join(", ")), found));
        }
    }
    Ok(outcomes)
}

/// The names of the services begin with the name of their volume.
fn run_case(cluster: &Cluster, volume: &str, steps: &[&str], successor: &str) -> Result<String> {
    let run = |step: &str| {
        let line = match step.split_once(' ') {
            Some(("create", name)) => format!(
                "create --quiet --detach --no-resolve-image --name {volume}{name} --mount src={volume},dst=/data busybox sh -c"
            ),
            _ => step
                .replace(' ', &format!(" {volume}"))
                .replace("scale", "scale --detach"),
        };
        let script = step.starts_with("create").then_some(DATABASE);
        let words = ["service"].into_iter().chain(line.split(' ')).chain(script);
        cluster.node(1).docker_ok(&Vec::from_iter(words))
    };
    let wait_for_start = |name: &str, old_id: &str| {
        let started = until("the start of a database", TIMEOUT, || {
            let mut tasks = swarm::containers(cluster, &format!("{volume}{name}"))?.into_iter();
            let Some(task) = tasks.find(|task| task.id != old_id) else {
                return Ok(None);
            };
            let found = cluster
                .node(task.node)
                .engine(&["exec", &task.id, "grep", ".", "/found"])?;
            Ok(Some((task.id, found.ok()?.trim().to_string())))
        });
        started.map(|(started, _)| started)
    };
    run("create old")?;
    let (old_id, _) = wait_for_start("old", "")?;
    for step in steps {
        run(step)?;
    }
    let (_, found) = wait_for_start(successor, &old_id)?;
    run(&format!("rm {successor}"))?;
    Ok(found)
}
