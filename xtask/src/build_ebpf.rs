//! `cargo xtask build-ebpf`: compiles the eBPF programs that `ebpf/loader` embeds, and helper programs for
//! benchmarks. `bpf_toolchain.rs` finds the compiler.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};

use crate::bpf_toolchain::{Compiler, TARGET, objcopy};
use crate::{root, step};

/// The program on the ports of a benchmark's switch.
pub const SWITCH: &str = "skep-switch";
const BINARIES: [&str; 3] = ["skep-repeat", "skep-datapath", SWITCH];
/// A build of `skep-datapath` whose programs log every decision.
const TRACE_OBJECT: &str = "skep-trace";
/// The directory of the objects, relative to the checkout.
const OUTPUT_DIR: &str = "target/ebpf";
const FLAGS: [&str; 4] = [
    "-Clink-arg=--btf",
    "-Cdebuginfo=2",
    // 32-bit arithmetic and jumps (Linux 5.1) save a pair of shifts for most numbers.
    "-Ctarget-cpu=v3",
    // Otherwise LLVM clears each struct with a call of memset, which writes byte by byte.
    "-Clink-arg=--disable-expand-memcpy-in-order",
];

/// The path of a built object. It does not depend on CARGO_TARGET_DIR.
pub fn object_path(binary: &str) -> PathBuf {
    output_dir().join(format!("{binary}.o"))
}

/// Returns whether the objects are newer than their sources.
pub fn is_up_to_date() -> Result<bool> {
    is_fresh(&BINARIES.map(object_path))
}

/// Builds the objects unless they are newer than all their sources.
///
/// # Errors
/// When the compiler or the linker is missing, or the build fails.
pub fn run() -> Result<()> {
    if root::is_elevated() {
        return Ok(());
    }
    let objects = BINARIES.map(object_path);
    if is_up_to_date()? {
        println!("build-ebpf: {} is up to date", output_dir().display());
        return Ok(());
    }
    let target_dir = step::timed("build the eBPF programs", || {
        compile(workspace_root(), "kernel", &BINARIES, &[])
    })?;
    for (binary, object) in BINARIES.iter().zip(&objects) {
        install(&target_dir.join(binary), object)?;
    }
    Ok(())
}

/// Builds the object that the agent embeds, in any checkout and with additional flags for rustc. Returns its path.
///
/// # Errors
/// The same as for [`run`].
pub fn build_in_checkout(root: &Path, flags: &[String]) -> Result<PathBuf> {
    let binary = BINARIES[1];
    let built = compile(root, "kernel", &[binary], flags)?.join(binary);
    let object = root.join(OUTPUT_DIR).join(format!("{binary}.o"));
    install(&built, &object)?;
    // Keep the modification time. Otherwise an unchanged object would make cargo compile the agent again.
    let time = latest_mtime(&built)?;
    let result = std::fs::File::open(&object).and_then(|file| file.set_modified(time));
    result.with_context(|| format!("set the time of {}", object.display()))?;
    Ok(object)
}

/// Builds the object whose programs log every decision, and returns its path.
pub fn build_traced() -> Result<PathBuf> {
    let object = object_path(TRACE_OBJECT);
    if !is_fresh(std::slice::from_ref(&object))? {
        let binary = BINARIES[1];
        install(
            &compile(workspace_root(), "trace", &[binary], &[])?.join(binary),
            &object,
        )?;
    }
    Ok(object)
}

/// Installs an object with an atomic rename, so that a concurrent build never embeds a partial file.
fn install(built: &Path, object: &Path) -> Result<()> {
    let partial = object.with_extension(format!("o.{}", std::process::id()));
    std::fs::copy(built, &partial).with_context(|| format!("copy {}", built.display()))?;
    strip(&partial)?;
    std::fs::rename(&partial, object).with_context(|| format!("move to {}", object.display()))?;
    let size = std::fs::metadata(object)?.len();
    println!("build-ebpf: wrote {} ({size} bytes)", object.display());
    Ok(())
}

