//! `cargo xtask build-ebpf`: compiles the eBPF programs that `ebpf/loader` embeds, and a helper program for benchmarks. Also finds the
//! compiler, and checks that bpf-linker uses the same LLVM version.
//!
//! rustup's stable toolchain has no `core` for `bpfel-unknown-none`. Debian's rustc-web includes a prebuilt `core`. With rustup's
//! rust-src, `core` can be compiled as part of the build. Either works, as long as bpf-linker was built with the same LLVM.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};

const TARGET: &str = "bpfel-unknown-none";
const BINARIES: [&str; 2] = ["skep-repeat", "skep-datapath"];
/// The second of them with programs that log every decision.
const TRACED: &str = "skep-trace";
/// The folder of the objects, relative to the checkout.
const OUTPUT: &str = "target/ebpf";
const DEBIAN_RUSTC: &str = "/usr/bin/rustc";
const FLAGS: [&str; 5] = [
    "-Clinker=bpf-linker",
    "-Clink-arg=--btf",
    "-Cdebuginfo=2",
    // Arithmetic and jumps on 32 bits (Linux 5.1) save a pair of shifts for most numbers.
    "-Ctarget-cpu=v3",
    // Otherwise LLVM clears each struct with a call of memset, which writes byte by byte.
    "-Clink-arg=--disable-expand-memcpy-in-order",
];

/// Where a finished object lies, whatever CARGO_TARGET_DIR says.
fn object_path(binary: &str) -> PathBuf {
    output_dir().join(format!("{binary}.o"))
}

/// Builds the objects unless they are newer than everything they are made of.
///
/// # Errors
/// When no compiler with a `core` for BPF is found, bpf-linker is missing or of another LLVM, or the build fails.
pub fn run() -> Result<()> {
    let objects = BINARIES.map(object_path);
    if is_fresh(&objects)? {
        println!("build-ebpf: {} is up to date", output_dir().display());
        return Ok(());
    }
    let target_dir = compile(workspace_root(), "kernel", &BINARIES, &[])?;
    for (binary, object) in BINARIES.iter().zip(&objects) {
        put(&target_dir.join(binary), object)?;
    }
    Ok(())
}

/// Builds the object that the agent embeds, in another checkout and with additional flags for rustc.
///
/// # Errors
/// The same as for [`run`].
pub fn in_checkout(root: &Path, flags: &[String]) -> Result<()> {
    let binary = BINARIES[1];
    let built = compile(root, "kernel", &[binary], flags)?.join(binary);
    let object = root.join(OUTPUT).join(format!("{binary}.o"));
    put(&built, &object)?;
    // With a new time, an unchanged object would make cargo compile the agent again.
    let time = newest(&built)?;
    let dated = std::fs::File::open(&object).and_then(|file| file.set_modified(time));
    dated.with_context(|| format!("set the time of {}", object.display()))
}

/// Builds the object with programs that log every decision, and says where it is.
pub fn traced() -> Result<PathBuf> {
    let object = object_path(TRACED);
    if !is_fresh(std::slice::from_ref(&object))? {
        let binary = BINARIES[1];
        put(
            &compile(workspace_root(), "trace", &[binary], &[])?.join(binary),
            &object,
        )?;
    }
    Ok(object)
}

/// Renamed into place, so that a build beside this one never embeds half an object.
fn put(built: &Path, object: &Path) -> Result<()> {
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
    let program = format!("llvm-objcopy-{}", Compiler::find()?.llvm_major()?);
    if crate::setup::in_path(&program) {
        output_of(Command::new(program).arg("--strip-debug").arg(object))?;
    } else {
        println!("build-ebpf: {program} is missing, so the object keeps its debug information");
    }
    Ok(())
}

fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap_or(Path::new("/"))
}

fn output_dir() -> PathBuf {
    workspace_root().join(OUTPUT)
}

/// The two ways to a `core` for BPF.
enum Compiler {
    Debian,
    RustSrc,
}

impl Compiler {
    fn find() -> Result<Self> {
        if Path::new("/usr/lib/rustlib").join(TARGET).join("lib").is_dir() && Path::new(DEBIAN_RUSTC).exists()
        {
            return Ok(Compiler::Debian);
        }
        let sysroot = output_of(Command::new("rustc").args(["--print", "sysroot"]))?;
        if Path::new(sysroot.trim())
            .join("lib/rustlib/src/rust/library/core")
            .is_dir()
        {
            return Ok(Compiler::RustSrc);
        }
        bail!(
            "no compiler with a `core` for {TARGET}: install Debian's (apt-get install rustc-web \
             libstd-rust-web-dev-bpf) or rustup's sources (rustup component add rust-src); `cargo xtask setup` does it"
        );
    }

