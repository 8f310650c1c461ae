//! Finds programs: those of this machine, and those that `cargo xtask setup` has put into `target/tools`.

use std::env;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::workspace;

/// The directory ignores `CARGO_TARGET_DIR`, so that all builds of a checkout share the tools.
pub fn tools_dir() -> PathBuf {
    workspace().join("target/tools")
}

/// Returns the directory of the tools, PATH, and the directories of daemons, which a user's PATH may lack.
pub fn search_path() -> Vec<PathBuf> {
    let inherited = env::var_os("PATH").unwrap_or_default();
    let system = ["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    let mut path = vec![tools_dir().join("bin")];
    for directory in env::split_paths(&inherited).chain(system) {
        if !path.contains(&directory) {
            path.push(directory);
        }
    }
    path
}

/// Returns the first file with this name in the [`search_path`].
pub fn find(name: &str) -> Result<PathBuf> {
    let mut files = search_path().into_iter().map(|directory| directory.join(name));
    files
        .find(|file| file.is_absolute() && file.is_file())
        .with_context(|| format!("{name} is missing: run `cargo xtask setup`"))
}

/// Returns how a user calls this program. The user's PATH lacks the directory of the tools.
pub fn command_name(name: &str) -> String {
    let tool = tools_dir().join("bin").join(name);
    match tool.exists() {
        true => crate::command::quote(&tool.to_string_lossy()),
        false => name.to_string(),
    }
}
