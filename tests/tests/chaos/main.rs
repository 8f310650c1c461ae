//! A chaos test for managers. At random, managers join, leave, change roles, move, are killed or are
//! restored. The links are slow and lossy, and the state is large. After each round, the swarm must have
//! elected a leader by itself and kept every write.
//!
//! The test runs only on request: `SKEP_CHAOS_MINUTES=60 cargo test --workspace --test
//! chaos`. Set `SKEP_CHAOS_SEED` to repeat a run.

mod actions;
mod world;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use skep_tests::{Cluster, client, swarm};

use world::World;

const NODES: usize = 4;
const ROUND_DELAY: Duration = Duration::from_secs(3);

fn number(variable: &str) -> Result<Option<u64>> {
    let text = std::env::var(variable).ok();
    text.map(|text| text.parse().context(variable.to_string()))
        .transpose()
}

fn main() -> Result<()> {
    let Some(minutes) = number("SKEP_CHAOS_MINUTES")? else {
        println!("chaos: skipped, because SKEP_CHAOS_MINUTES is not set");
        return Ok(());
    };
    let seed = number("SKEP_CHAOS_SEED")?.unwrap_or(client::unix_ms() as u64);
    let cluster = Cluster::builder("chaos").nodes(NODES).build()?;
    println!("SKEP_CHAOS_SEED={seed}, logs in {}", cluster.logs().display());
    swarm::form_with_managers(&cluster, 3)?;
    let mut world = World::new(&cluster, seed)?;
    let start = Instant::now();
    let mut round = 0;
    while start.elapsed() < Duration::from_secs(minutes * 60) {
        round += 1;
        println!("round {round} after {:.0?}: {:?}", start.elapsed(), world.roles);
        let played = actions::play(&mut world).and_then(|()| world.settle());
        played
            .and_then(|()| world.write())
            .with_context(|| format!("round {round} of SKEP_CHAOS_SEED={seed}"))?;
        std::thread::sleep(ROUND_DELAY);
    }
    println!("{round} rounds in {:.0?}", start.elapsed());
    Ok(())
}
