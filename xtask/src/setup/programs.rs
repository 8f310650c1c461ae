//! Looks for programs on this machine, and installs those that come from crates.io or rustup.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use skep_tests::{command, target_dir, workspace};

use crate::architecture::Architecture;
use crate::bpf_toolchain::{Compiler, LLVM, check_linker};
use crate::step;

const BPF_LINKER_VERSION: &str = "0.12.0";
const SEAWEEDFS: &str = "seaweedfs=4.18";
const TRAEFIK: &str = "traefik=3.7";
const COMPOSE: &str = "docker-compose=5.5";
const DOCKER_CLI: &str = "docker-cli=29";
pub const CARGO_DEB_VERSION: &str = "3.8.0";
pub const CARGO_NEXTEST_VERSION: &str = "0.9.143";
pub const CARGO_DENY: LintTool = LintTool {
    name: "cargo-deny",
    version: "0.19.0",
};
pub const MDBOOK: LintTool = LintTool {
    name: "mdbook",
    version: "0.5.2",
};

/// Builds bpf-linker without optimisation, which takes a third of the time. LLVM does nearly all of the
/// linker's work anyway.
pub fn install_linker() -> Result<()> {
    let arguments = [
        "install",
        "bpf-linker",
        "--version",
        BPF_LINKER_VERSION,
        "--force",
    ];
    let mut command = step::cargo(&arguments);
    command.args(["--no-default-features", "--features", &format!("llvm-{LLVM}")]);
    // Without these its build script takes the first llvm-config in PATH.
    let prefix = format!("/usr/lib/llvm-{LLVM}");
    command
        .env("LLVM_PREFIX", &prefix)
        .env(format!("LLVM_SYS_{LLVM}1_PREFIX"), &prefix);
    command
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
        .env("CARGO_PROFILE_RELEASE_LTO", "off");
    step::compile("build bpf-linker", &mut command)
}

/// Installs a debug build without debug information. These tools run for seconds, and optimising them would
/// take minutes.
pub fn install_crate(name: &str, version: &str, options: &[&str]) -> Result<()> {
    let arguments = [
        "install",
        name,
        "--version",
        version,
        "--locked",
        "--debug",
        "--force",
    ];
    let mut command = step::cargo(&arguments);
    command
        .args(options)
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .env("CARGO_INCREMENTAL", "0");
    step::compile(&format!("build {name}"), &mut command)
}

/// A program that Debian 12 lacks, and that has the same name on conda-forge and on crates.io.
pub struct LintTool {
    name: &'static str,
    version: &'static str,
}

impl LintTool {
    /// Prefers conda-forge, because the download takes seconds and a build takes minutes.
    pub fn install(&self) -> Result<()> {
        let Self { name, version } = self;
        let directory = self.directory().display().to_string();
        if !in_path("micromamba") {
            return install_crate(name, version, &["--root", &directory]);
        }
        let mut download = conda_forge(&directory, &format!("{name}={version}"));
        step::run_quiet(&format!("download {name}"), &mut download)
    }

    pub fn path(&self) -> PathBuf {
        self.directory().join("bin").join(self.name)
    }

    pub fn is_installed(&self) -> bool {
        output(Command::new(self.path()).arg("--version")).is_some_and(|found| found.contains(self.version))
    }

    /// The directory ignores `CARGO_TARGET_DIR`, because CI runs lint with its own target directory.
    fn directory(&self) -> PathBuf {
        workspace().join("target").join(self.name)
    }
}

pub fn install_arm64_library() -> Result<()> {
    let mut rustup = Command::new("rustup");
    rustup.args(["target", "add", &Architecture::Arm64.rust_target()]);
    step::run_quiet("download the standard library", &mut rustup)
}

/// Debian has no small S3 server, so SeaweedFS comes from conda-forge.
pub fn install_seaweedfs() -> Result<()> {
    step::run_quiet("download SeaweedFS", &mut conda_forge("seaweedfs", SEAWEEDFS))
}

pub fn install_traefik() -> Result<()> {
    step::run_quiet("download Traefik", &mut conda_forge("traefik", TRAEFIK))
}

/// Debian 12 has only Compose 1. With `DOCKER_CONFIG=target/compose`, the docker CLI finds this plugin. It
/// uses the classic builder, because Compose refuses the Buildx of conda-forge, which reports no version.
pub fn install_compose() -> Result<()> {
    step::run_quiet("download Docker Compose", &mut conda_forge("compose", COMPOSE))?;
    Ok(std::os::unix::fs::symlink(
        "bin",
        target_dir().join("compose/cli-plugins"),
    )?)
}

pub fn has_compose() -> bool {
    target_dir().join("compose/cli-plugins/docker-compose").exists()
}

pub fn install_docker_cli() -> Result<()> {
    step::run_quiet(
        "download the docker CLI",
        &mut conda_forge("docker-cli", DOCKER_CLI),
    )
}

/// The command that installs a package into this directory of `target/`.
fn conda_forge(directory: &str, package: &str) -> Command {
    let mut micromamba = Command::new("micromamba");
    micromamba.args([
        "create",
        "--yes",
        "--override-channels",
        "--channel",
        "conda-forge",
    ]);
    micromamba
        .arg(package)
        .arg("--prefix")
        .arg(target_dir().join(directory));
    micromamba
}

pub fn seaweedfs() -> bool {
    target_dir().join("seaweedfs/bin/weed").exists()
}

pub fn has_arm64_library() -> bool {
    let mut rustc = Command::new("rustc");
    rustc.args([
        "--print",
        "target-libdir",
        "--target",
        &Architecture::Arm64.rust_target(),
    ]);
    output(&mut rustc).is_some_and(|dir| Path::new(&dir).is_dir())
}

pub fn has_bpf_compiler() -> bool {
    Compiler::find().is_ok()
}

pub fn has_bpf_linker() -> bool {
    output(Command::new("bpf-linker").arg("--version"))
        .is_some_and(|version| version.contains(BPF_LINKER_VERSION))
        && check_linker().is_ok()
}

/// nextest compares its own version with the minimum in `.config/nextest.toml`.
pub fn has_cargo_nextest() -> bool {
    output(&mut step::cargo(&["nextest", "show-config", "version"])).is_some()
}

pub fn has_cargo_deb() -> bool {
    output(Command::new("cargo-deb").arg("--version"))
        .is_some_and(|version| version.contains(CARGO_DEB_VERSION))
}

pub fn has_static_busybox() -> bool {
    // `ldd` fails for a statically linked program.
    Path::new("/bin/busybox").exists() && output(Command::new("ldd").arg("/bin/busybox")).is_none()
}

pub fn has_venv(python: &str) -> bool {
    output(Command::new(python).args(["-c", "import venv, ensurepip"])).is_some()
}

pub fn has_package(package: &str) -> bool {
    let status =
        output(Command::new("dpkg-query").args(["--show", "--showformat", "${db:Status-Status}", package]));
    status.as_deref() == Some("installed")
}

/// Searches PATH and also the standard system directories, where daemons are installed.
pub fn in_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let extra = ["/usr/sbin", "/sbin", "/usr/bin", "/bin"].map(PathBuf::from);
    std::env::split_paths(&path)
        .chain(extra)
        .any(|directory| directory.join(program).is_file())
}

/// Standard output of a command that succeeded.
fn output(command: &mut Command) -> Option<String> {
    command::run(command, Duration::from_secs(30)).ok()?.ok().ok()
}
