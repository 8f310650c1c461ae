//! Parses a release version, and reads and updates it in `Cargo.toml`.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use anyhow::{Context, Error, Result};

/// Major, minor and patch number. Suffixes such as `-rc.1` are refused, because Cargo, apt and rpm each spell
/// them differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version([u32; 3]);

impl Version {
    /// The name of the git tag.
    pub fn tag(self) -> String {
        format!("v{self}")
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let numbers: Option<Vec<u32>> = text.split('.').map(|number| number.parse().ok()).collect();
        let version = numbers.and_then(|numbers| numbers.try_into().ok()).map(Version);
        // The comparison refuses leading zeros and plus signs.
        version
            .filter(|version| version.to_string() == text)
            .with_context(|| format!("{text:?} is not a version: write three numbers, such as 1.2.0"))
    }
}

/// Reads the version from the text of the workspace's `Cargo.toml`.
pub fn read_from_manifest(manifest: &str) -> Result<Version> {
    manifest[version_range(manifest)?].parse()
}

/// Returns the text of the workspace's `Cargo.toml` with another version.
pub fn set_in_manifest(manifest: &str, version: Version) -> Result<String> {
    let mut changed = manifest.to_string();
    changed.replace_range(version_range(manifest)?, &version.to_string());
    Ok(changed)
}

/// Returns the byte range between the quotes of `workspace.package.version`.
fn version_range(manifest: &str) -> Result<Range<usize>> {
    const KEY: &str = "\nversion = \"";
    let find = || {
        let table = manifest.find("[workspace.package]")?;
        let start = table + manifest[table..].split("\n[").next()?.find(KEY)? + KEY.len();
        Some(start..start + manifest[start..].find('"')?)
    };
    find().context("Cargo.toml has no version in [workspace.package]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_three_plain_numbers() {
        let version = |text: &str| text.parse::<Version>();
        assert_eq!(version("1.20.0").unwrap().tag(), "v1.20.0");
        assert!(version("0.10.0").unwrap() > version("0.9.1").unwrap());
        for wrong in ["", "1.2", "1.2.3.4", "v1.2.3", "1.02.3", "1.+2.3", "1.2.3-rc.1"] {
            assert!(version(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_the_version_of_the_workspace_changes() {
        let manifest = |version: &str| {
            format!(
                "[a]\nversion = \"0.1.0\"\n[workspace.package]\nrust-version = \"1.95\"\nversion = \"{version}\"\n"
            )
        };
        let changed = set_in_manifest(&manifest("0.1.0"), Version([0, 10, 0])).unwrap();
        assert_eq!(changed, manifest("0.10.0"));
        assert!(read_from_manifest("[workspace.package]\n[a]\nversion = \"1.0.0\"\n").is_err());
        let real = read_from_manifest(include_str!("../../../Cargo.toml")).unwrap();
        assert_eq!(real.to_string(), env!("CARGO_PKG_VERSION"));
    }
}
