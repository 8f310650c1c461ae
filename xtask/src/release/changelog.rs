//! Reads and rewrites the texts of `CHANGELOG.md` and of the Debian changelog, `packaging/changelog`.
//!
//! `CHANGELOG.md` has the section `## Unreleased`, followed by one section `## VERSION (DATE)` for each
//! release, newest first.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;

use super::version::Version;

const UNRELEASED: &str = "Unreleased";

/// The first word of each section's heading, with the text below the heading.
fn sections(changelog: &str) -> impl Iterator<Item = (&str, &str)> {
    changelog.split("\n## ").skip(1).map(|section| {
        let (heading, text) = section.split_once('\n').unwrap_or((section, ""));
        (heading.split(' ').next().unwrap_or_default(), text.trim())
    })
}

fn section<'a>(changelog: &'a str, name: &str) -> Result<&'a str> {
    let (_, text) = sections(changelog)
        .find(|(heading, _)| *heading == name)
        .with_context(|| format!("CHANGELOG.md has no section \"## {name}\""))?;
    ensure!(
        !text.is_empty(),
        "the section \"## {name}\" of CHANGELOG.md is empty: say there what changes for users"
    );
    Ok(text)
}

/// The text for the next release. A missing or empty section is an error.
pub fn unreleased(changelog: &str) -> Result<&str> {
    section(changelog, UNRELEASED)
}

/// The text for a released version. A missing or empty section is an error.
pub fn notes(changelog: &str, version: Version) -> Result<&str> {
    section(changelog, &version.to_string())
}

/// The highest released version, or `None` before the first release.
pub fn latest_version(changelog: &str) -> Option<Version> {
    sections(changelog)
        .filter_map(|(heading, _)| heading.parse().ok())
        .max()
}

/// Moves the unreleased changes to a new section for `version`. The date is in UTC.
pub fn add_release(changelog: &str, version: Version, time: Timestamp) -> Result<String> {
    unreleased(changelog)?;
    let heading = format!("\n## {UNRELEASED}\n");
    ensure!(
        changelog.contains(&heading),
        "CHANGELOG.md has more text in the heading \"## {UNRELEASED}\": remove that text"
    );
    let date = time.strftime("%Y-%m-%d");
    Ok(changelog.replacen(&heading, &format!("{heading}\n## {version} ({date})\n"), 1))
}

/// Puts an entry for `version` at the top of the Debian changelog. An existing top entry for that version is
/// replaced. `package.rs` fills in the maintainer.
pub fn add_debian_entry(changelog: &str, version: Version, time: Timestamp) -> String {
    let head = format!("skep ({version})");
    let older = if changelog.starts_with(&head) {
        changelog.find("\nskep (").map_or("", |at| &changelog[at..])
    } else {
        &format!("\n{changelog}")
    };
    let date = time.strftime("%a, %d %b %Y %H:%M:%S +0000");
    format!(
        "{head} unstable; urgency=medium\n\n  * See CHANGELOG.md in this folder.\n\n -- MAINTAINER  {date}\n{older}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "# Changelog\n\n## Unreleased\n\n- New.\n\n### Fixed\n\n- A bug.\n\n## 0.9.0 (2026-01-02)\n\n- Old.\n";

    fn version(text: &str) -> Version {
        text.parse().unwrap()
    }

    fn time() -> Timestamp {
        "2027-03-04T23:30:00-02:00".parse().unwrap()
    }

    #[test]
    fn unreleased_changes_become_the_notes_of_the_version() {
        let after = add_release(BEFORE, version("0.10.0"), time()).unwrap();
        assert!(
            after.contains("## Unreleased\n\n## 0.10.0 (2027-03-05)\n\n- New."),
            "{after}"
        );
        assert_eq!(
            notes(&after, version("0.10.0")).unwrap(),
            "- New.\n\n### Fixed\n\n- A bug."
        );
        assert_eq!(notes(&after, version("0.9.0")).unwrap(), "- Old.");
        assert_eq!(latest_version(&after), Some(version("0.10.0")));
        let again = add_release(&after, version("0.11.0"), time()).unwrap_err();
        assert!(again.to_string().contains("is empty"), "{again}");
    }

    #[test]
    fn the_debian_changelog_has_one_entry_for_each_version() {
        let first = add_debian_entry("skep (0.1.0) unstable\n\n  * Draft.\n", version("0.1.0"), time());
        assert!(!first.contains("Draft"), "{first}");
        assert!(
            first.ends_with("\n -- MAINTAINER  Fri, 05 Mar 2027 01:30:00 +0000\n"),
            "{first}"
        );
        let second = add_debian_entry(&first, version("0.2.0"), time());
        assert!(
            second.starts_with("skep (0.2.0) ") && second.ends_with(&format!("+0000\n\n{first}")),
            "{second}"
        );
        assert_eq!(add_debian_entry(&second, version("0.2.0"), time()), second);
    }
}
