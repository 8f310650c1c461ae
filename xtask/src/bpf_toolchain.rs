//! Finds a rustc and a bpf-linker that can build the eBPF programs together.
//!
//! bpf-linker reads rustc's LLVM bitcode, so both must have the same major version of LLVM. rustc also needs
//! a `core` for BPF: Debian ships one prebuilt, and rustup's toolchains compile one from rust-src. The rest
//! of the workspace builds with any newer Rust.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::command;

pub const TARGET: &str = "bpfel-unknown-none";
/// The major version of LLVM in bpf-linker. `setup/prerequisites.rs` names its Debian packages.
pub const LLVM: u32 = 22;
/// A rustup toolchain with that LLVM.
const TOOLCHAIN: &str = "1.95.0";
const DEBIAN_RUSTC: &str = "/usr/bin/rustc";

/// A rustc that can build the eBPF programs.
#[derive(Debug)]
pub struct Compiler {
    pub rustc: PathBuf,
    /// The toolchain has only the sources of `core`.
    pub builds_core: bool,
}

impl Compiler {
    /// Tries Debian's rustc, the active rustc, and rustup's [`TOOLCHAIN`], in this order.
    ///
    /// # Errors
    /// Explains why each of them is unsuitable, and which command installs a suitable one.
    pub fn find() -> Result<Self> {
        Self::first_of(&[
            &[DEBIAN_RUSTC],
            &["rustc"],
            &["rustup", "run", TOOLCHAIN, "rustc"],
        ])
    }

    fn first_of(candidates: &[&[&str]]) -> Result<Self> {
        let mut reasons = String::new();
        for candidate in candidates {
            match Self::probe(candidate) {
                Ok(compiler) => return Ok(compiler),
                Err(error) => reasons += &format!("\n  {}: {error}", candidate.join(" ")),
            }
        }
        bail!(
            "no rustc can build the eBPF programs:{reasons}\n\
             Run `rustup toolchain install {TOOLCHAIN} --component rust-src`. Only the eBPF programs will use that toolchain"
        )
    }

    fn probe(args: &[&str]) -> Result<Self> {
        let query = |argument: &str| output(Command::new(args[0]).args(&args[1..]).arg(argument));
        let version = query("-vV").context("not installed")?;
        let llvm = number_after(&version, "LLVM version:").context("names no LLVM version")?;
        ensure!(llvm == LLVM, "has LLVM {llvm}, but bpf-linker needs LLVM {LLVM}");
        let sysroot = PathBuf::from(query("--print=sysroot")?);
        let libraries = sysroot.join("lib/rustlib");
        let builds_core = !libraries.join(TARGET).join("lib").is_dir();
        let has_sources = libraries.join("src/rust/library/core").is_dir();
        ensure!(
            !builds_core || has_sources,
            "has neither a `core` for {TARGET} nor rust-src"
        );
        Ok(Self {
            rustc: sysroot.join("bin/rustc"),
            builds_core,
        })
    }

    /// Returns the cargo to use with this rustc. `-Zbuild-std` is unstable, so it needs the cargo of the same
    /// toolchain.
    pub fn cargo(&self) -> PathBuf {
        match self.builds_core {
            true => self.rustc.with_file_name("cargo"),
            false => Path::new("cargo").into(),
        }
    }
}

/// Checks that bpf-linker is in PATH and has the right LLVM. A statically linked LLVM cannot be checked, and
/// passes.
pub fn check_linker() -> Result<()> {
    let path = output(Command::new("sh").args(["-c", "command -v bpf-linker"]))
        .context("bpf-linker is not in PATH: `cargo xtask setup` installs it")?;
    let libraries = command::run(Command::new("ldd").arg(&path), TIMEOUT)?.stdout;
    if let Some(llvm) = number_after(&libraries, "libLLVM") {
        ensure!(
            llvm == LLVM,
            "{path} has LLVM {llvm} instead of {LLVM}: `cargo xtask setup` replaces it"
        );
    }
    Ok(())
}

const TIMEOUT: Duration = Duration::from_secs(60);

fn output(command: &mut Command) -> Result<String> {
    command::run(command.env("RUSTUP_AUTO_INSTALL", "0"), TIMEOUT)?.ok()
}

fn number_after(text: &str, marker: &str) -> Option<u32> {
    let (_, rest) = text.split_once(marker)?;
    rest.split(|c: char| !c.is_ascii_digit())
        .find_map(|digits| digits.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rustc_with_a_newer_llvm_is_not_used() {
        let sysroot = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(sysroot.path().join("lib/rustlib/src/rust/library/core")).unwrap();
        let rustc = |llvm: u32| {
            format!(
                "[ $0 = -vV ] && echo 'LLVM version: {llvm}.1.0' || echo '{}'",
                sysroot.path().display()
            )
        };
        let newer = ["sh", "-c", &rustc(LLVM + 1)];
        let matching = ["sh", "-c", &rustc(LLVM)];

        let error = Compiler::first_of(&[&newer]).unwrap_err().to_string();
        assert!(error.contains(&format!("has LLVM {}", LLVM + 1)), "{error}");
        assert!(error.contains("rustup toolchain install"), "{error}");

        let compiler = Compiler::first_of(&[&newer, &matching]).unwrap();
        assert_eq!(compiler.cargo(), sysroot.path().join("bin/cargo"));
    }

    #[test]
    fn the_llvm_version_is_read_from_library_names() {
        assert_eq!(number_after("libLLVM.so.22.1 => /lib", "libLLVM"), Some(22));
        assert_eq!(number_after("libLLVM-19.so => /lib", "libLLVM"), Some(19));
        assert_eq!(number_after("libc.so.6", "libLLVM"), None);
    }
}
