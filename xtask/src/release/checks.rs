//! Decides whether a release may be made. Reports all failed preconditions at once.

use anyhow::{Result, ensure};

use super::changelog;
use super::version::Version;

/// The state of the repository before a release.
pub struct RepoState {
    /// Name and address, from `authors` in `Cargo.toml`.
    pub maintainer: String,
    /// The output of `git status --porcelain`.
    pub uncommitted: String,
    /// The commit that is checked out.
    pub head: String,
    /// The commit of the version's tag, if that tag exists.
    pub tagged: Option<String>,
    /// Whether `.ci/run --all` has passed with exactly the checked-out files.
    pub ci_passed: bool,
    /// The version in `Cargo.toml`.
    pub manifest_version: Version,
    /// The text of `CHANGELOG.md`.
    pub changelog: String,
}

/// # Errors
/// When `version` must not be released. The error has one line for each reason.
pub fn check(version: Version, state: &RepoState) -> Result<()> {
    let mut reasons = Vec::new();
    if state.maintainer.trim_end_matches('>').ends_with(".invalid") {
        reasons.push(format!(
            "{} receives no mail: put your address into Cargo.toml (authors)",
            state.maintainer
        ));
    }
    if !state.uncommitted.is_empty() {
        let files: Vec<&str> = state.uncommitted.lines().map(str::trim).collect();
        reasons.push(format!("commit or remove these changes: {}", files.join(", ")));
    }
    reasons.extend(match &state.tagged {
        None => check_new_release(version, state),
        Some(commit) => check_rebuild(version, commit, state),
    });
    ensure!(
        reasons.is_empty(),
        "{version} cannot be released:\n  {}",
        reasons.join("\n  ")
    );
    Ok(())
}

fn check_new_release(version: Version, state: &RepoState) -> Vec<String> {
    let mut reasons = Vec::new();
    if let Some(newest) = changelog::latest_version(&state.changelog).filter(|newest| *newest >= version) {
        reasons.push(format!(
            "CHANGELOG.md has {newest} already: choose a higher version, or fetch the tag {}",
            version.tag()
        ));
    } else if state.manifest_version > version {
        reasons.push(format!(
            "Cargo.toml has the higher version {}",
            state.manifest_version
        ));
    }
    if let Err(error) = changelog::unreleased(&state.changelog) {
        reasons.push(error.to_string());
    }
    if !state.ci_passed {
        reasons.push("not all tests have passed with this commit: run .ci/run --all".to_string());
    }
    reasons
}

/// Rebuilding the files of an existing tag needs no new test run. The version is checked, because the tag may
/// have been set by hand.
fn check_rebuild(version: Version, commit: &str, state: &RepoState) -> Vec<String> {
    let tag = version.tag();
    if commit != state.head {
        return vec![format!(
            "the tag {tag} is on another commit: to make its files again, run git checkout {tag}"
        )];
    }
    let mut reasons = Vec::new();
    if state.manifest_version != version {
        reasons.push(format!(
            "the tag {tag} has the version {} in Cargo.toml",
            state.manifest_version
        ));
    }
    if let Err(error) = changelog::notes(&state.changelog, version) {
        reasons.push(error.to_string());
    }
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reasons against a version, after `change` was applied to a repository that has released 0.2.0.
    fn reasons(version: &str, change: impl FnOnce(&mut RepoState)) -> String {
        let mut repo = RepoState {
            maintainer: "Skep <skep@example.org>".to_string(),
            uncommitted: String::new(),
            head: "abc".to_string(),
            tagged: None,
            ci_passed: true,
            manifest_version: "0.2.0".parse().unwrap(),
            changelog: "# Changelog\n\n## Unreleased\n\n- New.\n\n## 0.2.0 (2026-01-02)\n\n- Old.\n"
                .to_string(),
        };
        change(&mut repo);
        let error = check(version.parse().unwrap(), &repo).err();
        error.map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn reports_all_blockers_of_new_release() {
        assert_eq!(reasons("0.2.1", |_| ()), "");
        assert!(reasons("0.2.0", |_| ()).contains("has 0.2.0 already"));
        let output = reasons("0.2.1", |repo| {
            repo.maintainer = "Skep <maintainers@skep.invalid>".to_string();
            repo.uncommitted = "?? notes.txt".to_string();
            repo.ci_passed = false;
            repo.manifest_version = "0.3.0".parse().unwrap();
            repo.changelog = repo.changelog.replace("- New.", "");
        });
        for reason in [
            "receives no mail",
            "notes.txt",
            "run .ci/run --all",
            "higher version 0.3.0",
            "is empty",
        ] {
            assert!(output.contains(reason), "{reason}: {output}");
        }
    }

    #[test]
    fn a_release_is_repeated_only_at_its_own_commit() {
        let tag_at = |commit: &'static str| {
            move |repo: &mut RepoState| {
                repo.tagged = Some(commit.to_string());
                repo.ci_passed = false;
            }
        };
        assert_eq!(reasons("0.2.0", tag_at("abc")), "");
        assert!(reasons("0.2.0", tag_at("def")).contains("git checkout v0.2.0"));
        let by_hand = reasons("0.3.0", tag_at("abc"));
        assert!(
            by_hand.contains("has the version 0.2.0") && by_hand.contains("no section"),
            "{by_hand}"
        );
    }
}
