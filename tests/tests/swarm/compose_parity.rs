//! Runs the same projects under `docker compose up` on one Engine and under `skep stack deploy` on three
//! nodes, and compares what their containers see. `compose_parity/projects.rs` has the projects.

mod projects;
mod side;

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, wait};

use super::Fixture;
use projects::{PROJECTS, Project};
use side::{Side, Tool, View};

pub const TESTS: &[Test<Fixture>] = &[slow("compose_parity", containers_see_the_same).destructive()];

/// How long a deployed project may take to look the same under Skep as under Compose.
const MATCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Each poll starts several docker commands, which take CPU time from the deployments.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// With all projects at once, a deployment on two cores would come close to its timeout.
const CONCURRENT_PROJECTS: usize = 5;

#[derive(Clone, Copy, Debug)]
enum Stage {
    Deployment,
    Update,
    Crash,
}

fn containers_see_the_same(fixture: &Fixture) -> Result<()> {
    let builder = Cluster::builder("compose").engine(Engine::Newest);
    let single_host = builder.without_agent().build()?;
    let compose = Side::new(Tool::Compose, &single_host)?;
    let skep = Side::new(Tool::Skep, &fixture.cluster)?;
    let results = PROJECTS.chunks(CONCURRENT_PROJECTS).flat_map(|projects| {
        concurrently(projects, |project| {
            compare(project, &compose, &skep).with_context(|| format!("project {}", project.name))
        })
    });
    let errors = results.filter_map(Result::err);
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n\n"));
    Ok(())
}

/// Takes the project through all stages on both sides. The error lists the differences of every stage.
fn compare(project: &Project, compose: &Side, skep: &Side) -> Result<()> {
    let mut report = Vec::new();
    let mut known = Vec::new();
    for stage in [Stage::Deployment, Stage::Update, Stage::Crash] {
        let entered = concurrently(&[compose, skep], |side| side.enter(stage, project));
        if let Err(error) = entered.into_iter().collect::<Result<()>>() {
            report.push(format!("{stage:?}: {error:#}"));
            break;
        }
        let expected = compose.view(project)?;
        let mut found = Vec::new();
        let matched = wait::every(POLL_INTERVAL, "the same view", MATCH_TIMEOUT, || {
            found = differences(&expected, &skep.view(project)?);
            found.retain(|difference| !known.contains(difference));
            Ok(found.is_empty().then_some(()))
        });
        if let Err(error) = matched {
            report.push(format!("{stage:?}: {error:#}\n{}", found.join("\n")));
        }
        known.extend(found);
    }
    let [newest, oldest] = ["compose", "compose-oldest"].map(|plugins| skep.plan(project, plugins));
    let (newest, oldest) = (newest?, oldest?);
    if newest != oldest {
        report.push(format!(
            "the newest Compose plans:\n{newest}\nthe oldest plans:\n{oldest}"
        ));
    }
    ensure!(report.is_empty(), "{}", report.join("\n"));
    Ok(())
}

fn differences(compose: &View, skep: &View) -> Vec<String> {
    let only_in_skep = skep.keys().filter(|probe| !compose.contains_key(*probe));
    let probes = compose.keys().chain(only_in_skep);
    probes
        .filter(|probe| compose.get(*probe) != skep.get(*probe))
        .map(|probe| {
            let [compose, skep] = [compose, skep].map(|view| view.get(probe).cloned().unwrap_or_default());
            format!("  {probe}\n    Compose: {compose:?}\n    Skep:    {skep:?}")
        })
        .collect()
}

/// Calls `work` for each item, each on its own thread.
fn concurrently<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        let results = threads.into_iter().map(thread::ScopedJoinHandle::join);
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}
