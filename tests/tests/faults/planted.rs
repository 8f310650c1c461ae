//! Shows that the search can find faults. Each planted fault happens on a real cluster, and the checks do not
//! know about it.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::Node;

use crate::health_checks;
use crate::run::Run;
use crate::schedule::{Fault, Kind};

#[test]
#[ignore = "takes a minute; see docs/contributing/testing.md"]
fn planted_faults_are_reported() -> Result<()> {
    let mut run = Run::start(3, 0, 0)?;

    run.wave(&[Fault::new(Kind::Loss(0), 0, 0, 1000)], |_| Ok(()))?;
    let void = run.void.join("; ");
    ensure!(
        void.contains("had no effect"),
        "a loss of no packets counts: {void}"
    );
    println!("reported: {void}");

    let node = run.cluster.node(2);
    node.engine(&["run", "--detach", "--name", "stray", "skep-test"])?
        .ok()?;
    expect(
        health_checks::check_once(&run.cluster, run.managers(), &run.services),
        "orphan container",
    )?;
    node.engine(&["rm", "--force", "stray"])?.ok()?;

    let kill_a_task = |run: &Run| {
        run.cluster
            .node(2)
            .engine(&["kill", &run.healthy.web[&2]])?
            .ok()
            .map(drop)
    };
    expect(run.wave(&[], kill_a_task), "to the task on node2 broke")?;

    expect(run.wave(&[], lose_writes), "is not linearizable")
}

fn expect<T>(result: Result<T>, words: &str) -> Result<()> {
    let error = result
        .err()
        .with_context(|| format!("no check says \"{words}\""))?;
    let report = format!("{error:#}");
    ensure!(report.contains(words), "expected \"{words}\", got: {report}");
    println!("reported: {report}");
    Ok(())
}

/// All managers lose acknowledged writes, as if their disks had ignored fsync before a power cut.
fn lose_writes(run: &Run) -> Result<()> {
    let without_agents = |script: &str| {
        let managers = || run.managers().iter();
        managers().try_for_each(|node| node.stop_agent(Signal::SIGKILL))?;
        managers().try_for_each(|node| node.exec(&["sh", "-ec", script])?.ok().map(drop))?;
        managers().try_for_each(Node::start_agent)
    };
    without_agents("cp -a /var/lib/skep /run/before")?;
    run.wait_for_writes(run.managers().len())?;
    without_agents("rm -r /var/lib/skep/*; cp -a /run/before/. /var/lib/skep")
}