/// Removes DWARF, which is four fifths of the object. The kernel and the loader read only BTF, which stays.
fn strip(object: &Path) -> Result<()> {
    if let Some(mut objcopy) = objcopy()? {
        output_of(objcopy.arg("--strip-debug").arg(object))?;
    } else {
        println!("build-ebpf: rust-objcopy is missing, so the object keeps its debug information");
    }
    Ok(())
}

fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("/"))
}

fn output_dir() -> PathBuf {
    workspace_root().join(OUTPUT_DIR)
}

/// Returns the output directory. Each feature has its own target directory, and so has a release with its
/// `extra_flags`. Otherwise the builds would invalidate each other.
fn compile(root: &Path, feature: &str, binaries: &[&str], extra_flags: &[String]) -> Result<PathBuf> {
    let compiler = Compiler::find()?;
    println!("build-ebpf: compiling with {}", compiler.rustc().display());
    let target_dir = root.join(OUTPUT_DIR).join(match feature {
        _ if !extra_flags.is_empty() => "dist",
        "kernel" => "cargo",
        other => other,
    });
    // BTF has the paths of the sources of `core`, which must not depend on the machine.
    let remap = format!("--remap-path-prefix={}=/rust", compiler.sysroot().display());
    let flags = [&FLAGS.map(String::from)[..], extra_flags, &[remap]].concat();
    let mut cargo = compiler.cargo_build()?;
    cargo
        .current_dir(root)
        .args([
            "--release",
            "--package",
            "skep-ebpf-programs",
            "--features",
            feature,
        ])
        .args(binaries.iter().flat_map(|binary| ["--bin", binary]))
        .arg("--target-dir")
        .arg(&target_dir)
        // Only a build script uses this crate here, and optimizing it would take longer than the programs.
        .args(["--config", "profile.release.package.serde_json.opt-level=0"])
        .env("CARGO_PROFILE_RELEASE_LTO", "fat")
        .env("CARGO_PROFILE_RELEASE_PANIC", "abort")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "1")
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "3")
        .env("CARGO_PROFILE_RELEASE_DEBUG", "2")
        .env("CARGO_PROFILE_RELEASE_STRIP", "none")
        // Incremental compilation gives other code, which needs more stack.
        .env("CARGO_INCREMENTAL", "0")
        .env_remove("RUSTC_WRAPPER")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env_remove("CARGO_TARGET_DIR")
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\u{1f}"));
    let status = cargo.status().context("start cargo")?;
    if !status.success() {
        bail!("building the eBPF programs failed ({status})");
    }
    Ok(target_dir.join(TARGET).join("release"))
}

fn is_fresh(objects: &[PathBuf]) -> Result<bool> {
    let built = objects
        .iter()
        .map(|object| std::fs::metadata(object).and_then(|meta| meta.modified()));
    let Ok(Some(built)) = built
        .collect::<Result<Vec<_>, _>>()
        .map(|all| all.into_iter().min())
    else {
        return Ok(false);
    };
    let root = workspace_root();
    for source in [
        "ebpf/common",
        "ebpf/programs/src",
        "ebpf/programs/Cargo.toml",
        "Cargo.lock",
        "xtask/src/bpf_toolchain.rs",
        "xtask/src/build_ebpf.rs",
    ] {
        if latest_mtime(&root.join(source))? > built {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Newest modification time of a file, or of anything below a directory.
fn latest_mtime(path: &Path) -> Result<SystemTime> {
    let meta = std::fs::metadata(path).with_context(|| format!("stat {}", path.display()))?;
    let mut latest = meta
        .modified()
        .with_context(|| format!("stat {}", path.display()))?;
    if meta.is_dir() {
        for entry in std::fs::read_dir(path).with_context(|| format!("list {}", path.display()))? {
            latest = latest.max(latest_mtime(&entry?.path())?);
        }
    }
    Ok(latest)
}

fn output_of(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("start {command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?} failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    String::from_utf8(output.stdout).with_context(|| format!("output of {command:?}"))
}
