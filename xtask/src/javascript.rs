//! Installs ESLint and TypeScript, and checks JavaScript files with them. `xtask/javascript/` has the versions,
//! the rules, and the list of files that are not checked.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use skep_tests::{target_dir, workspace};

use crate::{files, step};

const SETTINGS: &str = "xtask/javascript";
const LOCK_FILE: &str = "package-lock.json";
const UNCHECKED: &str = include_str!("../javascript/unchecked.txt");
/// A copy of the lock file, which marks a complete installation.
const INSTALLED: &str = "installed.json";

fn directory() -> PathBuf {
    target_dir().join("javascript")
}

pub fn is_installed() -> bool {
    let wanted = fs::read(workspace().join(SETTINGS).join(LOCK_FILE));
    matches!((wanted, fs::read(directory().join(INSTALLED))), (Ok(wanted), Ok(installed)) if wanted == installed)
}

pub fn install() -> Result<()> {
    let directory = directory();
    fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let copy = |from: &str, to: &str| {
        let copied = fs::copy(workspace().join(SETTINGS).join(from), directory.join(to));
        copied.map(drop).with_context(|| format!("copy {from}"))
    };
    copy("package.json", "package.json")?;
    copy(LOCK_FILE, LOCK_FILE)?;
    let mut npm = Command::new("npm");
    npm.args(["ci", "--no-audit", "--no-fund", "--ignore-scripts"]);
    step::run_quiet("npm ci", npm.current_dir(&directory))?;
    copy(LOCK_FILE, INSTALLED)
}

pub fn lint() -> Result<()> {
    let mut eslint = tool("eslint");
    eslint.args([
        "--max-warnings=0",
        &format!("--config={SETTINGS}/eslint.config.cjs"),
    ]);
    step::run_verbose("eslint", eslint.args(checked_files()?))
}

/// Checks all files except tests and the rules of ESLint. TypeScript reports errors only in a file that asks for them, so the files that
/// these import may lack types.
pub fn check_types() -> Result<()> {
    let mut files = checked_files()?;
    files.retain(|file| !file.starts_with(SETTINGS) && !file.split('/').any(|part| part == "tests"));
    for file in &files {
        let text = fs::read_to_string(workspace().join(file)).with_context(|| format!("read {file}"))?;
        ensure!(
            text.lines().any(|line| line == "// @ts-check"),
            "{file} lacks the line `// @ts-check`"
        );
    }
    let mut tsc = tool("tsc");
    tsc.args(["--allowJs", "--noEmit", "--strict", "--target", "esnext"]);
    step::run_verbose("tsc", tsc.args(files))
}

fn checked_files() -> Result<Vec<String>> {
    let mut files = files::tracked()?;
    files.retain(|file| {
        [".js", ".mjs", ".cjs"]
            .iter()
            .any(|extension| file.ends_with(extension))
            && !UNCHECKED.lines().any(|line| line == file)
            && workspace().join(file).exists()
    });
    Ok(files)
}

fn tool(name: &str) -> Command {
    let modules = directory().join("node_modules");
    let mut command = Command::new(modules.join(".bin").join(name));
    command.current_dir(workspace()).env("NODE_PATH", modules);
    command
}
