//! Embeds the eBPF programs that `cargo xtask build-ebpf` compiled.
//!
//! If the programs are missing or older than their sources, a debug build embeds an empty object, so that
//! plain cargo commands work in a fresh clone. Such an agent refuses to start (`check_programs`). A release
//! build fails, and so does a build with `SKEP_REQUIRE_EBPF` set.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, io};

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../..");
    let output = root.join("target/ebpf");
    let mut object = output.join("skep-datapath.o");
    let sources = [root.join("ebpf/common/src"), root.join("ebpf/programs/src")];
    // Cargo treats a missing path as changed, and would then recompile the agent in every build.
    let watched = if object.exists() || create_unchanged(&output).is_err() {
        &object
    } else {
        &output
    };
    for path in sources.iter().chain([watched]) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    if let Err(reason) = check_fresh(&object, &sources) {
        if env::var("PROFILE")? == "release" || env::var_os("SKEP_REQUIRE_EBPF").is_some() {
            println!("cargo::error={reason}: run `cargo xtask build-ebpf`");
        }
        object = PathBuf::from(env::var("OUT_DIR")?).join("empty.o");
        File::create(&object)?;
    }
    println!("cargo::rustc-env=SKEP_DATAPATH_OBJECT={}", object.display());
    Ok(())
}

/// Creates a missing directory, with a modification time that does not make cargo run this script again.
fn create_unchanged(directory: &Path) -> io::Result<()> {
    if directory.exists() {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    File::open(directory)?.set_modified(SystemTime::UNIX_EPOCH)
}

/// Checks that the object is newer than its sources. A stale object would load, and then fail because its
/// maps differ.
fn check_fresh(object: &Path, sources: &[PathBuf]) -> Result<(), String> {
    let built = modified(object).ok_or("the eBPF programs are not built")?;
    match sources.iter().find_map(|directory| newer_than(directory, built)) {
        Some(newer) => Err(format!("{} is newer than the eBPF programs", newer.display())),
        None => Ok(()),
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|m| m.modified()).ok()
}

fn newer_than(directory: &Path, built: SystemTime) -> Option<PathBuf> {
    let entries = fs::read_dir(directory).ok()?;
    entries.flatten().map(|entry| entry.path()).find_map(|path| {
        if path.is_dir() {
            newer_than(&path, built)
        } else {
            (modified(&path)? > built).then_some(path)
        }
    })
}
