//! Looks for programs on this machine, and installs those that come from crates.io or rustup.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use skep_tests::{command, programs, target_dir, workspace};

use crate::architecture::Architecture;
use crate::step;

const SEAWEEDFS: &str = "seaweedfs=4.18";
const TRAEFIK: &str = "traefik=3.7";
/// Each directory of `target/` with its package. The oldest supported version is that of Debian 13.
const COMPOSE_PLUGINS: [(&str, &str); 2] = [
    ("compose", "docker-compose=5.5"),
    ("compose-oldest", "docker-compose=2.26.1"),
];
const DOCKER_CLI: &str = "docker-cli=29";
const NODE_VERSION: u32 = 26;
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

/// Returns the command that installs a debug build into `root`. These tools run for seconds, and optimising
/// them would take minutes.
pub fn cargo_install(name: &str, version: &str, root: &Path) -> Command {
    let mut command = step::cargo(&["install", name, "--version", version]);
    command
        .args(["--locked", "--debug", "--force", "--root"])
        .arg(root)
        // In the shared directory, this build would wait for the agent's.
        .env_remove("CARGO_TARGET_DIR")
        .env("CARGO_PROFILE_DEV_DEBUG", "0")
        .env("CARGO_INCREMENTAL", "0");
    command
}

/// Installs into `target/tools`, so that the user's own version of the tool stays.
pub fn install_tool(name: &str, version: &str, options: &[&str]) -> Result<()> {
    let mut cargo = cargo_install(name, version, &programs::tools_dir());
    step::compile(&format!("build {name}"), cargo.args(options))
}

/// Fails if rustup must download nothing.
pub fn may_download_rust() -> Result<()> {
    let is_off = std::env::var("RUSTUP_AUTO_INSTALL").is_ok_and(|value| value == "0");
    ensure!(!is_off, "RUSTUP_AUTO_INSTALL=0 allows no download");
    Ok(())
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
            return step::compile(
                &format!("build {name}"),
                &mut cargo_install(name, version, &self.directory()),
            );
        }
        conda_forge(&directory, &format!("{name}={version}"))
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
    may_download_rust().with_context(|| format!("run `{}` yourself", command::describe(&rustup)))?;
    step::run_quiet("download the standard library", &mut rustup)
}

/// Debian has no small S3 server, so SeaweedFS comes from conda-forge.
pub fn install_seaweedfs() -> Result<()> {
    conda_forge("seaweedfs", SEAWEEDFS)
}

pub fn install_traefik() -> Result<()> {
    conda_forge("traefik", TRAEFIK)
}

/// Debian 12 has only Compose 1. With `DOCKER_CONFIG=target/compose`, the docker CLI finds this plugin. It
/// uses the classic builder, because Compose refuses the Buildx of conda-forge, which reports no version.
pub fn install_compose() -> Result<()> {
    for (directory, package) in COMPOSE_PLUGINS {
        conda_forge(directory, package)?;
        std::os::unix::fs::symlink("bin", target_dir().join(directory).join("cli-plugins"))?;
    }
    Ok(())
}

pub fn has_compose() -> bool {
    let plugin = |directory| target_dir().join(directory).join("cli-plugins/docker-compose");
    COMPOSE_PLUGINS
        .iter()
        .all(|(directory, _)| plugin(directory).exists())
}

/// Installs Node.js from conda-forge, unless the machine has a current one. Debian's package is too old.
pub fn install_node() -> Result<()> {
    /// The installers of the tests' clients and of the linters run in parallel, and both need Node.js.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    if has_node() {
        return Ok(());
    }
    ensure!(
        in_path("micromamba"),
        "the tests need Node.js {NODE_VERSION} or later, and npm. Install them, or install micromamba"
    );
    conda_forge("node", &format!("nodejs={NODE_VERSION}"))?;
    let tools = programs::tools_dir().join("bin");
    std::fs::create_dir_all(&tools)?;
    for name in ["node", "npm"] {
        let link = tools.join(name);
        if link.is_symlink() {
            std::fs::remove_file(&link)?;
        }
        std::os::unix::fs::symlink(target_dir().join("node/bin").join(name), link)?;
    }
    Ok(())
}

pub fn has_node() -> bool {
    let version = output(Command::new("node").arg("--version"));
    let major = version.and_then(|version| version.strip_prefix('v')?.split('.').next()?.parse::<u32>().ok());
    major.is_some_and(|major| major >= NODE_VERSION) && in_path("npm")
}

pub fn install_docker_cli() -> Result<()> {
    conda_forge("docker-cli", DOCKER_CLI)
}

/// Replaces this directory of `target/` with a package and its dependencies.
fn conda_forge(directory: &str, package: &str) -> Result<()> {
    /// Two micromambas that extract the same dependency damage their shared cache.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock();
    let prefix = target_dir().join(directory);
    if prefix.exists() {
        std::fs::remove_dir_all(&prefix).with_context(|| format!("remove {}", prefix.display()))?;
    }
    let mut micromamba = Command::new("micromamba");
    micromamba.args([
        "create",
        "--yes",
        "--override-channels",
        "--channel",
        "conda-forge",
    ]);
    micromamba.arg(package).arg("--prefix").arg(prefix);
    step::run_quiet(&format!("download {package}"), &mut micromamba)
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

/// Podman and Docker Desktop for WSL install other programs with this name.
pub fn has_docker_cli() -> bool {
    output(Command::new("docker").arg("--version")).is_some_and(|text| text.starts_with("Docker version"))
}

pub fn has_static_libc() -> bool {
    output(Command::new("cc").arg("-print-file-name=libc.a")).is_some_and(|path| path.starts_with('/'))
}

/// The first path is that of Debian 13 and later, and the second that of Debian 12.
pub fn virtiofsd() -> Result<PathBuf> {
    let installed = ["/usr/libexec/virtiofsd", "/usr/lib/qemu/virtiofsd"].map(PathBuf::from);
    let installed = installed.into_iter().find(|path| path.exists());
    installed.map_or_else(|| programs::find("virtiofsd"), Ok)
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
    programs::find("busybox").is_ok_and(|path| output(Command::new("ldd").arg(path)).is_none())
}

pub fn has_venv(python: &str) -> bool {
    output(Command::new(python).args(["-c", "import venv, ensurepip"])).is_some()
}

pub fn has_package(package: &str) -> bool {
    let status =
        output(Command::new("dpkg-query").args(["--show", "--showformat", "${db:Status-Status}", package]));
    status.as_deref() == Some("installed")
}

pub fn in_path(program: &str) -> bool {
    programs::find(program).is_ok()
}

/// Standard output of a command that succeeded.
fn output(command: &mut Command) -> Option<String> {
    command::run(command, Duration::from_secs(30)).ok()?.ok().ok()
}
