//! The program behind `cargo xtask bench scale`. It runs three real managers and thousands of light nodes on
//! the loopback interface, puts load on them through the Docker API, and prints its metrics as JSON.
//! `docs/contributing/scale.md` explains the metrics.
//!
//! The only argument is a [`measure::Load`] as JSON. The program starts copies of itself for the managers and
//! the nodes.
//!
//! | module | what it does |
//! |---|---|
//! | [`child`] | starts those copies, and exchanges lines of JSON with them |
//! | [`manager`], [`daemon`] | a manager's process |
//! | [`nodes`] | a process with many light nodes |
//! | [`api`], [`usage`] | the client of the Docker API; what a process and the disk cost |
//! | [`swarm`], [`measure`] | the whole swarm, and the phases of a run |
//! | [`real_node`], [`probes`] | a run with one real node, whose arguments are `real-node` and its load |

mod api;
mod child;
mod daemon;
mod manager;
mod measure;
mod nodes;
mod probes;
mod real_node;
mod swarm;
mod usage;

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The allocator of the program `skep`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> Result<()> {
    // Return empty pages at once, as `purge_eagerly` does in the agent.
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr);
    // The managers' own warnings, without openraft's, which repeat at every retry.
    log.with_env_filter("off,skep_api=warn,skep_manager=warn").init();
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    let argument = std::env::args().nth(1);
    let argument = argument.context("this program is started by `cargo xtask bench scale`")?;
    // Before the runtime counts its cores.
    if argument != real_node::ROLE {
        child::pin(std::env::args().skip(2))?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        match argument.as_str() {
            manager::ROLE => manager::run().await,
            nodes::ROLE => nodes::run().await,
            real_node::ROLE => {
                let load = std::env::args().nth(2).context("the load is missing")?;
                println!("{:#}", real_node::run(&serde_json::from_str(&load)?).await?);
                Ok(())
            }
            load => {
                println!("{:#}", measure::run(&serde_json::from_str(load)?).await?);
                Ok(())
            }
        }
    });
    runtime.shutdown_background();
    result
}
