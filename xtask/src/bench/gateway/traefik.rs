//! Finds Traefik for the benchmark, which also runs without it.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use skep_tests::tools;

use crate::setup;

/// Returns `traefik` from `PATH`. Otherwise, if `may_install`, returns the build of conda-forge.
///
/// # Errors
/// The program is not in `PATH`, and may not or cannot be installed.
pub fn find_or_install(may_install: bool) -> Result<PathBuf> {
    if let Some(program) = find_in_path("traefik") {
        return Ok(program);
    }
    ensure!(may_install, "it is not in PATH");
    if !tools::traefik().exists() {
        setup::install_traefik()?;
    }
    Ok(tools::traefik())
}

fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut files = std::env::split_paths(&path).map(|dir| dir.join(program));
    files.find(|file| file.is_absolute() && file.is_file())
}
