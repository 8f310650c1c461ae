//! Runs the programs that make a release, and reads and copies files with errors that name them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use skep_tests::command;

/// Long enough to compress the program, or to type a passphrase.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a program with a fixed language and time zone. Returns its standard output without surrounding white
/// space.
///
/// # Errors
/// When the program does not start, or fails. The error contains the program's output.
pub fn run(program: &mut Command) -> Result<String> {
    command::run(program.env("LC_ALL", "C.UTF-8").env("TZ", "UTC"), TIMEOUT)?.ok()
}

pub fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).with_context(|| format!("move {} to {}", from.display(), to.display()))
}

/// Copies a file into a directory, which is created if necessary. Returns the path of the copy.
pub fn copy_into(file: &Path, dir: &Path) -> Result<PathBuf> {
    let copy = dir.join(file.file_name().context("the path has no file name")?);
    fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
    fs::copy(file, &copy).with_context(|| format!("copy {} to {}", file.display(), dir.display()))?;
    Ok(copy)
}
