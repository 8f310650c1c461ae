//! Provides the baseline's Debian package, from which `cargo xtask test machines` upgrades a swarm.
//!
//! The package is kept as `target/baseline/REVISION.deb`. A published package that somebody has put there is used
//! as it is. A missing one is built from the revision, with its own `cargo xtask package --debug`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use skep_tests::{target_dir, workspace};

use super::git::Git;
use super::tool;
use crate::package::write;
use crate::step;

/// Names the baseline: a release's tag, or a commit.
const REVISION: &str = "tests/baseline/revision";

/// Names the checked-out commit as the baseline.
///
/// # Errors
/// When a file outside `tests/baseline` is not committed, or git fails.
pub fn save_revision() -> Result<()> {
    let git = Git::new(workspace());
    let changes = git.uncommitted()?;
    ensure!(
        changes.lines().all(|line| line.contains(" tests/baseline/")),
        "the baseline must be a commit, so commit these changes first:\n{changes}"
    );
    write(&git.root().join(REVISION), &format!("{}\n", git.revision()?))
}

/// Returns the path of the package. `None`: it is missing, and the sources have no history to build it from.
///
/// # Errors
/// When git fails, or the revision cannot be built.
pub fn package() -> Result<Option<PathBuf>> {
    let dir = std::path::absolute(target_dir().join("baseline"))?;
    find_or_build(&Git::new(workspace()), &dir, |root| {
        let mut cargo = step::cargo(&["xtask", "package", "--debug"]);
        step::compile("build the baseline", use_checkout(&mut cargo, root))
    })
}

/// Runs cargo in another checkout, with a target directory of its own. In a shared directory, its programs
/// would replace those of this checkout.
pub(super) fn use_checkout<'a>(cargo: &'a mut Command, root: &Path) -> &'a mut Command {
    cargo
        .current_dir(root)
        .env("CARGO_TARGET_DIR", root.join("target"))
}

/// `build` gets a checkout of the revision, and leaves the package in the checkout's `target/package`.
fn find_or_build(git: &Git, dir: &Path, build: impl FnOnce(&Path) -> Result<()>) -> Result<Option<PathBuf>> {
    let revision = tool::read(&git.root().join(REVISION))?;
    let revision = revision.trim();
    let package = dir.join(format!("{revision}.deb"));
    if package.exists() {
        return Ok(Some(package));
    }
    if !git.has_history()? {
        return Ok(None);
    }
    let checkout = git.checkout(&dir.join("checkout"), revision);
    let checkout = checkout.with_context(|| format!("check out {revision}, which {REVISION} names"))?;
    // An interrupted run may have left the package of another revision.
    let output = checkout.root().join("target/package");
    if output.exists() {
        fs::remove_dir_all(&output).with_context(|| format!("remove {}", output.display()))?;
    }
    build(checkout.root()).with_context(|| format!("build the baseline {revision}"))?;
    tool::rename(&find_deb(&output)?, &package)?;
    checkout.remove()?;
    Ok(Some(package))
}

fn find_deb(dir: &Path) -> Result<PathBuf> {
    for entry in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            return Ok(path);
        }
    }
    anyhow::bail!("{} has no Debian package", dir.display())
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    /// Runs a script in `root`. There, `commit TEXT` commits a file with that text.
    fn script(root: &Path, lines: &str) {
        let commit = "commit() { echo $1 >source; git add source; git -c user.name=a -c user.email=a@example.org commit -qm $1; }";
        let mut shell = Command::new("sh");
        shell.current_dir(root).env("GIT_CONFIG_GLOBAL", "/dev/null");
        tool::run(shell.args(["-ec", &format!("{commit}\n{lines}")])).unwrap();
    }

    /// The "package" is the committed file.
    fn build(root: &Path) -> Result<()> {
        write(
            &root.join("target/package/skep.deb"),
            &tool::read(&root.join("source"))?,
        )
    }

    fn never(_: &Path) -> Result<()> {
        bail!("nothing is to be built")
    }

    #[test]
    fn the_named_revision_is_built_once() {
        let scratch = tempfile::tempdir().unwrap();
        let (root, dir) = (scratch.path(), scratch.path().join("target/baseline"));
        let git = Git::new(root);
        script(root, "git init -q; commit first; git tag vintage");
        let commit = git.revision().unwrap();
        assert_eq!(commit, git.head().unwrap());
        script(root, "commit second; git tag v0.10.0");
        assert_eq!(git.revision().unwrap(), "v0.10.0");
        script(root, "commit third");

        write(&root.join(REVISION), "v0.10.0\n").unwrap();
        let interrupted = |root: &Path| {
            write(&root.join("target/compiled"), "")?;
            write(&root.join("target/package/other.deb"), "")?;
            write(&root.join("source"), "damaged")?;
            bail!("interrupted")
        };
        let error = find_or_build(&git, &dir, interrupted).unwrap_err();
        assert_eq!(format!("{error:#}"), "build the baseline v0.10.0: interrupted");
        let resumed = |root: &Path| {
            assert!(root.join("target/compiled").exists() && !root.join("target/package").exists());
            build(root)
        };
        let package = find_or_build(&git, &dir, resumed).unwrap().unwrap();
        assert_eq!(tool::read(&package).unwrap(), "second\n");
        assert!(!dir.join("checkout").exists());
        assert_eq!(find_or_build(&git, &dir, never).unwrap(), Some(package));

        write(&root.join(REVISION), &commit).unwrap();
        let package = find_or_build(&git, &dir, build).unwrap().unwrap();
        assert_eq!(tool::read(&package).unwrap(), "first\n");
    }

    #[test]
    fn only_sources_without_history_may_lack_the_revision() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path();
        script(
            root,
            "git init -q; commit first; commit second; git clone -q --depth 1 file://$PWD shallow",
        );
        let find = |name: &str| {
            write(&root.join(name).join(REVISION), "v9.9.9").unwrap();
            find_or_build(&Git::new(&root.join(name)), &root.join("target"), never)
        };
        assert_eq!(find("shallow").unwrap(), None);
        assert_eq!(find("archive").unwrap(), None);
        let error = find(".").unwrap_err().to_string();
        assert_eq!(error, "check out v9.9.9, which tests/baseline/revision names");
    }
}
