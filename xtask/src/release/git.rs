//! The git operations of a release: a temporary checkout for the release commit, and the final step, which
//! sets the tag and moves the branch to that commit.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::tool;
use super::version::Version;

/// A working tree of the repository.
pub struct Git {
    root: PathBuf,
}

impl Git {
    pub fn new(root: &Path) -> Self {
        Self {
            root: root.to_path_buf(),
        }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    fn run(&self, arguments: &[&str]) -> Result<String> {
        tool::run(Command::new("git").current_dir(&self.root).args(arguments))
    }

    /// One line for each changed or untracked file.
    pub fn uncommitted(&self) -> Result<String> {
        self.run(&["status", "--porcelain", "--untracked-files=normal"])
    }

    pub fn head(&self) -> Result<String> {
        self.run(&["rev-parse", "HEAD"])
    }

    /// The tree id of the checked-out commit.
    pub fn tree(&self) -> Result<String> {
        self.run(&["rev-parse", "HEAD^{tree}"])
    }

    /// The time of the checked-out commit, in seconds since 1970.
    pub fn commit_time(&self) -> Result<i64> {
        let time = self.run(&["log", "-1", "--no-show-signature", "--format=%ct"])?;
        time.parse()
            .with_context(|| format!("git gives {time:?} as the time of the commit"))
    }

    /// The commit that has the tag of `version`, if that tag exists.
    pub fn tagged_commit(&self, version: Version) -> Result<Option<String>> {
        let tag = version.tag();
        if self.run(&["tag", "--list", &tag])?.is_empty() {
            return Ok(None);
        }
        self.run(&["rev-parse", &format!("refs/tags/{tag}^{{commit}}")])
            .map(Some)
    }

    /// Names the checked-out commit: by the tag of its release, or else by its id.
    pub fn revision(&self) -> Result<String> {
        let tags = self.run(&["tag", "--list", "--points-at", "HEAD"])?;
        let mut versions = tags.lines().filter_map(|tag| tag.strip_prefix('v')?.parse().ok());
        versions.next().map(Version::tag).map_or_else(|| self.head(), Ok)
    }

    /// False for a shallow clone, and for an unpacked archive of the sources.
    pub fn has_history(&self) -> Result<bool> {
        Ok(
            self.root.join(".git").exists()
                && self.run(&["rev-parse", "--is-shallow-repository"])? == "false",
        )
    }

    /// Checks `commit` out into `dir`, as a temporary detached working tree (git-worktree(1)). If a failed
    /// run has left a tree there, `target` and the unchanged files are kept, so that cargo can resume its
    /// build.
    pub fn checkout(&self, dir: &Path, commit: &str) -> Result<Git> {
        if let Some(checkout) = self.find_checkout(dir)? {
            checkout.run(&["checkout", "--force", "--detach", commit])?;
            checkout.run(&["clean", "--force", "-dx", "--exclude=/target"])?;
            return Ok(checkout);
        }
        if dir.exists() {
            fs::remove_dir_all(dir).with_context(|| format!("remove {}", dir.display()))?;
        }
        self.run(&[
            "worktree",
            "add",
            "--force",
            "--detach",
            &dir.to_string_lossy(),
            commit,
        ])?;
        Ok(Git::new(dir))
    }

    /// Returns the working tree that [`Self::checkout`] has left in `dir`.
    pub fn find_checkout(&self, dir: &Path) -> Result<Option<Git>> {
        let checkout = Git::new(dir);
        let repository = |git: &Git| git.run(&["rev-parse", "--path-format=absolute", "--git-common-dir"]);
        let own = repository(self)?;
        // Without its own `.git`, git would treat the directory as part of the main working tree.
        let exists = dir.join(".git").is_file() && repository(&checkout).is_ok_and(|found| found == own);
        Ok(exists.then_some(checkout))
    }

    /// Removes a working tree that [`Self::checkout`] has made.
    pub fn remove(self) -> Result<()> {
        self.run(&["worktree", "remove", "--force", "."]).map(drop)
    }

    /// Commits the changes of all tracked files.
    pub fn commit(&self, message: &str) -> Result<()> {
        self.run(&["commit", "--all", "--message", message]).map(drop)
    }

    /// Sets a tag on `commit`, signed with `key`, and moves the branch from `base` forward to `commit`.
    ///
    /// # Errors
    /// When the branch is no longer at `base`, or git fails. Then neither the tag nor the branch has changed.
    pub fn tag_and_fast_forward(&self, base: &str, commit: &str, version: Version, key: &str) -> Result<()> {
        ensure!(
            self.head()? == base,
            "another commit was checked out while the release was made: start again"
        );
        let tag = version.tag();
        let message = format!("Skep {version}");
        self.run(&[
            "-c",
            "gpg.format=openpgp",
            "tag",
            "--local-user",
            key,
            "--message",
            &message,
            &tag,
            commit,
        ])?;
        if let Err(error) = self.run(&["merge", "--ff-only", "--no-autostash", commit]) {
            self.run(&["tag", "--delete", &tag])
                .with_context(|| format!("{error:#}\nDelete the tag {tag} by hand"))?;
            return Err(error);
        }
        Ok(())
    }
}
