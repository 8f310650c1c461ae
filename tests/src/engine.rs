//! Chooses the Docker Engine of test nodes (`SKEP_ENGINE`), and installs the newest Engine in
//! `target/engine`.

use std::env::{self, VarError};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::{command, debian_testing, target_dir};

/// The environment variable with the [`Engine::name`] of the Engine that test nodes run.
pub const VARIABLE: &str = "SKEP_ENGINE";

const TIMEOUT: Duration = Duration::from_secs(60);

/// The programs of the newest Engine. Nodes keep the machine's runc, because the newest runc needs a newer C
/// library.
const PROGRAMS: [&str; 4] = ["dockerd", "docker-proxy", "containerd", "containerd-shim-runc-v2"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// The machine's dockerd with the classic image store. On Debian 12, this is the oldest Engine that Skep
    /// supports.
    System,
    /// The dockerd of Debian testing with the containerd image store.
    Newest,
    /// The closest to Docker 29 that Debian and conda-forge offer: the docker CLI 29, and [`Self::Newest`]
    /// with nftables and with the oldest API version of 29.0. This dockerd writes no rules for its bridges.
    Docker29,
}

impl Engine {
    /// Reads [`VARIABLE`]. The default is [`Self::System`].
    pub fn from_env() -> Result<Self> {
        match env::var(VARIABLE).as_deref() {
            Ok("system") | Err(VarError::NotPresent) => Ok(Self::System),
            Ok("newest") => Ok(Self::Newest),
            Ok(other) => bail!("{VARIABLE} is {other:?}, but must be `system` or `newest`"),
            Err(error) => bail!("{VARIABLE}: {error}"),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Newest => "newest",
            Self::Docker29 => "docker29",
        }
    }

    /// Returns the docker CLI with which tests drive this Engine's nodes.
    pub fn cli(self) -> PathBuf {
        match self {
            Self::System | Self::Newest => "docker".into(),
            Self::Docker29 => target_dir().join("docker-cli/bin/docker"),
        }
    }

    /// Returns dockerd's environment variables. Engine 28 has these settings nowhere else.
    pub(crate) fn environment(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::System | Self::Newest => &[],
            Self::Docker29 => &[
                ("DOCKER_MIN_API_VERSION", "1.44"),
                ("DOCKER_FIREWALL_BACKEND", "nftables"),
            ],
        }
    }

    /// Returns the PATH in which dockerd and the programs that it starts are found.
    pub(crate) fn search_path(self) -> Result<String> {
        let path = env::var("PATH").context("PATH")?;
        if self == Self::System {
            return Ok(path);
        }
        ensure!(
            is_newest_installed(),
            "the newest Docker Engine is missing: run `cargo xtask setup`"
        );
        Ok(format!("{}:{path}", programs_dir().canonicalize()?.display()))
    }

    /// Selects the image store and the firewall backend in `daemon.json`.
    pub(crate) fn configure(self, daemon: &mut Value) {
        daemon["storage-driver"] = json!(self.storage_driver());
        // From 29.5 on, containers get time namespaces by default, which the runc of Debian 12 lacks.
        daemon["features"] =
            json!({"containerd-snapshotter": self != Self::System, "time-namespaces": false});
        if self == Self::Docker29 {
            daemon["iptables"] = json!(false);
            daemon["ip6tables"] = json!(false);
        }
    }

    /// The two image stores have different names for the same file system.
    fn storage_driver(self) -> &'static str {
        match self {
            Self::System => "overlay2",
            Self::Newest | Self::Docker29 => "overlayfs",
        }
    }

    /// Returns the version of the installed dockerd, such as `28.5.2+dfsg4`.
    pub fn version(self) -> Result<String> {
        let mut dockerd = Command::new("dockerd");
        dockerd.env("PATH", self.search_path()?).arg("--version");
        let output = command::run(&mut dockerd, TIMEOUT)?.ok()?;
        let (version, _build) = output
            .strip_prefix("Docker version ")
            .and_then(|rest| rest.split_once(','))
            .with_context(|| format!("`dockerd --version` printed {output:?}"))?;
        Ok(version.to_string())
    }

    /// Fails unless a response to `/info` has this version and this Engine's image store. dockerd ignores
    /// unknown features.
    pub(crate) fn verify(self, info: &Value, version: &str) -> Result<()> {
        let driver = self.storage_driver();
        ensure!(
            info["ServerVersion"] == version && info["Driver"] == driver,
            "{} runs Docker {} with {}, instead of {version} with {driver}",
            info["Name"],
            info["ServerVersion"],
            info["Driver"]
        );
        Ok(())
    }

    pub(crate) fn image_store(self) -> &'static str {
        match self {
            Self::System => "classic",
            Self::Newest | Self::Docker29 => "containerd",
        }
    }
}

/// Returns the directory with the programs of the newest Engine.
pub fn programs_dir() -> PathBuf {
    target_dir().join("engine/bin")
}

pub fn is_newest_installed() -> bool {
    PROGRAMS.iter().all(|name| programs_dir().join(name).exists())
}

/// Installs the version that Debian testing has today. That version stays until `target/engine` is removed.
pub fn install_newest() -> Result<()> {
    let tree = debian_testing::unpack(
        &["docker.io", "containerd"],
        &debian_testing::host_architecture()?,
        &target_dir().join("engine/tree"),
    )?;
    let dir = programs_dir();
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    for name in PROGRAMS {
        let program = find_program(&tree, name)?;
        fs::rename(&program, dir.join(name)).with_context(|| format!("move {}", program.display()))?;
    }
    fs::remove_dir_all(&tree).with_context(|| format!("remove {}", tree.display()))
}

/// Finds a program in `tree`, and checks that it starts with this machine's libraries.
fn find_program(tree: &Path, name: &str) -> Result<PathBuf> {
    let program = ["usr/bin", "usr/sbin", "usr/libexec/docker"]
        .into_iter()
        .map(|dir| tree.join(dir).join(name))
        .find(|path| path.is_file() && !path.is_symlink())
        .with_context(|| format!("the packages of Debian testing have no {name}"))?;
    command::run(Command::new(&program).arg("-v"), TIMEOUT)?
        .ok()
        .with_context(|| {
            format!(
                "{name} of Debian testing does not start on this machine. Copy {} from \
                 https://download.docker.com/linux/static/ to {} instead",
                PROGRAMS.join(", "),
                programs_dir().display()
            )
        })?;
    Ok(program)
}
