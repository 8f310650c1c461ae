//! Extracts the programs from a Debian package, so that tests can run them in place of a new build.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use skep_tests::command;

use super::TIMEOUT;
use crate::build_agent::{COMPANIONS, companion};

/// Puts all programs of `package` side by side into `dir`, as in a target directory. Returns the absolute path
/// of `skep`.
///
/// # Errors
/// When the file is not a Debian package, or lacks one of the programs.
pub fn programs(package: &Path, dir: &Path) -> Result<PathBuf> {
    let dir = std::path::absolute(dir)?;
    fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
    let tree = tempfile::tempdir_in(&dir)?;
    let mut dpkg = Command::new("dpkg-deb");
    command::run(dpkg.arg("--extract").arg(package).arg(tree.path()), TIMEOUT)?.ok()?;
    let install = |path: &Path, name: &str| {
        fs::rename(path, dir.join(name)).with_context(|| format!("take {name} from {}", package.display()))
    };
    let skep = tree.path().join("usr/bin/skep");
    for name in COMPANIONS {
        install(&companion(&skep, name)?, name)?;
    }
    install(&skep, "skep")?;
    Ok(dir.join("skep"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::write;

    /// Makes a package in `dir`. Each program is a file with the text `content`.
    fn package(dir: &Path, companions: &[&str], content: &str) -> PathBuf {
        let tree = dir.join(content);
        let control = "Package: skep\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n";
        write(&tree.join("DEBIAN/control"), control).unwrap();
        write(&tree.join("usr/bin/skep"), content).unwrap();
        for name in companions {
            write(&tree.join("usr/lib/skep").join(name), content).unwrap();
        }
        let mut dpkg = Command::new("dpkg-deb");
        let output = command::run(dpkg.args(["--nocheck", "--build"]).arg(&tree), TIMEOUT);
        output.unwrap().ok().unwrap();
        tree.with_extension("deb")
    }

    #[test]
    #[ignore = "needs dpkg-deb"]
    fn programs_of_an_earlier_package_are_never_tested() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("programs");
        for content in ["old", "new"] {
            let skep = programs(&package(scratch.path(), &COMPANIONS, content), &dir).unwrap();
            let companions = COMPANIONS.map(|name| skep.with_file_name(name));
            for path in companions.iter().chain([&skep]) {
                assert_eq!(fs::read_to_string(path).unwrap(), content);
            }
        }
        let incomplete = package(scratch.path(), &COMPANIONS[1..], "incomplete");
        let error = programs(&incomplete, &dir).unwrap_err().to_string();
        assert!(error.contains("skep-gateway is missing"), "{error}");
    }
}
