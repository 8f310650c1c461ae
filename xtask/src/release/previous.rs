//! Provides the Debian package of the previous release, from which `cargo xtask test machines` upgrades a
//! swarm.
//!
//! The package is kept in `target/released`. A published package that somebody has put there is used as it
//! is. A missing package is built from the release's tag, with the tag's own `cargo xtask package --debug`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use skep_tests::{target_dir, workspace};

use super::git::Git;
use super::tool;
use crate::architecture::Architecture;
use crate::step;

/// Returns the path of the package. `None`: no release came before the checked-out commit.
///
/// # Errors
/// When git fails, or the tag cannot be built.
pub fn package() -> Result<Option<PathBuf>> {
    // An unpacked archive of the sources has no tags.
    if !workspace().join(".git").exists() {
        return Ok(None);
    }
    let dir = std::path::absolute(target_dir().join("released"))?;
    find_or_build(&Git::new(workspace()), &dir, |root| {
        let mut cargo = step::cargo(&["xtask", "package", "--debug"]);
        step::compile("build the previous release", use_checkout(&mut cargo, root))
    })
}

/// Runs cargo in another checkout, with a target directory of its own. In a shared directory, its programs
/// would replace those of this checkout.
pub(super) fn use_checkout<'a>(cargo: &'a mut Command, root: &Path) -> &'a mut Command {
    cargo
        .current_dir(root)
        .env("CARGO_TARGET_DIR", root.join("target"))
}

/// `build` gets a checkout of the tag, and leaves the package in the checkout's `target/package`.
fn find_or_build(git: &Git, dir: &Path, build: impl FnOnce(&Path) -> Result<()>) -> Result<Option<PathBuf>> {
    let Some(version) = git.previous_release()? else {
        return Ok(None);
    };
    let name = format!("skep_{version}_{}.deb", Architecture::NATIVE.debian_name());
    let package = dir.join(&name);
    if !package.exists() {
        let checkout = git.checkout(&dir.join("checkout"), &version.tag())?;
        build(checkout.root()).with_context(|| format!("build the tag {}", version.tag()))?;
        let built = checkout.root().join("target/package").join(&name);
        tool::rename(&built, &package)?;
        checkout.remove()?;
    }
    Ok(Some(package))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use anyhow::bail;

    use super::*;
    use crate::package::write;

    /// Runs a script in `root`. There, `commit TEXT` commits a file with that text.
    fn script(root: &Path, lines: &str) {
        let commit = "commit() { echo $1 >source; git add source; git -c user.name=a -c user.email=a@example.org commit -qm $1; }";
        let mut shell = Command::new("sh");
        shell.current_dir(root).env("GIT_CONFIG_GLOBAL", "/dev/null");
        tool::run(shell.args(["-ec", &format!("{commit}\n{lines}")])).unwrap();
    }

    /// The "package" is the committed file, whose text is the version.
    fn build(root: &Path) -> Result<()> {
        let version = tool::read(&root.join("source"))?;
        let name = format!(
            "skep_{}_{}.deb",
            version.trim(),
            Architecture::NATIVE.debian_name()
        );
        write(&root.join("target/package").join(name), &version)
    }

    #[test]
    fn the_newest_earlier_tag_is_built_once() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path();
        let cache_dir = scratch.path().join("target/released");
        let git = Git::new(root);
        let never = |_: &Path| bail!("nothing is to be built");
        script(root, "git init -q; commit 0.9.0; git tag v0.9.0");
        assert_eq!(
            find_or_build(&git, &cache_dir, never).unwrap(),
            None,
            "a release is not its own predecessor"
        );

        script(
            root,
            "commit 0.10.0; git tag v0.10.0; commit other; git tag vintage
             git checkout -qb side; commit 2.0.0; git tag v2.0.0; git checkout -q -
             commit 0.11.0; git tag v0.11.0",
        );
        let interrupted = |root: &Path| {
            write(&root.join("target/compiled"), "")?;
            write(&root.join("source"), "damaged")?;
            bail!("interrupted")
        };
        let error = find_or_build(&git, &cache_dir, interrupted).unwrap_err();
        assert_eq!(format!("{error:#}"), "build the tag v0.10.0: interrupted");
        let resumed = |root: &Path| {
            assert!(root.join("target/compiled").exists());
            build(root)
        };
        let package = find_or_build(&git, &cache_dir, resumed).unwrap().unwrap();
        assert_eq!(fs::read_to_string(&package).unwrap(), "0.10.0\n");
        assert!(!cache_dir.join("checkout").exists());
        assert_eq!(find_or_build(&git, &cache_dir, never).unwrap(), Some(package));
    }
}
