//! Makes a signed apt repository as a plain directory, with the suite `stable` and the component `main`.
//! The format is described at <https://wiki.debian.org/DebianRepository/Format>.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use jiff::Timestamp;

use super::key::Key;
use super::tool;
use crate::architecture::Architecture;
use crate::package::write;

const SUITE: &str = "dists/stable";

/// Builds the repository in `dir`. apt checks the signature of `InRelease`, which has the checksums of the
/// package lists. The lists have the checksums of the packages.
pub fn build_repository(dir: &Path, packages: &[PathBuf], key: &Key, time: Timestamp) -> Result<()> {
    for package in packages {
        tool::copy_into(package, &dir.join("pool"))?;
    }
    let suite = dir.join(SUITE);
    let architectures = Architecture::ALL.map(Architecture::debian_name);
    for architecture in &architectures {
        let list = tool::run(ftparchive(dir).args(["--arch", architecture, "packages", "pool"]))?;
        // apt accepts an empty list, but not a list with only an empty line.
        let list: String = list.lines().map(|line| format!("{line}\n")).collect();
        write(&suite.join(format!("main/binary-{architecture}/Packages")), &list)?;
    }
    let mut release = ftparchive(dir);
    // There is no `Valid-Until`, because nobody signs the directory again between two releases.
    for (field, value) in [
        ("Origin", "Skep"),
        ("Label", "Skep"),
        ("Suite", "stable"),
        ("Codename", "stable"),
        ("Components", "main"),
        ("Architectures", &architectures.join(" ")),
        ("Date", &time.strftime("%a, %d %b %Y %H:%M:%S +0000").to_string()),
    ] {
        release.args(["-o", &format!("APT::FTPArchive::Release::{field}={value}")]);
    }
    let text = tool::run(release.args(["release", SUITE]))?;
    write(&suite.join("Release"), &format!("{text}\n"))?;
    key.sign_inline(&suite.join("Release"), &suite.join("InRelease"))
}

fn ftparchive(dir: &Path) -> Command {
    let mut command = Command::new("apt-ftparchive");
    command.current_dir(dir).args(["--no-md5", "--no-sha1"]);
    command
}
