//! Finds Traefik for the benchmark, which also runs without it.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use skep_tests::{programs, tools};

use crate::{root, setup};

/// Returns `traefik` from `PATH`. Otherwise, if `may_install`, returns the build of conda-forge.
///
/// # Errors
/// The program is not in `PATH`, and may not or cannot be installed.
pub fn find_or_install(may_install: bool) -> Result<PathBuf> {
    if let Ok(program) = programs::find("traefik") {
        return Ok(program);
    }
    ensure!(may_install, "it is not in PATH");
    if !tools::traefik().exists() {
        ensure!(!root::is_elevated(), "it could not be installed");
        setup::install_traefik()?;
    }
    Ok(tools::traefik())
}
