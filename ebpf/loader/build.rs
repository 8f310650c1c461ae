//! Embeds the eBPF programs: those that `cargo xtask build-ebpf` compiled, or else the stored ones.
//!
//! An object that does not match its sources is never embedded: it would load, and then fail because its maps
//! differ. Without a matching object, a release build fails. A debug build embeds an empty object, and its agent
//! refuses to start (`check_programs`). With `SKEP_REQUIRE_EBPF`, only a compiled object counts.

mod stored_object;

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, io};

use walkdir::{DirEntry, WalkDir};

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../..");
    let output = root.join("target/ebpf");
    let mut object = output.join("skep-datapath.o");
    let sources = stored_object::SOURCES.map(|directory| root.join(directory));
    // Cargo treats a missing path as changed, and would then recompile the agent in every build.
    let watched = if object.exists() || create_unchanged(&output).is_err() {
        &object
    } else {
        &output
    };
    for path in sources.iter().chain([watched, &root.join(stored_object::HASH)]) {
        println!("cargo::rerun-if-changed={}", path.display());
    }
    if let Err(reason) = check_fresh(&object, &sources) {
        let must_compile = env::var_os("SKEP_REQUIRE_EBPF").is_some();
        if !must_compile && stored_object::is_current(&root)? {
            object = root.join(stored_object::OBJECT);
        } else if must_compile || env::var("PROFILE")? == "release" {
            println!("cargo::error={reason}: run `cargo xtask build-ebpf`");
        } else {
            object = PathBuf::from(env::var("OUT_DIR")?).join("empty.o");
            File::create(&object)?;
        }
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

/// Checks that the object is newer than its sources.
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
    let mut paths = WalkDir::new(directory)
        .into_iter()
        .flatten()
        .map(DirEntry::into_path);
    paths.find(|path| path.is_file() && modified(path).is_some_and(|time| time > built))
}
