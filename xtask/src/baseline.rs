//! `cargo xtask baseline`: rewrites `tests/baseline/` with this build. Later builds are checked against these
//! files. `baseline/formats.rs` lists the formats, and `tests/src/baseline.rs` saves the state of a swarm.

pub mod formats;
mod protobuf_files;
mod rust_types;
mod tokens;

use anyhow::Result;

use crate::setup::{self, Purpose};
use crate::{build_agent, build_ebpf, host, release, root, step};

pub fn run() -> Result<()> {
    host::check(host::NODES, false)?;
    setup::run(Purpose::DEMO, false)?;
    build_ebpf::run()?;
    let agent = build_agent::for_nodes(false)?;
    if !root::is_elevated() {
        release::baseline::save_revision()?;
    }
    root::elevate()?;
    step::timed("save the state of a swarm", || skep_tests::baseline::save(agent))?;
    step::timed("list the formats", formats::save)
}
