//! Finds Traefik for the benchmark. Debian has no package of it, so `setup` does not install it, and the
//! benchmark also runs without it.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::step;

/// Returns `traefik` from `PATH`. Otherwise, if `may_install`, lets micromamba install the build of
/// conda-forge into `target/traefik`, once.
///
/// # Errors
/// Neither program is in `PATH`, or micromamba fails.
pub fn find_or_install(may_install: bool) -> Result<PathBuf> {
    let prefix = skep_tests::target_dir().join("traefik");
    let installed = prefix.join("bin/traefik");
    if let Some(program) = find_in_path("traefik").or(installed.is_file().then(|| installed.clone())) {
        return Ok(program);
    }
    ensure!(may_install, "it is not installed");
    let micromamba = find_in_path("micromamba").context("neither `traefik` nor `micromamba` is in PATH")?;
    let mut create = Command::new(micromamba);
    create.args([
        "create",
        "--yes",
        "--override-channels",
        "--channel",
        "conda-forge",
    ]);
    create.arg("--prefix").arg(&prefix).arg("traefik>=3");
    step::run_quiet("install Traefik from conda-forge", &mut create)?;
    ensure!(installed.is_file(), "{} is missing", installed.display());
    Ok(installed)
}

fn find_in_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut files = std::env::split_paths(&path).map(|dir| dir.join(program));
    files.find(|file| file.is_absolute() && file.is_file())
}