    fn rustc(&self) -> &'static str {
        match self {
            Compiler::Debian => DEBIAN_RUSTC,
            Compiler::RustSrc => "rustc",
        }
    }

    fn describe(&self) -> String {
        match self {
            Compiler::Debian => format!("{DEBIAN_RUSTC} with Debian's prebuilt core for {TARGET}"),
            Compiler::RustSrc => format!("rustup's rustc with rust-src, building core for {TARGET}"),
        }
    }

    fn llvm_major(&self) -> Result<u32> {
        let version = output_of(Command::new(self.rustc()).arg("-vV"))?;
        version
            .lines()
            .find_map(|line| line.strip_prefix("LLVM version: "))
            .and_then(|version| version.split('.').next())
            .and_then(|major| major.parse().ok())
            .with_context(|| format!("{} -vV names no LLVM version", self.rustc()))
    }
}

/// Bitcode of a newer LLVM is unreadable to an older linker, with an error nobody understands.
fn check_linker(rustc_major: u32) -> Result<()> {
    let path = output_of(Command::new("sh").args(["-c", "command -v bpf-linker"]))
        .context("bpf-linker is not in PATH: `cargo xtask setup` installs it")?;
    let libraries = output_of(Command::new("ldd").arg(path.trim()))?;
    let linked = libraries
        .split_once("libLLVM")
        .map(|(_, rest)| rest.trim_start_matches(|c: char| !c.is_ascii_digit()))
        .map(|rest| rest.chars().take_while(char::is_ascii_digit).collect::<String>())
        .and_then(|major| major.parse::<u32>().ok());
    match linked {
        Some(major) if major != rustc_major => {
            bail!(
                "bpf-linker was built with LLVM {major}, rustc with {rustc_major}: they must match (`cargo xtask setup`)"
            )
        }
        Some(_) => Ok(()),
        None => {
            println!("build-ebpf: bpf-linker carries its LLVM inside, its version cannot be checked");
            Ok(())
        }
    }
}

/// Answers the folder with what was built. Each feature has one of its own, so that none builds the other's anew.
fn compile(root: &Path, feature: &str, binaries: &[&str], more_flags: &[String]) -> Result<PathBuf> {
    let compiler = Compiler::find()?;
    println!("build-ebpf: {}", compiler.describe());
    check_linker(compiler.llvm_major()?)?;
    let target_dir = root.join(OUTPUT).join(match feature {
        "kernel" => "cargo",
        other => other,
    });
    let flags = [&FLAGS.map(String::from)[..], more_flags].concat();
    let mut cargo = Command::new("cargo");
    cargo
        .current_dir(root)
        .args([
            "build",
            "--release",
            "--package",
            "skep-ebpf-programs",
            "--features",
            feature,
        ])
        .args(binaries.iter().flat_map(|binary| ["--bin", binary]))
        .args(["--target", TARGET, "--target-dir"])
        .arg(&target_dir)
        .env("RUSTC", compiler.rustc())
        // Stable compilers accept the BPF target's unstable parts only so.
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_PROFILE_RELEASE_LTO", "fat")
        .env("CARGO_PROFILE_RELEASE_PANIC", "abort")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "1")
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "3")
        .env("CARGO_PROFILE_RELEASE_DEBUG", "2")
        .env("CARGO_PROFILE_RELEASE_STRIP", "none")
        .env_remove("RUSTC_WRAPPER")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        // rustup's cargo hands these to what it starts; Debian's compiler must not inherit them.
        .env_remove("RUSTUP_TOOLCHAIN")
        .env_remove("CARGO_TARGET_DIR")
        .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\u{1f}"));
    if matches!(compiler, Compiler::RustSrc) {
        cargo.arg("-Zbuild-std=core");
    }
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
        "xtask/src/build_ebpf.rs",
    ] {
        if newest(&root.join(source))? > built {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Newest modification time of a file, or of anything below a directory.
fn newest(path: &Path) -> Result<SystemTime> {
    let meta = std::fs::metadata(path).with_context(|| format!("look at {}", path.display()))?;
    let mut latest = meta
        .modified()
        .with_context(|| format!("look at {}", path.display()))?;
    if meta.is_dir() {
        for entry in std::fs::read_dir(path).with_context(|| format!("list {}", path.display()))? {
            latest = latest.max(newest(&entry?.path())?);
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
