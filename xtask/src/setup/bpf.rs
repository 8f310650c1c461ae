//! Installs the compiler and the linker of the eBPF programs. `bpf_toolchain.rs` explains the choice.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::apt;
use super::programs::{cargo_install, may_download_rust};
use crate::bpf_toolchain::{Compiler, LINKER_VERSION, TOOLCHAIN, debian_tree};
use crate::step;

const RUSTUP_ARGUMENTS: [&str; 6] = [
    "toolchain",
    "install",
    TOOLCHAIN,
    "--profile=minimal",
    "--component=rust-src",
    "--no-self-update",
];
/// How long rustup may take on Debian. Other systems have no fallback, so a slow download must continue.
const TIMEOUT_WITH_FALLBACK: Duration = Duration::from_secs(180);

pub fn is_installed() -> bool {
    Compiler::find().is_ok_and(|compiler| compiler.linker().is_ok_and(|linker| linker.exists()))
}

pub fn install() -> Result<()> {
    let compiler = Compiler::find().or_else(|_| {
        let is_debian = |release: String| release.lines().any(|line| line == "ID=debian");
        let timeout = match fs::read_to_string("/etc/os-release").is_ok_and(is_debian) {
            true => TIMEOUT_WITH_FALLBACK,
            false => step::TIMEOUT,
        };
        install_compiler(
            || Command::new("rustup"),
            may_download_rust().map(|()| timeout),
            unpack_debian,
        )
    })?;
    install_linker(&compiler)
}

/// `timeout` is an error if rustup must download nothing.
fn install_compiler(
    rustup: impl Fn() -> Command,
    timeout: Result<Duration>,
    fallback: impl FnOnce() -> Result<Compiler>,
) -> Result<Compiler> {
    let what = format!("download Rust {TOOLCHAIN}");
    let from_rustup = timeout
        .and_then(|timeout| step::run_quiet_with_timeout(timeout, &what, rustup().args(RUSTUP_ARGUMENTS)))
        .and_then(|()| Compiler::from_rustup(rustup()));
    from_rustup.or_else(|first| {
        step::print_line(&format!(
            "    trying Debian's compiler instead of rustup's: {first:#}"
        ));
        fallback().map_err(|second| {
            anyhow!(
                "the eBPF programs have no compiler.\n  rustup: {first:#}\n  Debian's: {second:#}\n\
                 Run `rustup {}`, and repeat this command",
                RUSTUP_ARGUMENTS.join(" ")
            )
        })
    })
}

/// The packages are not installed, because they conflict with Debian's `rustup` and `rustc`.
fn unpack_debian() -> Result<Compiler> {
    ensure!(apt::is_available(), "this system does not use apt");
    apt::refresh()?;
    // rustc looks for its sysroot beside this library, so the tree needs it even if it is installed.
    let driver = apt::first_dependency("libstd-rust-web-dev")?;
    let packages = [
        "rustc-web",
        "libstd-rust-web-dev",
        "libstd-rust-web-dev-bpf",
        &driver,
    ];
    apt::unpack(&packages, &debian_tree())?;
    Ok(Compiler::Debian)
}

fn install_linker(compiler: &Compiler) -> Result<()> {
    let (llvm, major) = compiler.llvm()?;
    let prefix = compiler.linker_dir()?;
    if prefix.exists() {
        fs::remove_dir_all(&prefix).with_context(|| format!("remove {}", prefix.display()))?;
    }
    fs::create_dir_all(prefix.join("lib")).with_context(|| format!("make {}", prefix.display()))?;
    symlink(llvm, prefix.join("lib/libLLVM.so"))?;
    let mut cargo = cargo_install("bpf-linker", LINKER_VERSION, &prefix);
    cargo
        .args(["--no-default-features", "--features", &format!("llvm-{major}")])
        .env("LLVM_PREFIX", &prefix)
        // GNU ld looks here for the libraries that libLLVM needs.
        .env("LD_LIBRARY_PATH", compiler.library_path());
    step::compile("build bpf-linker", &mut cargo)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const PARTIAL_DOWNLOAD: &str = "mkdir -p lib/rustlib/src/rust/library/core";
    const DOWNLOAD: &str =
        "mkdir -p lib/rustlib/src/rust/library/core && touch lib/rustlib/multirust-channel-manifest.toml";

    /// A stand-in for rustup, which logs its arguments, and runs `install` for `rustup toolchain`.
    fn rustup(sysroot: &Path, install: &str) -> impl Fn() -> Command {
        move || {
            let script = format!(r#"echo "$@" >>log; if [ $1 = run ]; then pwd -P; else {install}; fi"#);
            let mut shell = Command::new("sh");
            shell.args(["-c", &script, "rustup"]).current_dir(sysroot);
            shell
        }
    }

    #[test]
    fn rustup_installs_the_fixed_toolchain() {
        let dir = tempfile::tempdir().unwrap();
        let sysroot = dir.path().canonicalize().unwrap();
        let compiler = install_compiler(rustup(&sysroot, DOWNLOAD), Ok(step::TIMEOUT), || unreachable!());
        let log = fs::read_to_string(sysroot.join("log")).unwrap();
        assert!(log.starts_with(&format!("toolchain install {TOOLCHAIN} ")) && log.contains("rust-src"));
        assert_eq!(compiler.unwrap(), Compiler::Rustup { sysroot });
    }

    #[test]
    fn debian_is_used_if_rustup_fails_stalls_or_installs_only_a_part() {
        for install in ["false", "sleep 3000", "true", PARTIAL_DOWNLOAD] {
            let dir = tempfile::tempdir().unwrap();
            let timeout = Ok(Duration::from_millis(300));
            let compiler = install_compiler(rustup(dir.path(), install), timeout, || Ok(Compiler::Debian));
            assert_eq!(compiler.unwrap(), Compiler::Debian, "{install}");
        }
    }

    #[test]
    fn rustup_is_not_started_if_it_must_download_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let result = install_compiler(rustup(dir.path(), DOWNLOAD), Err(anyhow!("off")), || {
            Err(anyhow!("no apt"))
        });
        let error = result.unwrap_err().to_string();
        assert!(
            error.contains("no apt") && error.contains("Run `rustup toolchain install"),
            "{error}"
        );
        assert!(!dir.path().join("log").exists());
    }
}
