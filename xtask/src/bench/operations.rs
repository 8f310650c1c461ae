//! `cargo xtask bench operations`: times what users do, beside the program that they would use without Skep.
//! Each module lists the operations of one group. Each round of a group has new nodes and new inputs.

mod engine;
mod inputs;
mod recorder;
mod report;
mod shell;
mod stacks;
mod swarm;
mod volumes;

use std::path::PathBuf;

use anyhow::Result;
use clap::ValueEnum;
use skep_tests::Cluster;

use self::inputs::Inputs;
use self::recorder::Recorder;
use super::agent::Agent;
use crate::step;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The number of rounds. Skep and its peer take turns to go first.
    #[arg(long, default_value_t = 3, default_value_if("smoke", "true", "1"))]
    rounds: usize,
    /// Measures only these groups.
    #[arg(long)]
    only: Vec<Group>,
    /// The seed of the inputs [default: a random one].
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    agent: Agent,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Group {
    /// Plain docker commands, beside the Engine's own socket.
    Engine,
    /// The swarm's API, skep's commands and the dashboard's requests, beside Swarm.
    Swarm,
    /// Many services with a published port each, beside Swarm.
    Ports,
    /// Many tasks with an overlay network and a published port, beside Swarm.
    Tasks,
    /// `skep stack deploy`, beside Compose.
    Stacks,
    /// Backups, restores and moves, beside restic and rsync.
    Volumes,
}

/// Runs the measurements, prints a table, and writes target/bench/operations.json. The results are written
/// even after an error.
pub fn run(options: &Options) -> Result<()> {
    let binary = options.agent.prepare(|| Ok(()))?;
    let seed = options.seed.unwrap_or_else(|| fastrand::u64(..1_000_000));
    let mut recorder = Recorder::default();
    let result = measure(options, binary, seed, &mut recorder);
    report::build(recorder.results(), seed).show(&options.agent)?;
    result
}

fn measure(options: &Options, binary: PathBuf, seed: u64, recorder: &mut Recorder) -> Result<()> {
    let mut groups = Group::value_variants().to_vec();
    groups.retain(|group| options.only.is_empty() || options.only.contains(group));
    for round in 0..options.rounds {
        recorder.is_skep_first = round % 2 == 1;
        for &group in &groups {
            let seed = seed.wrapping_add(round as u64);
            let inputs = &mut Inputs::new(seed, options.agent.smoke)?;
            let title = format!("round {} of {}: {group:?}", round + 1, options.rounds);
            step::timed(&title, || {
                let skep = |nodes| start(Cluster::builder("bench").agent(binary.clone()), nodes);
                let peer = |nodes| start(Cluster::builder("peer").without_agent(), nodes);
                match group {
                    Group::Engine => engine::measure(&skep(1)?, inputs, recorder),
                    Group::Swarm => swarm::requests([&peer(3)?, &skep(3)?], inputs, recorder),
                    Group::Ports => swarm::ports([&peer(3)?, &skep(3)?], inputs, recorder),
                    Group::Tasks => swarm::tasks([&peer(3)?, &skep(3)?], inputs, recorder),
                    Group::Stacks => stacks::measure([&peer(1)?, &skep(1)?], inputs, recorder),
                    Group::Volumes => volumes::measure(&skep(2)?, inputs, recorder),
                }
            })?;
        }
    }
    Ok(())
}

fn start(builder: skep_tests::cluster::Builder, nodes: usize) -> Result<Cluster> {
    let cluster = builder.nodes(nodes).build()?;
    skep_tests::swarm::form(&cluster)?;
    Ok(cluster)
}
