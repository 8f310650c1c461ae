//! The version of a package.

#[path = "../../../common/process/build_version.rs"]
mod build_version;

use std::path::Path;

use anyhow::{Context, Result};
use semver::Version;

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
        let (version, time) = build_version::of(root, manifest).context("find the version")?;
        let version = Version::parse(&version)?;
        Ok(Build { version, time })
    }

    /// The version for dpkg, which sorts only `~` before the end of a version.
    pub fn package_version(&self) -> String {
        self.version.to_string().replace('-', "~")
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use skep_tests::command;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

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
