//! Unpacks packages of Debian testing into a directory, without changing the machine's own packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Returns Debian's name for this machine's processor, such as `arm64`.
pub fn host_architecture() -> Result<String> {
    command::run(Command::new("dpkg").arg("--print-architecture"), TIMEOUT)?.ok()
}

/// Replaces `tree` with the files of `packages` and their dependencies, and returns its absolute path. Runs
/// no package scripts.
pub fn unpack(packages: &[&str], architecture: &str, tree: &Path) -> Result<PathBuf> {
    if tree.exists() {
        fs::remove_dir_all(tree).with_context(|| format!("remove {}", tree.display()))?;
    }
    fs::create_dir_all(tree).with_context(|| format!("create {}", tree.display()))?;
    let mut mmdebstrap = Command::new("mmdebstrap");
    mmdebstrap.args(["--quiet", "--variant=extract", "--architectures", architecture]);
    // This mode needs no root.
    mmdebstrap.arg("--mode=chrootless");
    // base-files has the link /lib64, by which the kernel finds the linker.
    mmdebstrap.arg(format!("--include={},base-files", packages.join(",")));
    // A mirror may be some weeks behind.
    mmdebstrap.arg("--aptopt=Acquire::Check-Valid-Until \"false\"");
    command::run(mmdebstrap.arg("testing").arg(tree), TIMEOUT)?.ok()?;
    tree.canonicalize().with_context(|| tree.display().to_string())
}
