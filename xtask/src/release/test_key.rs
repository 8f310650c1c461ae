//! Provides a throwaway signing key for tests, and the apt repository from which `cargo xtask test machines`
//! installs Skep.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use jiff::Timestamp;
use tempfile::TempDir;

use super::key::{Key, gpg};
use super::{apt, tool};
use crate::architecture::Architecture;

/// The time of all signatures of a [`TestKey`], in seconds since 1970. The key is one second older.
pub const SIGNATURE_TIME: i64 = 1_700_000_000;
const EMAIL: &str = "a@example.org";

/// A new key in a temporary directory. Dropping it stops GnuPG's agent and removes the directory.
pub struct TestKey {
    home: TempDir,
}

impl TestKey {
    pub fn new() -> Result<Self> {
        let this = Self {
            home: TempDir::new()?,
        };
        let mut generate = this.gpg();
        generate.arg(format!("--faked-system-time={}!", SIGNATURE_TIME - 1));
        generate.args(["--passphrase=", "--quick-generate-key", EMAIL]);
        tool::run(generate.args(["ed25519", "sign", "never"]))?;
        Ok(this)
    }

    pub fn key(&self) -> Result<Key> {
        Key::find(EMAIL, Some(self.home.path()), SIGNATURE_TIME)
    }

    /// A command for GnuPG that knows only this key.
    pub fn gpg(&self) -> Command {
        gpg(Some(self.home.path()))
    }

    /// Makes `apt/` and `skep.asc` in `dir`, as in the directory `repository/` of a release.
    pub fn publish(&self, package: &Path, dir: &Path) -> Result<()> {
        let key = self.key()?;
        let time = Timestamp::from_second(SIGNATURE_TIME)?;
        apt::build_repository(&dir.join("apt"), &[package.to_path_buf()], &key, time)?;
        key.export(&dir.join("skep.asc"))
    }
}

impl Drop for TestKey {
    fn drop(&mut self) {
        let mut stop = Command::new("gpgconf");
        stop.arg("--homedir").arg(self.home.path());
        if let Err(error) = tool::run(stop.args(["--kill", "gpg-agent"])) {
            eprintln!("stop gpg-agent: {error:#}");
        }
    }
}

/// The directory that [`make_repository`] fills.
pub fn repository_dir() -> PathBuf {
    skep_tests::target_dir().join("package/repository")
}

/// Replaces [`repository_dir`] with a repository that has only `package`.
///
/// # Errors
/// When GnuPG or apt-ftparchive fails.
pub fn make_repository(package: &Path) -> Result<()> {
    let dir = repository_dir();
    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    }
    // apt-ftparchive reads the architecture from the name of the file.
    let scratch = TempDir::new()?;
    let named = scratch
        .path()
        .join(format!("skep_tested_{}.deb", Architecture::NATIVE.debian_name()));
    fs::copy(package, &named).with_context(|| format!("copy {}", package.display()))?;
    TestKey::new()?.publish(&named, &dir)
}
