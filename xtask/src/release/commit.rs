//! Makes the release commit in the temporary checkout, or reuses the commit of a failed run.
//!
//! All files of a release carry the time of that commit. With a new commit, the packages would differ, and
//! would need their tests again (`verify.rs`).

use std::path::Path;

use anyhow::Result;
use jiff::Timestamp;

use super::git::Git;
use super::version::{self, Version};
use super::{changelog, tool};
use crate::package::write;
use crate::step;

/// An older commit is not reused, because the changelogs would have a wrong date.
const MAX_AGE_SECS: i64 = 24 * 3600;

/// Returns a checkout in `dir` whose commit releases `base` as `version`. `can_sign` says whether the key was
/// valid at a time, in seconds since 1970.
///
/// # Errors
/// When git or cargo fails, or the changelog has no unreleased changes.
pub fn check_out(
    git: &Git,
    dir: &Path,
    base: &str,
    version: Version,
    now: Timestamp,
    can_sign: impl FnOnce(i64) -> bool,
) -> Result<Git> {
    // The record tells this command's commit from one that was made by hand, which `.ci/run` has not tested.
    let record = dir.join("target/release-commit");
    let describe = |checkout: &Git| anyhow::Ok(format!("{base} {version} {}\n", checkout.head()?));
    if let Some(earlier) = git.find_checkout(dir)?
        && record.exists()
        && tool::read(&record)? == describe(&earlier)?
        && let time = earlier.commit_time()?
        && (0..MAX_AGE_SECS).contains(&(now.as_second() - time))
        && can_sign(time)
    {
        step::print_line("==> reuse the release commit of the previous run");
        return git.checkout(dir, &earlier.head()?);
    }
    let checkout = git.checkout(dir, base)?;
    step::timed("write the version", || write_version(dir, version, now))?;
    checkout.commit(&format!("Release {version}"))?;
    write(&record, &describe(&checkout)?)?;
    Ok(checkout)
}

fn write_version(root: &Path, version: Version, now: Timestamp) -> Result<()> {
    let edit = |file: &str, change: &dyn Fn(&str) -> Result<String>| {
        let path = root.join(file);
        write(&path, &change(&tool::read(&path)?)?)
    };
    edit("Cargo.toml", &|text| version::set_in_manifest(text, version))?;
    edit("CHANGELOG.md", &|text| changelog::add_release(text, version, now))?;
    edit("packaging/changelog", &|text| {
        Ok(changelog::add_debian_entry(text, version, now))
    })?;
    tool::run(step::cargo(&["update", "--workspace"]).current_dir(root)).map(drop)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use jiff::SignedDuration;

    use super::*;

    const REPOSITORY: &str = r#"git init -q
        git config user.name a; git config user.email a@example.org; git config commit.gpgsign false
        mkdir src packaging; touch src/lib.rs packaging/changelog
        printf '[workspace.package]\nversion = "0.1.0"\n[package]\nname = "a"\n' >Cargo.toml
        printf '# Changelog\n\n## Unreleased\n\n- New.\n' >CHANGELOG.md
        git add .; git commit -qm first"#;

    fn script(dir: &Path, lines: &str) {
        tool::run(Command::new("sh").current_dir(dir).args(["-ec", lines])).unwrap();
    }

    #[test]
    fn only_a_recent_commit_for_the_same_sources_and_version_is_reused() {
        let scratch = tempfile::tempdir().unwrap();
        script(scratch.path(), REPOSITORY);
        let (git, dir) = (Git::new(scratch.path()), &scratch.path().join("target/checkout"));
        let commit = |version: &str, hours_later: i64, can_sign: bool| {
            let (base, version) = (git.head().unwrap(), version.parse().unwrap());
            let now = Timestamp::now() + SignedDuration::from_hours(hours_later);
            let checkout = check_out(&git, dir, &base, version, now, |_| can_sign);
            checkout.unwrap().head().unwrap()
        };
        let failed_run = || {
            let commit = commit("0.2.0", 0, false);
            script(dir, "echo damaged >src/lib.rs");
            commit
        };
        assert_eq!(failed_run(), commit("0.2.0", 3, true));
        assert_eq!(tool::read(&dir.join("src/lib.rs")).unwrap(), "");
        assert_ne!(failed_run(), commit("0.2.0", 25, true));
        assert_ne!(failed_run(), commit("0.3.0", 3, true));
        assert_ne!(failed_run(), commit("0.2.0", 3, false));

        let earlier = failed_run();
        script(git.root(), "git commit -q --allow-empty -m fix");
        assert_ne!(earlier, commit("0.2.0", 3, true));

        failed_run();
        script(dir, "git commit -q --all --amend --no-edit");
        commit("0.2.0", 3, true);
        assert_eq!(tool::read(&dir.join("src/lib.rs")).unwrap(), "");
    }
}
