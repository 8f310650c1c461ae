//! Derives the version of a package from the git history. `docs/contributing/release.md` has the rules.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use semver::{Prerelease, Version};
use skep_tests::command;

const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Build {
    /// The version that the programs report.
    pub version: Version,
    /// The time of the newest commit, in seconds since 1970. `None` without git.
    pub time: Option<i64>,
}

impl Build {
    /// Describes the checkout `root`, whose `Cargo.toml` has the version `manifest`.
    ///
    /// # Errors
    /// When git fails, or the changelog cannot be read.
    pub fn of(root: &Path, manifest: &str) -> Result<Build> {
        let mut version = Version::parse(manifest)?;
        let changelog = fs::read_to_string(root.join("CHANGELOG.md")).context("read CHANGELOG.md")?;
        // `Cargo.toml` keeps the version of a release until the next one. A clone may lack the release's tag.
        if changelog.contains(&format!("\n## {manifest} ")) {
            version.patch += 1;
        }
        // git would search the parent directories, and might find another project.
        if !root.join(".git").exists() {
            version.pre = Prerelease::new("dev.0")?;
            return Ok(Build { version, time: None });
        }
        let (time, commits) = history(root)?;
        if is_release(root, manifest)? {
            version = Version::parse(manifest)?;
        } else {
            // The time comes first, because a shallow clone lacks commits. The count orders the commits of
            // one second, which a rebase makes.
            let date = Timestamp::from_second(time)?.strftime("%Y%m%d%H%M%S");
            version.pre = Prerelease::new(&format!("dev.{date}.{commits}"))?;
        }
        Ok(Build {
            version,
            time: Some(time),
        })
    }

    /// The version for dpkg, which sorts only `~` before the end of a version.
    pub fn package_version(&self) -> String {
        self.version.to_string().replace('-', "~")
    }
}

/// Returns the latest commit time and the number of commits. The time is not always that of `HEAD`, so a
/// committer's slow clock does not lower the version.
fn history(root: &Path) -> Result<(i64, usize)> {
    let commits = git(root, &["rev-list", "--timestamp", "HEAD", "--"])?;
    let times = commits
        .lines()
        .filter_map(|line| line.split_once(' ')?.0.parse::<i64>().ok());
    let time = times.max().context("git lists no commit")?;
    Ok((time, commits.lines().count()))
}

/// Whether the checkout has exactly the files of the release `version`.
fn is_release(root: &Path, version: &str) -> Result<bool> {
    let tag = git(
        root,
        &["tag", "--points-at", "HEAD", "--list", &format!("v{version}")],
    )?;
    Ok(!tag.is_empty() && git(root, &["status", "--porcelain", "--untracked-files=no"])?.is_empty())
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    command::run(Command::new("git").current_dir(root).args(arguments), TIMEOUT)?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `commit SECONDS` commits all files, at that many seconds after 2027-01-15T08:00:00Z.
    const COMMIT: &str = r#"commit() {
        git add --all
        GIT_COMMITTER_DATE="$((1800000000 + $1)) +0200" git -c user.name=a -c user.email=a@example.org commit -qm "$1" --allow-empty
    }"#;

    /// The steps of a project, each with the resulting version. The versions rise.
    const STEPS: [(&str, &str); 8] = [
        ("echo '# Changelog' >CHANGELOG.md", "0.1.0-dev.0"),
        (
            "git init -q; for i in $(seq 9); do commit 0; done",
            "0.1.0-dev.20270115080000.9",
        ),
        ("commit 0", "0.1.0-dev.20270115080000.10"),
        ("commit -60", "0.1.0-dev.20270115080000.11"),
        ("commit 1", "0.1.0-dev.20270115080001.12"),
        (
            "echo '## 0.1.0 (2027-01-15)' >>CHANGELOG.md; commit 2; git tag v0.1.0",
            "0.1.0",
        ),
        ("echo changed >>CHANGELOG.md", "0.1.1-dev.20270115080002.13"),
        ("commit 3", "0.1.1-dev.20270115080003.14"),
    ];

    fn script(root: &Path, lines: &str) {
        let mut shell = Command::new("sh");
        shell.current_dir(root).env("GIT_CONFIG_GLOBAL", "/dev/null");
        let output = command::run(shell.args(["-ec", &format!("{COMMIT}\n{lines}")]), TIMEOUT);
        output.unwrap().ok().unwrap();
    }

    fn version(root: &Path) -> String {
        Build::of(root, "0.1.0").unwrap().version.to_string()
    }

    #[test]
    fn the_version_follows_the_history() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path();
        for (lines, expected) in STEPS {
            script(root, lines);
            assert_eq!(version(root), expected, "{lines}");
        }
        script(
            root,
            r#"git clone -q --depth 1 "file://$PWD" shallow; mkdir archive; cp CHANGELOG.md archive"#,
        );
        assert_eq!(version(&root.join("shallow")), "0.1.1-dev.20270115080003.1");
        assert_eq!(version(&root.join("archive")), "0.1.1-dev.0");
    }

    #[test]
    #[ignore = "needs dpkg"]
    fn dpkg_and_skep_order_versions_alike() {
        let versions = STEPS.iter().map(|step| step.1).chain(["0.1.1", "0.2.0"]);
        let builds = Vec::from_iter(versions.map(|version| Build {
            version: Version::parse(version).unwrap(),
            time: None,
        }));
        for (older, newer) in builds.iter().zip(&builds[1..]) {
            assert!(older.version < newer.version, "{}", older.version);
            let (older, newer) = (older.package_version(), newer.package_version());
            let mut dpkg = Command::new("dpkg");
            dpkg.args(["--compare-versions", older.as_str(), "lt", newer.as_str()]);
            command::run(&mut dpkg, TIMEOUT).unwrap().ok().unwrap();
        }
    }
}
