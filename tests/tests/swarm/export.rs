//! Tests `skep stack export`: the docker CLI deploys the exported file, and no service or task changes.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::suite::{Test, slow};
use skep_tests::{swarm, until};

use super::{DEFAULT_TIMEOUT, Fixture};

pub const TESTS: &[Test<Fixture>] = &[slow(
    "an_exported_stack_changes_nothing",
    an_exported_stack_changes_nothing,
)];

const STACK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/swarm/stacks/rich.yml");
const SERVICES: [&str; 4] = ["rich_agent", "rich_idle", "rich_job", "rich_web"];

fn deploy(fixture: &Fixture, file: &str) -> Result<String> {
    fixture.docker(&[
        "stack",
        "deploy",
        "--resolve-image",
        "never",
        "--compose-file",
        file,
        "rich",
    ])
}

fn inspect(fixture: &Fixture) -> Result<Vec<Value>> {
    let shown = fixture.docker(&[&["service", "inspect"], &SERVICES[..]].concat())?;
    Ok(serde_json::from_str(&shown)?)
}

fn tasks(fixture: &Fixture) -> Result<String> {
    fixture.docker(&[
        "service",
        "ps",
        "--format",
        "{{.ID}} {{.DesiredState}}",
        "rich_web",
    ])
}

fn an_exported_stack_changes_nothing(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver", "overlay", "exported-outer"])?;
    deploy(fixture, STACK)?;
    swarm::wait_for_replicas(
        fixture.node(1),
        "rich_web",
        "2/2 (max 1 per node)",
        DEFAULT_TIMEOUT,
    )?;
    let before = inspect(fixture)?;
    let tasks_before = tasks(fixture)?;

    let export = fixture.node(2).skep_output(&["stack", "export", "rich"])?;
    let text = export.ok()?;
    ensure!(
        export.stderr.is_empty() && !text.contains("swordfish"),
        "{export}"
    );
    let file = fixture.cluster.logs().join("exported.yml");
    std::fs::write(&file, &text)?;
    deploy(fixture, file.to_str().context("path")?).with_context(|| text.clone())?;
    for (old, new) in before.iter().zip(inspect(fixture)?) {
        ensure!(
            old["Version"] != new["Version"],
            "{} was not deployed",
            old["Spec"]["Name"]
        );
        ensure!(
            old["Spec"] == new["Spec"],
            "before: {}\nafter: {}",
            old["Spec"],
            new["Spec"]
        );
    }

    fixture.docker(&[
        "service",
        "update",
        "--detach",
        "--group-add",
        "audio",
        "rich_idle",
    ])?;
    let notes = fixture.node(1).skep_output(&["stack", "export", "rich"])?.stderr;
    let expected = "service rich_idle: a stack file cannot express TaskTemplate.ContainerSpec.Groups";
    ensure!(notes.trim() == expected, "{notes}");
    let refusal = fixture
        .node(1)
        .skep_output(&["stack", "export", "poor"])?
        .refused()?;
    ensure!(refusal.contains("there is no stack poor"), "{refusal}");
    // The planner has had time to replace tasks by now.
    ensure!(tasks(fixture)? == tasks_before, "the deployment replaced a task");

    fixture.docker(&["stack", "rm", "rich"])?;
    swarm::wait_for_removal(&fixture.cluster, "rich_web", DEFAULT_TIMEOUT)?;
    until("the removal of the external network", DEFAULT_TIMEOUT, || {
        fixture.docker(&["network", "rm", "exported-outer"]).map(Some)
    })?;
    Ok(())
}
