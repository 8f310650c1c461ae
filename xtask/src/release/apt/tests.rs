//! Tests the repository with the real apt and GnuPG. Both keep all their state in a temporary directory.

use std::fs;

use anyhow::Context;
use tempfile::TempDir;

use super::*;
use crate::release::test_key::{SIGNATURE_TIME, TestKey};

const PACKAGE: &str = "skep_1.2.3_amd64.deb";

/// A signing key, a small package, and the configuration of an apt that knows only the repository in
/// `served`.
struct Fixture {
    dir: TempDir,
    key: TestKey,
}

impl Fixture {
    fn new() -> Result<Self> {
        let fixture = Self {
            dir: TempDir::new()?,
            key: TestKey::new()?,
        };
        let root = fixture.dir.path().display();
        let control = "Package: skep\nVersion: 1.2.3\nArchitecture: amd64\nMaintainer: a@example.org\nDescription: test\n";
        write(&fixture.path("package/DEBIAN/control"), control)?;
        let mut build = Command::new("dpkg-deb");
        tool::run(
            build
                .args(["--nocheck", "--build"])
                .arg(fixture.path("package"))
                .arg(fixture.path(PACKAGE)),
        )?;

        let source = format!("deb [signed-by={root}/served/skep.asc] copy:{root}/served/apt stable main\n");
        write(&fixture.path("etc/apt/sources.list"), &source)?;
        let settings = format!(
            "Dir \"{root}\"; APT::Architecture amd64; APT::Architectures \"amd64,arm64\"; APT::Sandbox::User root;\n"
        );
        write(&fixture.path("apt.conf"), &settings)?;
        for subdir in ["var/lib/apt/lists", "var/cache/apt", "downloads"] {
            fs::create_dir_all(fixture.path(subdir))?;
        }
        Ok(fixture)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn publish(&self, name: &str) -> Result<()> {
        self.key.publish(&self.path(PACKAGE), &self.path(name))
    }

    fn apt(&self, arguments: &[&str]) -> Result<String> {
        let mut apt = Command::new("apt-get");
        apt.env("APT_CONFIG", self.path("apt.conf"))
            .current_dir(self.path("downloads"));
        tool::run(apt.args(arguments))
    }

    /// Changes the first byte of `word` in a served file, expects apt to fail, and restores the file. Returns
    /// apt's error.
    fn refusal(&self, file: &str, word: &str, arguments: &[&str]) -> Result<String> {
        let path = self.path("served/apt").join(file);
        let original = fs::read(&path)?;
        let at = original
            .windows(word.len())
            .position(|bytes| bytes == word.as_bytes());
        let mut changed = original.clone();
        changed[at.context("the word is in the file")?] ^= 1;
        fs::write(&path, changed)?;
        let error = self.apt(arguments).err();
        fs::write(&path, original)?;
        Ok(error
            .with_context(|| format!("apt took a changed {file}"))?
            .to_string())
    }
}

#[test]
#[ignore = "needs apt and GnuPG"]
fn apt_accepts_package_and_rejects_tampered_files() -> Result<()> {
    let fixture = Fixture::new()?;
    fixture.publish("served")?;
    let update = ["update", "--error-on=any"];
    let download = ["download", "skep"];

    let output = fixture.refusal("dists/stable/InRelease", "Skep", &update)?;
    assert!(output.contains("is not signed"), "{output}");
    let output = fixture.refusal("dists/stable/main/binary-amd64/Packages", "test", &update)?;
    assert!(output.contains("Hash Sum mismatch"), "{output}");
    fixture.apt(&update)?;

    let output = fixture.refusal(&format!("pool/{PACKAGE}"), "debian-binary", &download)?;
    assert!(output.contains("Hash Sum mismatch"), "{output}");
    fixture.apt(&download)?;
    assert_eq!(
        fs::read(fixture.path("downloads").join(PACKAGE))?,
        fs::read(fixture.path(PACKAGE))?
    );
    Ok(())
}

#[test]
#[ignore = "needs apt and GnuPG"]
fn the_repository_carries_only_the_time_of_the_release() -> Result<()> {
    let fixture = Fixture::new()?;
    fixture.publish("first")?;
    fixture.publish("second")?;
    tool::run(
        Command::new("diff")
            .arg("-r")
            .arg(fixture.path("first"))
            .arg(fixture.path("second")),
    )?;
    // Two runs within one second would be equal with the real time, too.
    let signed = fixture.path("first/apt/dists/stable/InRelease");
    assert!(tool::read(&signed)?.contains("Date: Tue, 14 Nov 2023 22:13:20 +0000"));
    let status = tool::run(fixture.key.gpg().args(["--status-fd=1", "--verify"]).arg(signed))?;
    assert!(
        status.contains(&format!(" 2023-11-14 {SIGNATURE_TIME} ")),
        "{status}"
    );
    Ok(())
}
