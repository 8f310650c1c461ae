//! Derives the version of a build from the git history. `docs/contributing/release.md` has the rules. The
//! programs' build script and `cargo xtask package` share this file.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

/// Returns the version of the checkout `root`, whose `Cargo.toml` has the version `manifest`. Also returns the
/// time of the newest commit in seconds since 1970, or `None` without git.
pub fn of(root: &Path, manifest: &str) -> io::Result<(String, Option<i64>)> {
    let mut next = manifest.to_string();
    // `Cargo.toml` keeps the version of a release until the next one. A clone may lack the release's tag.
    if fs::read_to_string(root.join("CHANGELOG.md"))?.contains(&format!("\n## {manifest} "))
        && let Some((minor, patch)) = manifest.rsplit_once('.')
    {
        next = format!("{minor}.{}", patch.parse::<u64>().map_err(io::Error::other)? + 1);
    }
    // git would search the parent directories, and might find another project.
    if !root.join(".git").exists() {
        return Ok((format!("{next}-dev.0"), None));
    }
    let commits = git(
        root,
        "rev-list --no-commit-header --format=%cd.%ct --date=format-local:%Y%m%d%H%M%S HEAD --",
    )?;
    // The newest commit is not always `HEAD`, so a committer's slow clock does not lower the version.
    let newest = commits.lines().max().and_then(|line| line.split_once('.'));
    let (date, time) = newest.ok_or_else(|| io::Error::other("git lists no commit"))?;
    let is_release = !git(root, &format!("tag --points-at HEAD --list v{manifest}"))?.is_empty()
        && git(root, "status --porcelain --untracked-files=no")?.is_empty();
    // The date comes first, because a shallow clone lacks commits. The count orders the commits of one second,
    // which a rebase makes.
    let version = match is_release {
        true => manifest.to_string(),
        false => format!("{next}-dev.{date}.{}", commits.lines().count()),
    };
    Ok((version, Some(time.parse().map_err(io::Error::other)?)))
}

fn git(root: &Path, arguments: &str) -> io::Result<String> {
    let failed = |why: &str| io::Error::other(format!("the version comes from `git {arguments}`: {why}"));
    let mut git = Command::new("git");
    git.current_dir(root).env("TZ", "UTC").args(arguments.split(' '));
    let output = git.output().map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    String::from_utf8(output.stdout).map_err(io::Error::other)
}
