//! Checks the links between Markdown files, including their anchors, and the pages of the book that source
//! files mention. Also checks that the book's table of contents lists every page.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use skep_tests::workspace;

use crate::files;

const SUMMARY: &str = "docs/SUMMARY.md";

/// These files contain made-up paths in their tests.
const EXEMPT: &[&str] = &[file!(), "xtask/src/package.rs"];

/// The text of each file, by its path from the root of the repository. Binary files are empty.
type Tree = BTreeMap<String, String>;

pub fn run() -> Result<()> {
    let mut tree = Tree::new();
    for file in files::tracked()? {
        // A file may be deleted, but not yet committed.
        let Ok(bytes) = std::fs::read(workspace().join(&file)) else {
            continue;
        };
        tree.insert(file, String::from_utf8(bytes).unwrap_or_default());
    }
    let errors = check(&tree);
    ensure!(errors.is_empty(), "links:\n  {}", errors.join("\n  "));
    Ok(())
}

fn check(tree: &Tree) -> Vec<String> {
    let listed = tree
        .get(SUMMARY)
        .map(|text| links(SUMMARY, text))
        .unwrap_or_default();
    let mut errors = Vec::new();
    for (file, text) in tree {
        if file.starts_with("advisories/") || EXEMPT.contains(&file.as_str()) {
            continue;
        }
        let is_markdown = file.ends_with(".md");
        let targets = if is_markdown {
            links(file, text)
        } else {
            mentions(text)
        };
        for target in targets.iter().filter(|target| !exists(tree, target)) {
            errors.push(format!("{file}: {target} does not exist"));
        }
        if is_markdown && file.starts_with("docs/") && file != SUMMARY && !listed.contains(file) {
            errors.push(format!("{file} is not listed in {SUMMARY}"));
        }
    }
    errors
}

/// Returns the local targets of a page's links, as paths from the root with an optional `#anchor`.
fn links(page: &str, text: &str) -> Vec<String> {
    let targets = prose(text).flat_map(|line| line.split("](").skip(1));
    targets
        .filter_map(|rest| Some(rest.split_once(')')?.0))
        .filter(|target| !target.contains(':'))
        .map(|target| match target.starts_with('#') {
            true => format!("{page}{target}"),
            false => files::resolve(page, target),
        })
        .collect()
}

/// Returns the paths of the form `docs/*.md` in a text. Skips paths in other projects, such as
/// `moby/docs/a.md`.
fn mentions(text: &str) -> Vec<String> {
    let is_delimiter = |c: char| !c.is_ascii_alphanumeric() && !"/.#-_".contains(c);
    let is_ours =
        |before: &str| !before.ends_with('/') || before.ends_with("/skep/") || before.ends_with("../");
    text.match_indices("docs/")
        .filter(|(start, _)| is_ours(&text[..*start]))
        .filter_map(|(start, _)| text[start..].split(is_delimiter).next())
        .filter(|path| path.contains(".md"))
        .map(|path| path.trim_end_matches('.').to_string())
        .collect()
}

fn exists(tree: &Tree, target: &str) -> bool {
    match target.split_once('#') {
        Some((page, anchor)) => tree
            .get(page)
            .is_some_and(|text| anchors(text).any(|a| a == anchor)),
        None => {
            let dir = format!("{target}/");
            tree.contains_key(target) || tree.keys().any(|file| file.starts_with(&dir))
        }
    }
}

/// Returns the anchors of a page's headings, as GitHub and mdBook generate them.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    prose(text).filter(|line| line.starts_with('#')).map(|heading| {
        let title = heading
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    })
}

/// Returns the lines outside of fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors_with(file: &str, text: &str) -> Vec<String> {
        let files = [
            (SUMMARY, "[A](guides/a.md)"),
            (
                "docs/guides/a.md",
                "# A\n## Use `skep ps`\n```\n# comment\n[x](code)\n```\n[up](#a)",
            ),
            (file, text),
        ];
        check(
            &files
                .iter()
                .map(|(file, text)| (file.to_string(), text.to_string()))
                .collect(),
        )
    }

    #[test]
    fn valid_links_pass() {
        let text = "[a](../docs/guides/a.md#use-skep-ps), [b](../docs/), [c](https://example.com/x)";
        assert_eq!(errors_with("examples/README.md", text), [""; 0]);
        assert_eq!(
            errors_with("a.rs", "// See docs/guides/a.md and moby/docs/b.md."),
            [""; 0]
        );
    }

    #[test]
    fn missing_pages_and_anchors_are_reported() {
        assert_eq!(
            errors_with("README.md", "[b](docs/b.md)"),
            ["README.md: docs/b.md does not exist"]
        );
        assert_eq!(errors_with("README.md", "[a](docs/guides/a.md#comment)").len(), 1);
        assert_eq!(
            errors_with("a.rs", "\"see /usr/share/doc/skep/docs/a.md\"").len(),
            1
        );
        assert_eq!(
            errors_with("docs/b.md", ""),
            ["docs/b.md is not listed in docs/SUMMARY.md"]
        );
    }
}
