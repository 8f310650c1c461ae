//! Provides a throwaway signing key for tests, and the apt repository from which `cargo xtask test machines` installs Skep.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use jiff::Timestamp;
use tempfile::TempDir;

use super::key::{Key, gpg};
use super::{apt, tool};
use crate::architecture::Architecture;

/// The time of all signatures of a [`TrialKey`], in seconds since 1970. The key is one second older.
pub const TIME: i64 = 1_700_000_000;
const ADDRESS: &str = "a@example.org";

/// A new key in a temporary folder. Dropping it stops GnuPG's agent and removes the folder.
pub struct TrialKey {
    home: TempDir,
}

impl TrialKey {
    pub fn new() -> Result<Self> {
        let trial = Self {
            home: TempDir::new()?,
        };
        let mut generate = trial.gpg();
        generate.arg(format!("--faked-system-time={}!", TIME - 1));
        generate.args(["--passphrase=", "--quick-generate-key", ADDRESS]);
        tool::run(generate.args(["ed25519", "sign", "never"]))?;
        Ok(trial)
    }

    pub fn key(&self) -> Result<Key> {
        Key::find(ADDRESS, Some(self.home.path()), TIME)
    }

    /// A command for GnuPG that knows only this key.
    pub fn gpg(&self) -> Command {
        gpg(Some(self.home.path()))
    }

    /// Makes `apt/` and `skep.asc` in `folder`, as in the folder `repository/` of a release.
    pub fn publish(&self, package: &Path, folder: &Path) -> Result<()> {
        let (key, time) = (self.key()?, Timestamp::from_second(TIME)?);
        apt::repository(&folder.join("apt"), &[package.to_path_buf()], &key, time)?;
        key.export(&folder.join("skep.asc"))
    }
}

impl Drop for TrialKey {
    fn drop(&mut self) {
        let mut stop = Command::new("gpgconf");
        stop.arg("--homedir").arg(self.home.path());
        if let Err(error) = tool::run(stop.args(["--kill", "gpg-agent"])) {
            eprintln!("stop gpg-agent: {error:#}");
        }
    }
}

/// The folder that [`make_repository`] fills.
pub fn repository() -> PathBuf {
    skep_tests::target_dir().join("package/repository")
}

/// Replaces [`repository`] with a repository that has only `package`.
///
/// # Errors
/// When GnuPG or apt-ftparchive fails.
pub fn make_repository(package: &Path) -> Result<()> {
    let folder = repository();
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("remove {}", folder.display()))?;
    }
    // apt-ftparchive reads the architecture from the name of the file.
    let scratch = TempDir::new()?;
    let named = scratch
        .path()
        .join(format!("skep_tested_{}.deb", Architecture::NATIVE.debian()));
    fs::copy(package, &named).with_context(|| format!("copy {}", package.display()))?;
    TrialKey::new()?.publish(&named, &folder)
}
