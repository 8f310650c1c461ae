//! Signs files with GnuPG. Every signature carries the time of the release commit, so signing the same file
//! again gives the same bytes.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::tool;

/// A secret key that can sign.
pub struct Key {
    fingerprint: String,
    /// GnuPG's home directory. `None` means the user's default.
    home: Option<PathBuf>,
    /// The time of all signatures, in seconds since 1970.
    time: i64,
}

impl Key {
    /// Finds the key by its fingerprint or email address. Makes a test signature, so that an unusable key is
    /// noticed before the long build.
    ///
    /// # Errors
    /// When `name` does not match exactly one secret key, or the key cannot sign at `time`.
    pub fn find(name: &str, home: Option<&Path>, time: i64) -> Result<Self> {
        let list = tool::run(gpg(home).args(["--with-colons", "--list-secret-keys", "--", name]))
            .with_context(|| {
                format!(
                    "GnuPG has no secret key {name:?}; docs/contributing/release.md explains how to make one"
                )
            })?;
        // The first `fpr` record after a `sec` record has the key's fingerprint in field 10 (doc/DETAILS of
        // GnuPG).
        let list = format!("\n{list}");
        let fingerprints: Vec<&str> = list
            .split("\nsec:")
            .skip(1)
            .filter_map(|key| {
                key.lines()
                    .find(|line| line.starts_with("fpr:"))?
                    .split(':')
                    .nth(9)
            })
            .collect();
        let [fingerprint] = fingerprints[..] else {
            bail!(
                "{name:?} must match exactly one secret key, but matches: {}",
                fingerprints.join(", ")
            );
        };
        let key = Self {
            fingerprint: fingerprint.to_string(),
            home: home.map(Path::to_path_buf),
            time,
        };
        key.sign("--detach-sign", Path::new("/dev/null"), Path::new("-"))
            .with_context(|| {
                format!("the key {name:?} cannot sign; it must be valid at the time of the release commit")
            })?;
        Ok(key)
    }

    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// The option that freezes GnuPG's clock at the time of the release.
    pub fn faked_time_option(&self) -> String {
        format!("--faked-system-time={}!", self.time)
    }

    /// Writes the public key to a file, as text.
    pub fn export(&self, to: &Path) -> Result<()> {
        let mut gpg = gpg(self.home.as_deref());
        gpg.args(["--armor", "--export-options", "export-minimal", "--output"])
            .arg(to);
        tool::run(gpg.args(["--export", &self.fingerprint])).map(drop)
    }

    /// Writes the signature of `file` to a file of its own.
    pub fn sign_detached(&self, file: &Path, to: &Path) -> Result<()> {
        self.sign("--detach-sign", file, to)
    }

    /// Writes the text of `file` together with its signature.
    pub fn sign_inline(&self, file: &Path, to: &Path) -> Result<()> {
        self.sign("--clearsign", file, to)
    }

    fn sign(&self, mode: &str, file: &Path, to: &Path) -> Result<()> {
        let mut gpg = gpg(self.home.as_deref());
        gpg.args([&self.faked_time_option(), "--local-user", &self.fingerprint]);
        gpg.args(["--digest-algo", "SHA256", "--armor", "--output"])
            .arg(to);
        tool::run(gpg.arg(mode).arg(file)).map(drop)
    }
}

/// A command for GnuPG that uses the keys in `home`, or the user's own keys.
pub fn gpg(home: Option<&Path>) -> Command {
    let mut gpg = Command::new("gpg");
    gpg.arg("--batch");
    if let Some(home) = home {
        gpg.arg("--homedir").arg(home);
    }
    gpg
}
