//! `skep stack deploy` of a project that is up to date. A deployment with changes is not compared, because Skep
//! watches new tasks for 5 s, and Compose does not.

use std::fs;

use anyhow::Result;
use serde_json::{Map, json};
use skep_tests::Cluster;

use super::inputs::Inputs;
use super::recorder::{PEER, Recorder, SKEP};
use super::shell::{Operation, Shell, compare_all, versus};

const UP: &str = "docker compose --file $STACK.json --project-name $STACK up --detach";
const DEPLOY: &str = "skep stack deploy --file $STACK.json --resolve-image never $STACK";
const PROJECTS: [(&str, usize, Operation); 2] = [
    (
        "small",
        2,
        versus("skep stack deploy, 2 unchanged services", 5, UP, DEPLOY),
    ),
    (
        "large",
        20,
        versus("skep stack deploy, 20 unchanged services", 5, UP, DEPLOY),
    ),
];

pub fn measure(clusters: [&Cluster; 2], inputs: &mut Inputs, recorder: &mut Recorder) -> Result<()> {
    for (stack, count, operation) in PROJECTS {
        let services = Map::from_iter((0..inputs.scaled(count)).map(|number| {
            let dependency = (number > 0).then(|| format!("s{}", inputs.random.usize(..number)));
            let service = json!({
                "image": "busybox",
                "command": ["sleep", "1d"],
                "environment": {inputs.word(20): inputs.word(60)},
                "volumes": [format!("{}:/in:ro", inputs.directory().display())],
                "depends_on": Vec::from_iter(dependency),
            });
            (format!("s{number}"), service)
        }));
        let file = inputs.directory().join(format!("{stack}.json"));
        fs::write(file, json!({"services": services}).to_string())?;
        let shell =
            |side: usize| anyhow::Ok(Shell::new(clusters[side].node(1), inputs)?.with("STACK", stack));
        let shells = [shell(PEER)?, shell(SKEP)?];
        shells[PEER].run(UP)?;
        shells[SKEP].run(DEPLOY)?;
        compare_all(&[operation], "Compose", &shells, inputs, recorder)?;
    }
    Ok(())
}
