//! Decides whether cargo compiles incrementally. Incremental compilation makes a first build slower and
//! writes gigabytes, which helps only someone who edits the code.
//!
//! The setting is part of each crate's fingerprint, so a change of it compiles the workspace's crates again.
//! The decision therefore changes only once, from off to on.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Nearly all crates depend on this one, but xtask does not. Cargo always compiles xtask incrementally.
const BASE_CRATE: &str = "skep_model-";

/// Returns true if somebody works on the code in `workspace`: a file differs from the commit, or an earlier
/// build in `target_dir` was incremental. Also returns true if git cannot tell.
pub fn is_useful(workspace: &Path, target_dir: &Path) -> bool {
    has_incremental_data(target_dir) || !is_unchanged(workspace)
}

fn has_incremental_data(target_dir: &Path) -> bool {
    fs::read_dir(target_dir.join("debug/incremental")).is_ok_and(|entries| {
        let mut entries = entries.flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(BASE_CRATE))
    })
}

fn is_unchanged(workspace: &Path) -> bool {
    let mut git = Command::new("git");
    // The index of a user's clone must not get a new owner when xtask runs as root.
    git.args([
        "--no-optional-locks",
        "status",
        "--porcelain",
        "--untracked-files=no",
    ]);
    let output = git.current_dir(workspace).output();
    output.is_ok_and(|output| output.status.success() && output.stdout.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_useful_from_the_first_edit_on() {
        let dir = tempfile::tempdir().unwrap();
        let (workspace, target) = (dir.path(), &dir.path().join("target"));
        let git = |line: &str| {
            let mut git = Command::new("git");
            git.args(["-c", "user.name=a", "-c", "user.email=a@example.org"]);
            git.args(["-c", "commit.gpgsign=false"]).args(line.split(' '));
            assert!(git.current_dir(workspace).output().unwrap().status.success());
        };
        let compile = |name| fs::create_dir_all(target.join("debug/incremental").join(name)).unwrap();

        git("init");
        fs::write(workspace.join("lib.rs"), "").unwrap();
        git("add lib.rs");
        git("commit --message first");
        compile("xtask-1");
        fs::write(workspace.join("stack.yml"), "").unwrap();
        assert!(!is_useful(workspace, target));

        fs::write(workspace.join("lib.rs"), "// edited").unwrap();
        assert!(is_useful(workspace, target));

        compile("skep_model-1");
        git("commit --all --message second");
        assert!(is_useful(workspace, target));
    }
}
