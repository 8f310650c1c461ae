//! Finds the rustc that builds the eBPF programs, and the bpf-linker that was built for it.
//! `setup/bpf.rs` installs both.
//!
//! The compiler is fixed, because some programs use all of the stack that the verifier allows. It is rustup's
//! [`TOOLCHAIN`], which compiles a `core` for BPF from rust-src. The fallback is Debian's `rustc-web`, which
//! ships such a `core`. bpf-linker reads the compiler's bitcode, so it is linked to the compiler's own LLVM.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::command;
use skep_tests::programs::tools_dir;

use crate::architecture::Architecture;

pub const TARGET: &str = "bpfel-unknown-none";
/// After a change, run `cargo xtask vm --target ebpf`: the verifier of Linux 6.1 is the strictest.
pub const TOOLCHAIN: &str = "1.95.0";
pub const LINKER_VERSION: &str = "0.12.0";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A rustc that can build the eBPF programs.
#[derive(Debug, PartialEq, Eq)]
pub enum Compiler {
    Rustup {
        sysroot: PathBuf,
    },
    /// The packages are unpacked in [`debian_tree`].
    Debian,
}

pub fn debian_tree() -> PathBuf {
    tools_dir().join("rustc-web")
}

impl Compiler {
    /// Downloads nothing.
    pub fn find() -> Result<Self> {
        let debian = Self::Debian.llvm().is_ok().then_some(Self::Debian);
        let compiler = Self::from_rustup(Command::new("rustup")).ok().or(debian);
        compiler.context("the compiler of the eBPF programs is missing: run `cargo xtask build-ebpf`")
    }

    /// Returns [`TOOLCHAIN`], if it is completely installed, with rust-src.
    pub fn from_rustup(mut rustup: Command) -> Result<Self> {
        rustup.args(["run", TOOLCHAIN, "rustc", "--print=sysroot"]);
        let sysroot = PathBuf::from(output(&mut rustup)?);
        let core = sysroot.join("lib/rustlib/src/rust/library/core");
        ensure!(core.is_dir(), "Rust {TOOLCHAIN} has no rust-src");
        // rustup writes this file after all components, so an interrupted installation has none.
        let manifest = sysroot.join("lib/rustlib/multirust-channel-manifest.toml");
        ensure!(manifest.is_file(), "Rust {TOOLCHAIN} is incomplete");
        Ok(Self::Rustup { sysroot })
    }

    pub fn sysroot(&self) -> PathBuf {
        match self {
            Self::Rustup { sysroot } => sysroot.clone(),
            Self::Debian => debian_tree().join("usr"),
        }
    }

    pub fn rustc(&self) -> PathBuf {
        self.sysroot().join("bin/rustc")
    }

    /// The LD_LIBRARY_PATH of the compiler and of its linker.
    pub fn library_path(&self) -> String {
        match self {
            Self::Rustup { sysroot } => sysroot.join("lib").display().to_string(),
            Self::Debian => Architecture::NATIVE.library_path(&debian_tree()),
        }
    }

    /// Returns the path of the compiler's libLLVM, and its major version.
    pub fn llvm(&self) -> Result<(PathBuf, u32)> {
        let mut ldd = Command::new("ldd");
        let libraries = output(ldd.arg(self.rustc()).env("LD_LIBRARY_PATH", self.library_path()))?;
        find_llvm(&libraries)
            .with_context(|| format!("{} loads no libLLVM:\n{libraries}", self.rustc().display()))
    }

    /// The directory of the linker, which has `bin` and `lib`.
    pub fn linker_dir(&self) -> Result<PathBuf> {
        let (library, _) = self.llvm()?;
        let name = library.file_name().context("libLLVM has no name")?;
        Ok(tools_dir().join(format!("bpf-linker-{LINKER_VERSION}-{}", name.display())))
    }

    pub fn linker(&self) -> Result<PathBuf> {
        Ok(self.linker_dir()?.join("bin/bpf-linker"))
    }

    /// Returns `cargo build` for [`TARGET`], with this compiler and its linker.
    pub fn cargo_build(&self) -> Result<Command> {
        // `-Zbuild-std` is unstable, so it needs the cargo of the same toolchain.
        let (program, build_core) = match self {
            Self::Rustup { sysroot } => (sysroot.join("bin/cargo"), Some("-Zbuild-std=core")),
            Self::Debian => (std::env::var_os("CARGO").unwrap_or("cargo".into()).into(), None),
        };
        let mut cargo = Command::new(program);
        cargo
            .args(["build", "--target", TARGET])
            .args(build_core)
            .env("RUSTC", self.rustc())
            .env("LD_LIBRARY_PATH", self.library_path())
            .env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_LINKER", self.linker()?)
            // Stable compilers need this to accept the unstable parts of the BPF target.
            .env("RUSTC_BOOTSTRAP", "1");
        Ok(cargo)
    }
}

/// Returns the llvm-objcopy of the active toolchain. Only rustup's toolchains are sure to have one.
pub fn objcopy() -> Result<Option<Command>> {
    let query = |name| output(Command::new("rustc").args(["--print", name])).map(PathBuf::from);
    let program = query("target-libdir")?.with_file_name("bin/rust-objcopy");
    let mut command = Command::new(&program);
    command.env("LD_LIBRARY_PATH", query("sysroot")?.join("lib"));
    Ok(program.exists().then_some(command))
}

fn output(command: &mut Command) -> Result<String> {
    command::run(command.env("RUSTUP_AUTO_INSTALL", "0"), TIMEOUT)?.ok()
}

/// Reads the output of ldd(1).
fn find_llvm(libraries: &str) -> Option<(PathBuf, u32)> {
    let line = libraries
        .lines()
        .find(|line| line.trim().starts_with("libLLVM"))?;
    let (name, location) = line.split_once(" => ")?;
    let mut numbers = name.split(|character: char| !character.is_ascii_digit());
    let major = numbers.find_map(|digits| digits.parse().ok())?;
    Some((Path::new(location.rsplit_once(" (")?.0).into(), major))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn llvm_is_found_in_the_output_of_ldd() {
        let text = "\tlibc.so.6 => /lib/libc.so.6 (0x7f)\n\tlibLLVM.so.22.1 => /my (1) lib/llvm.so (0x7f)";
        assert_eq!(find_llvm(text), Some(("/my (1) lib/llvm.so".into(), 22)));
        assert_eq!(find_llvm("\tlibLLVM.so.22.1 => not found"), None);
    }
}
