//! Managers join, leave, change their roles, are killed, move and are restored at random, over slow and lossy links and with a
//! large state. After each round the swarm must have a leader without help, and must have kept every write.
//!
//! Runs only on request: `SKEP_CHAOS_MINUTES=60 cargo test --workspace --test chaos`. `SKEP_CHAOS_SEED` repeats the choices.

mod acts;
mod world;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use skep_tests::{Cluster, client, swarm};

use world::World;

const NODES: usize = 4;
const PAUSE: Duration = Duration::from_secs(3);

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
    swarm::form_with(&cluster, 3)?;
    let mut world = World::new(&cluster, seed)?;
    let begin = Instant::now();
    let mut round = 0;
    while begin.elapsed() < Duration::from_secs(minutes * 60) {
        round += 1;
        println!("round {round} after {:.0?}: {:?}", begin.elapsed(), world.roles);
        let played = acts::play(&mut world).and_then(|()| world.settle());
        played
            .and_then(|()| world.write())
            .with_context(|| format!("round {round} of SKEP_CHAOS_SEED={seed}"))?;
        std::thread::sleep(PAUSE);
    }
    println!("{round} rounds in {:.0?}", begin.elapsed());
    Ok(())
}
