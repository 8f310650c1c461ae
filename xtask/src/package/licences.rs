//! Collects the licence texts of all third-party components of the program, for the package. The program itself lists these components (`skep licences`).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use skep_tests::{command, workspace};

use crate::architecture::{Architecture, Program};
use crate::step;

const PATIENCE: Duration = Duration::from_secs(300);
/// Debian's directory of common licence texts. Some components name their licence without including its text.
const COMMON: &str = "/usr/share/common-licenses";
/// The file name prefixes of licence files.
const NAMES: [&str; 6] = [
    "license",
    "licence",
    "copying",
    "copyright",
    "notice",
    "unlicense",
];

/// Returns the list of components, followed by each licence text with the components that it covers.
pub fn texts(program: &Program) -> Result<String> {
    let list = command::run(program.command().arg("licences"), PATIENCE)?.ok()?;
    let parts = command::run(program.command().args(["licences", "--output", "json"]), PATIENCE)?.ok()?;
    let parts: Vec<Value> = serde_json::from_str(&parts)?;
    let crates = crates(program.architecture)?;
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    texts.insert(
        fs::read_to_string(workspace().join("LICENSE"))?,
        vec!["Skep".to_string()],
    );
    for part in &parts {
        let field = |name: &str| part[name].as_str().unwrap_or_default();
        let name = format!("{} {}", field("name"), field("version"));
        let found = match (field("name"), crates.get(&name)) {
            ("rust-std", _) => vec![standard_library()?],
            (_, Some(found)) => texts_of(found, field("licence"))?,
            (_, None) => bail!("cargo does not know {name}, which the program contains"),
        };
        for text in found {
            texts.entry(text).or_default().push(name.clone());
        }
    }
    let rule = "=".repeat(80);
    // The texts that most components share come first.
    let mut texts: Vec<(String, Vec<String>)> = texts.into_iter().collect();
    texts.sort_by_key(|(text, parts)| (usize::MAX - parts.len(), text.len()));
    let texts = texts
        .iter()
        .map(|(text, parts)| format!("{rule}\n{}\n{rule}\n\n{text}\n", parts.join(", ")));
    Ok(format!("{list}\n\n{}", texts.collect::<Vec<_>>().join("\n")))
}

struct Crate {
    folder: PathBuf,
    authors: String,
}

/// All crates that cargo may build for an architecture, by name and version.
fn crates(architecture: Architecture) -> Result<BTreeMap<String, Crate>> {
    let mut cargo = step::cargo(&[
        "metadata",
        "--format-version",
        "1",
        "--locked",
        "--filter-platform",
    ]);
    let text = command::run(
        cargo.args([&architecture.rust(), "--filter-platform", "bpfel-unknown-none"]),
        PATIENCE,
    )?
    .ok()?;
    let metadata: Value = serde_json::from_str(&text)?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo metadata lists no packages")?;
    let found = packages.iter().filter_map(|package| {
        let name = format!("{} {}", package["name"].as_str()?, package["version"].as_str()?);
        let authors = package["authors"].as_array()?.iter().filter_map(Value::as_str);
        let crate_ = Crate {
            folder: Path::new(package["manifest_path"].as_str()?)
                .parent()?
                .to_path_buf(),
            authors: authors.collect::<Vec<_>>().join(", "),
        };
        Some((name, crate_))
    });
    Ok(found.collect())
}

fn texts_of(part: &Crate, licence: &str) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    // Some crates vendor other code, with its own licence file.
    let mut folders = vec![part.folder.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| format!("list {}", folder.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if is_licence(&path) {
                let text = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
                texts.push(tidy(&String::from_utf8_lossy(&text)));
            }
        }
    }
    if texts.is_empty() {
        texts.push(common(part, licence)?);
    }
    texts.sort();
    texts.dedup();
    Ok(texts)
}

fn is_licence(path: &Path) -> bool {
    let name = path
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .to_lowercase();
    let is_program = name.ends_with(".rs") || name.ends_with(".yml");
    !is_program && NAMES.iter().any(|word| name.starts_with(word))
}

/// Removes trailing white space and surrounding blank lines, so that equal texts compare equal.
fn tidy(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    lines.join("\n").trim_matches('\n').to_string()
}

/// Returns the standard text for a component that only names its licence.
fn common(part: &Crate, licence: &str) -> Result<String> {
    let words: Vec<&str> = licence.split(' ').collect();
    if words.contains(&"MIT") {
        let authors = if part.authors.is_empty() {
            "its authors"
        } else {
            &part.authors
        };
        let text = of_compiler("licenses/MIT.txt")?;
        return Ok(tidy(&text.replace("<year> <copyright holders>", authors)));
    }
    let name = match words[0].trim_end_matches("-or-later") {
        "BSD-3-Clause" => "BSD",
        name => name,
    };
    let file = Path::new(COMMON).join(name);
    let text = fs::read_to_string(&file);
    Ok(tidy(&text.with_context(|| {
        format!("{licence} of {}: read {}", part.folder.display(), file.display())
    })?))
}

/// Returns the notices of the standard library and its dependencies, which the compiler ships as an HTML page.
fn standard_library() -> Result<String> {
    Ok(without_tags(&of_compiler("COPYRIGHT-library.html")?))
}

/// Reads a documentation file of rustup's toolchain.
fn of_compiler(name: &str) -> Result<String> {
    let sysroot = command::run(Command::new("rustc").args(["--print", "sysroot"]), PATIENCE)?.ok()?;
    let file = Path::new(sysroot.trim()).join("share/doc/rust").join(name);
    fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))
}

fn without_tags(page: &str) -> String {
    let mut text = String::new();
    for (number, piece) in page.split('<').enumerate() {
        text += if number == 0 {
            piece
        } else {
            piece.split_once('>').map_or("", |(_, text)| text)
        };
    }
    for (name, character) in [("&#34;", "\""), ("&#39;", "'"), ("&#60;", "<"), ("&#62;", ">")] {
        text = text.replace(name, character);
    }
    let mut lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    lines.dedup_by(|next, before| next.is_empty() && before.is_empty());
    lines.join("\n").trim_matches('\n').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_becomes_text() {
        let page = "<html>\n<h1>Notices</h1>\n\n\n\n<pre id=\"x\">A &#34;b&#34; &#60;c@d&#62;</pre>\n</html>";
        assert_eq!(without_tags(page), "Notices\n\nA \"b\" <c@d>");
    }
}
