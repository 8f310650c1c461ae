//! Decides whether a release may be made. Reports all failed preconditions at once.

use anyhow::{Result, ensure};

use super::changelog;
use super::version::Version;

/// The state of the repository before a release.
pub struct Facts {
    /// Name and address, from `authors` in `Cargo.toml`.
    pub maintainer: String,
    /// The output of `git status --porcelain`.
    pub uncommitted: String,
    /// The commit that is checked out.
    pub head: String,
    /// The commit of the version's tag, if that tag exists.
    pub tagged: Option<String>,
    /// Whether `.ci/run` has passed with exactly the checked-out files.
    pub has_passed: bool,
    /// The version in `Cargo.toml`.
    pub current: Version,
    /// The text of `CHANGELOG.md`.
    pub changelog: String,
}

/// # Errors
/// When `version` must not be released. The error has one line for each reason.
pub fn check(version: Version, facts: &Facts) -> Result<()> {
    let mut reasons = Vec::new();
    if facts.maintainer.trim_end_matches('>').ends_with(".invalid") {
        reasons.push(format!(
            "{} receives no mail: put your address into Cargo.toml (authors)",
            facts.maintainer
        ));
    }
    if !facts.uncommitted.is_empty() {
        let files: Vec<&str> = facts.uncommitted.lines().map(str::trim).collect();
        reasons.push(format!("commit or remove these changes: {}", files.join(", ")));
    }
    reasons.extend(match &facts.tagged {
        None => against_new(version, facts),
        Some(commit) => against_repeating(version, commit, facts),
    });
    ensure!(
        reasons.is_empty(),
        "{version} cannot be released:\n  {}",
        reasons.join("\n  ")
    );
    Ok(())
}

fn against_new(version: Version, facts: &Facts) -> Vec<String> {
    let mut reasons = Vec::new();
    if let Some(newest) = changelog::newest(&facts.changelog).filter(|newest| *newest >= version) {
        reasons.push(format!(
            "CHANGELOG.md has {newest} already: choose a higher version, or fetch the tag {}",
            version.tag()
        ));
    } else if facts.current > version {
        reasons.push(format!("Cargo.toml has the higher version {}", facts.current));
    }
    if let Err(error) = changelog::unreleased(&facts.changelog) {
        reasons.push(error.to_string());
    }
    if !facts.has_passed {
        reasons.push("the tests have not passed with this commit: run .ci/run".to_string());
    }
    reasons
}

/// Rebuilding the files of an existing tag needs no new test run. The version is checked, because the tag may have been set by hand.
fn against_repeating(version: Version, commit: &str, facts: &Facts) -> Vec<String> {
    let tag = version.tag();
    if commit != facts.head {
        return vec![format!(
            "the tag {tag} is on another commit: to make its files again, run git checkout {tag}"
        )];
    }
    let mut reasons = Vec::new();
    if facts.current != version {
        reasons.push(format!(
            "the tag {tag} has the version {} in Cargo.toml",
            facts.current
        ));
    }
    if let Err(error) = changelog::notes(&facts.changelog, version) {
        reasons.push(error.to_string());
    }
    reasons
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reasons against a version, after `change` was applied to a repository that has released 0.2.0.
    fn reasons(version: &str, change: impl FnOnce(&mut Facts)) -> String {
        let mut facts = Facts {
            maintainer: "Skep <skep@example.org>".to_string(),
            uncommitted: String::new(),
            head: "abc".to_string(),
            tagged: None,
            has_passed: true,
            current: "0.2.0".parse().unwrap(),
            changelog: "# Changelog\n\n## Unreleased\n\n- New.\n\n## 0.2.0 (2026-01-02)\n\n- Old.\n"
                .to_string(),
        };
        change(&mut facts);
        let error = check(version.parse().unwrap(), &facts).err();
        error.map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn all_obstacles_to_a_new_release_are_named() {
        assert_eq!(reasons("0.2.1", |_| ()), "");
        assert!(reasons("0.2.0", |_| ()).contains("has 0.2.0 already"));
        let said = reasons("0.2.1", |facts| {
            facts.maintainer = "Skep <maintainers@skep.invalid>".to_string();
            facts.uncommitted = "?? notes.txt".to_string();
            facts.has_passed = false;
            facts.current = "0.3.0".parse().unwrap();
            facts.changelog = facts.changelog.replace("- New.", "");
        });
        for reason in [
            "receives no mail",
            "notes.txt",
            "run .ci/run",
            "higher version 0.3.0",
            "is empty",
        ] {
            assert!(said.contains(reason), "{reason}: {said}");
        }
    }

    #[test]
    fn a_release_is_repeated_only_at_its_own_commit() {
        let tag_at = |commit: &'static str| {
            move |facts: &mut Facts| {
                facts.tagged = Some(commit.to_string());
                facts.has_passed = false;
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
