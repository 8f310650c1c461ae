//! `cargo xtask files`: lists the files of this repository and the purpose of each, so that a newcomer can
//! find the right one.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use skep_tests::{command, workspace};

/// Width at which a line of text is wrapped, in characters.
const WIDTH: usize = 120;

/// Prints each file with the first paragraph of its header, grouped by directory. If `words` is not empty,
/// prints only the files whose path or header contains one of them.
///
/// # Errors
/// When git cannot list the files.
pub fn run(words: &[String]) -> Result<()> {
    let words: Vec<String> = words.iter().map(|word| word.to_lowercase()).collect();
    let mut dir = String::new();
    for file in tracked()? {
        // Deleted but not yet committed, or not text.
        let Ok(text) = std::fs::read_to_string(workspace().join(&file)) else {
            continue;
        };
        let header = header(&text);
        let searched = format!("{file} {header}").to_lowercase();
        if !words.is_empty() && !words.iter().any(|word| searched.contains(word)) {
            continue;
        }
        let (parent, name) = file.rsplit_once('/').unwrap_or(("", &file));
        if dir != parent {
            println!("\n{parent}/");
            dir = parent.to_string();
        }
        let purpose = header.split("\n\n").next().unwrap_or_default();
        println!("    {name}");
        for line in wrap(purpose) {
            println!("        {line}");
        }
    }
    Ok(())
}

/// Returns the paths of all files that are not ignored, relative to the root of the repository.
///
/// # Errors
/// When git fails.
pub fn tracked() -> Result<Vec<String>> {
    let list = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let files = command::run(
        Command::new("git").current_dir(workspace()).args(list),
        Duration::from_secs(30),
    )?;
    let mut files: Vec<String> = files.ok()?.lines().map(str::to_string).collect();
    // Sort a directory's own files before those of its subdirectories.
    files.sort_by_cached_key(|file| {
        let (dir, name) = file.rsplit_once('/').unwrap_or(("", file));
        (dir.to_string(), name.to_string())
    });
    Ok(files)
}

/// Resolves a relative link in the file `from` to a path from the root of the repository.
pub fn resolve(from: &str, link: &str) -> String {
    let mut path: Vec<&str> = from.split('/').collect();
    path.pop();
    for name in link.split('/') {
        match name {
            ".." => drop(path.pop()),
            "." | "" => {}
            _ => path.push(name),
        }
    }
    path.join("/")
}

/// The text of a Rust file's `//!` lines; empty if it has none.
fn header(text: &str) -> String {
    let lines = text.lines().map_while(|line| line.strip_prefix("//!"));
    lines.map(str::trim).collect::<Vec<_>>().join("\n")
}

fn wrap(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_string()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::{WIDTH, header, wrap};

    #[test]
    fn headers() {
        assert_eq!(
            header("//! Writes the cache.\n//!\n//! More.\nuse x;\n//! no"),
            "Writes the cache.\n\nMore."
        );
        assert_eq!(header("#!/bin/sh\n"), "");
    }

    #[test]
    fn wraps_long_text_without_loss() {
        let text = "word ".repeat(100);
        let lines = wrap(&text);
        assert!(lines.iter().all(|line| line.len() <= WIDTH), "{lines:?}");
        assert_eq!(lines.join(" "), text.trim());
    }
}
