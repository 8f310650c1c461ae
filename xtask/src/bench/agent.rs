//! Chooses the agent binary for a benchmark. The default is a release build of these sources, and `--debug`
//! selects a debug build. `--agent` names another binary, such as an older build to compare with. `--smoke`
//! only checks that the benchmark works.

use std::fmt;
use std::path::PathBuf;

use anyhow::Result;

use crate::setup::{self, Purpose};
use crate::{build_agent, build_ebpf, host, root};

#[derive(Clone, Debug, Default, clap::Args)]
pub struct Agent {
    /// Uses a debug build of the agent. The results are then not representative.
    #[arg(long)]
    debug: bool,
    /// Uses this agent binary instead of building one. The other programs must be beside it.
    #[arg(long, conflicts_with = "debug")]
    agent: Option<PathBuf>,
    /// Only checks that the benchmark works, at the smallest size and with a debug build.
    #[arg(long)]
    pub smoke: bool,
}

impl Agent {
    /// Whether the benchmark uses release builds.
    pub fn is_release(&self) -> bool {
        !self.debug && !self.smoke
    }

    /// Checks the host, installs the tools, and builds the agent. Then runs `build`, which builds all other
    /// programs of the benchmark. Returns the path of the agent, and only as root ([`root::elevate`]).
    pub fn prepare(&self, build: impl FnOnce() -> Result<()>) -> Result<PathBuf> {
        host::check(host::NODES, false)?;
        setup::run(Purpose::BENCH, false)?;
        let binary = self.binary()?;
        if !root::is_elevated() {
            build()?;
            // A benchmark without root writes to the same directories.
            std::fs::create_dir_all(skep_tests::target_dir().join("bench/smoke"))?;
        }
        root::elevate()?;
        Ok(binary)
    }

    fn binary(&self) -> Result<PathBuf> {
        match &self.agent {
            Some(agent) => Ok(std::path::absolute(agent)?),
            None => {
                build_ebpf::run()?;
                build_agent::for_nodes(self.is_release())
            }
        }
    }
}

/// Formats the first line of a report.
impl fmt::Display for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.agent {
            Some(path) => write!(f, "The agent is {}, given with --agent.", path.display()),
            None if self.debug || self.smoke => write!(f, "The agent is a debug build."),
            None => write!(f, "The agent is a release build."),
        }
    }
}
