//! Tests on seven nodes that no connection ends when a service grows from 1 to 20 replicas, and the holder of its address then dies.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::Test;
use skep_tests::{Session, SessionKind, until};

use super::PATIENCE;
use super::load::{Crowd, hosts_on, lived};
use super::stage::{ADDRESS, PORT, Stage};

pub const TESTS: &[Test<Stage>] = &[(
    "flows_survive_scaling_and_the_death_of_the_holder",
    flows_survive_scaling_and_the_death_of_the_holder,
)];

/// Longer than nodes search a row's history after a change. Afterwards, only announced routes lead to the old tasks.
const SETTLE_TIME: Duration = Duration::from_secs(65);

const KINDS: [(SessionKind, usize, u64); 3] = [
    (SessionKind::Idle, 100, 0),
    (SessionKind::Echo, 30, 100),
    (SessionKind::Udp, 50, 100),
];

fn flows_survive_scaling_and_the_death_of_the_holder(stage: &Stage) -> Result<()> {
    let manager = stage.leader()?;
    manager.skep(&["ingress", "address", "add", &format!("{ADDRESS}/24")])?;
    let mut tasks = stage.create("web", 1, PORT, &[])?;
    let first = tasks.first().context("no task")?.node;
    let victim = stage.other_than(&[manager.number(), first])?;
    stage.moved(ADDRESS, victim)?;
    stage.answers(ADDRESS, PORT)?;

    let mut direct = Vec::new();
    let mut floating = Vec::new();
    for replicas in [3, 20] {
        direct.push(Crowd::start(
            stage,
            &format!("{}:{PORT}", manager.address()),
            &KINDS,
        )?);
        floating.push(Crowd::start(stage, &format!("{ADDRESS}:{PORT}"), &KINDS)?);
        manager.docker_ok(&["service", "scale", "--detach", &format!("web={replicas}")])?;
        tasks = stage.settled("web", replicas)?;
    }
    for crowd in direct {
        lived(&crowd.stop()?.iter().collect::<Vec<_>>())?;
    }

    std::thread::sleep(SETTLE_TIME);
    stage.agreed(ADDRESS, victim.number())?;
    victim.kill_now()?;
    until("a new holder", PATIENCE, || {
        Ok((stage.holder(manager, ADDRESS)?.number() != victim.number()).then_some(()))
    })?;
    let dead = hosts_on(&tasks, &[victim.number()]);
    for crowd in floating {
        let sessions = crowd.stop()?;
        let survivors: Vec<&Session> = sessions
            .iter()
            .filter(|session| !dead.contains(&session.task))
            .collect();
        ensure!(!survivors.is_empty(), "all sessions were on the dead node");
        lived(&survivors)?;
    }
    Ok(())
}
