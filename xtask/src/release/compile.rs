//! Compiles the programs for a release. The compilers remap the build machine's directories to fixed names, so
//! that the programs do not depend on where they were built.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use skep_tests::command;

use super::tool;
use crate::architecture::Architecture;
use crate::{build_agent, build_ebpf, step};

/// Builds the eBPF programs and all others in the checkout `root`, and returns the path of the agent. `time`
/// is in seconds since 1970.
pub fn build_agent(root: &Path, architecture: Architecture, version: &str, time: i64) -> Result<PathBuf> {
    // Resolve symbolic links. Otherwise the paths of generated code would not match the remapped prefix.
    let root = &root.canonicalize()?;
    let rust = rust_remaps(root)?;
    let c: Vec<String> = remap_flags(root, "-ffile-prefix-map")?
        .iter()
        .map(|flag| command::quote(flag))
        .collect();
    build_ebpf::build_in_checkout(root, &rust)?;
    let target = root.join("target");
    let mut cargo = build_agent::cargo_build();
    // Link-time optimization makes `skep` a tenth smaller, but adds many minutes, so only a release uses it.
    cargo.arg("--release").env("CARGO_PROFILE_RELEASE_LTO", "fat");
    architecture.configure_cargo(&mut cargo);
    if architecture.is_native() {
        // With a target, the flags do not apply to build scripts and macros. Both architectures then share
        // these.
        cargo.args(["--target", &architecture.rust_target()]);
    }
    cargo
        .current_dir(root)
        .arg("--target-dir")
        .arg(&target)
        .env("SKEP_BUILD_VERSION", version)
        .env("SOURCE_DATE_EPOCH", time.to_string())
        .env("CARGO_INCREMENTAL", "0")
        .env("CARGO_ENCODED_RUSTFLAGS", rust.join("\u{1f}"))
        .env("CC_SHELL_ESCAPED_FLAGS", "1")
        .env("CFLAGS", c.join(" "));
    step::compile("build the agent", &mut cargo)?;
    Ok(target.join(architecture.rust_target()).join("release/skep"))
}

/// The flags with which rustc writes no path of this machine.
pub fn rust_remaps(root: &Path) -> Result<Vec<String>> {
    remap_flags(root, "--remap-path-prefix")
}

fn remap_flags(root: &Path, option: &str) -> Result<Vec<String>> {
    let flag = |(from, to): &(PathBuf, String)| format!("{option}={}={to}", from.display());
    Ok(path_remaps(root)?.iter().map(flag).collect())
}

/// Returns each source directory with its remapped name. If several directories contain a file, the last one
/// wins.
fn path_remaps(root: &Path) -> Result<Vec<(PathBuf, String)>> {
    let cargo = env::var_os("CARGO_HOME").map(PathBuf::from);
    let cargo = cargo.or_else(|| Some(env::home_dir()?.join(".cargo")));
    let sysroot = tool::run(Command::new("rustc").args(["--print", "sysroot"]))?;
    let compiler = tool::run(Command::new("rustc").arg("-vV"))?;
    let commit = compiler
        .lines()
        .find_map(|line| line.strip_prefix("commit-hash: "));
    Ok(vec![
        (
            cargo.context("neither CARGO_HOME nor HOME is set")?,
            "/cargo".to_string(),
        ),
        // rustc uses the first path for the standard library if rust-src is installed, and the second path
        // otherwise.
        (
            Path::new(&sysroot).join("lib/rustlib/src/rust"),
            format!("/rustc/{}", commit.context("rustc -vV names no commit")?),
        ),
        (root.to_path_buf(), ".".to_string()),
    ])
}
