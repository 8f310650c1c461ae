//! Checks that a crate has no import cycles between files or between directories, so that it can be read from
//! the bottom up.
//!
//! File A imports file B if A names something that B defines. `mod child;`, re-exports and tests do not
//! count.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::modules::{self, Imports};

/// `files`: all files of the repository, relative to `repo_dir`.
pub fn run(repo_dir: &Path, files: &[String]) -> Result<()> {
    let read = |file: &str| std::fs::read_to_string(repo_dir.join(file)).with_context(|| file.to_string());
    let is_root =
        |file: &&String| file.contains("src/") && (file.ends_with("/lib.rs") || file.ends_with("/main.rs"));
    let mut found = Vec::new();
    for root in files.iter().filter(is_root) {
        let imports = modules::imports(root, &read)?;
        found.extend(cycles(&imports));
        found.extend(cycles(&between_dirs(&imports)));
    }
    if !found.is_empty() {
        bail!(
            "files or folders import each other. Move what both need into a module that imports neither:\n{}",
            found.join("\n")
        );
    }
    Ok(())
}

/// Turns the imports between files into imports between sibling directories. The file `foo.rs` belongs to the
/// directory `foo/`.
fn between_dirs(imports: &Imports) -> Imports {
    let files: BTreeSet<&String> = imports
        .keys()
        .chain(imports.values().flat_map(BTreeMap::keys))
        .collect();
    let is_dir = |dir: &String| files.iter().any(|file| file.starts_with(dir));
    let mut dirs = Imports::new();
    for (from, targets) in imports {
        for to in targets.keys() {
            let siblings = ancestors(from).zip(ancestors(to)).find(|(a, b)| a != b);
            if let Some((a, b)) = siblings.filter(|(a, b)| is_dir(a) && is_dir(b)) {
                let import = format!(
                    "{} uses {}",
                    from.trim_start_matches(&a),
                    to.trim_start_matches(&b)
                );
                dirs.entry(a).or_default().entry(b).or_default().insert(import);
            }
        }
    }
    dirs
}

/// Returns `a/`, `a/b/` and `a/b/c/` for `a/b/c.rs`.
fn ancestors(file: &str) -> impl Iterator<Item = String> {
    file.trim_end_matches(".rs")
        .split('/')
        .scan(String::new(), |path, name| {
            *path += &format!("{name}/");
            Some(path.clone())
        })
}

/// Describes each group of files that all reach each other, with the imports inside the group.
fn cycles(imports: &Imports) -> Vec<String> {
    let reach: BTreeMap<_, _> = imports
        .keys()
        .map(|file| (file, reachable(imports, file)))
        .collect();
    let reaches = |from: &String, to: &String| reach.get(from).is_some_and(|files| files.contains(to));
    let group_of = |file| {
        reach[file]
            .iter()
            .copied()
            .filter(|other| reaches(other, file))
            .collect()
    };
    let groups: BTreeSet<BTreeSet<&String>> = imports.keys().map(group_of).collect();
    let describe = |group: &BTreeSet<&String>| {
        let mut text = format!("a cycle of {}", group.len());
        for from in group {
            for (to, names) in imports[*from].iter().filter(|(to, _)| group.contains(to)) {
                let names = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
                text += &format!("\n  {from} -> {to}: {names}");
            }
        }
        text
    };
    groups
        .iter()
        .filter(|group| !group.is_empty())
        .map(describe)
        .collect()
}

/// The files that `start` imports, directly or through others.
fn reachable<'a>(imports: &'a Imports, start: &'a String) -> BTreeSet<&'a String> {
    let mut seen = BTreeSet::new();
    let mut open = vec![start];
    while let Some(file) = open.pop() {
        let next = imports.get(file).into_iter().flat_map(BTreeMap::keys);
        open.extend(next.filter(|other| seen.insert(*other)));
    }
    seen
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the import cycles of a crate with the modules `a` and `b`.
    fn cycles_in(lib: &str, a: &str, b: &str) -> Vec<String> {
        let read = |file: &str| match file {
            "src/lib.rs" => Ok(format!("mod a; mod b; {lib}")),
            "src/a.rs" => Ok(a.to_string()),
            "src/b.rs" => Ok(b.to_string()),
            other => bail!("no file {other}"),
        };
        cycles(&modules::imports("src/lib.rs", &read).unwrap())
    }

    const A_NEEDS_B: &str = "use crate::b::B; pub struct A(B); pub fn make() {}";

    #[test]
    fn detects_cycle_between_directories() {
        let cycles_of = |edges: &[(&str, &str)]| {
            let import = |(from, to): &(&str, &str)| {
                (
                    from.to_string(),
                    BTreeMap::from([(to.to_string(), BTreeSet::new())]),
                )
            };
            let imports: Imports = edges.iter().map(import).collect();
            assert_eq!(cycles(&imports), [""; 0]);
            cycles(&between_dirs(&imports))
        };
        let a_to_b = ("src/a/x.rs", "src/b/x.rs");
        assert_eq!(cycles_of(&[a_to_b, ("src/b/y.rs", "src/a/y.rs")]).len(), 1);
        assert_eq!(cycles_of(&[a_to_b, ("src/b.rs", "src/a.rs")]).len(), 1);
        assert_eq!(cycles_of(&[a_to_b, ("src/b/y.rs", "src/b/x.rs")]), [""; 0]);
    }

    #[test]
    fn detects_cycle_through_any_import_form() {
        for b in [
            "use super::a::A; pub struct B(A);",
            "use crate::{a::{A as Other}}; pub struct B(Other);",
            "use crate::a; pub struct B(a::A);",
            "use crate::*; pub struct B(A);",
            "pub struct B(crate::A);",
            "pub struct B; fn f() { use crate::a::A; }",
            "pub struct B; fn f() { println!(\"{}\", crate::a::A::new()); }",
        ] {
            let cycle = "a cycle of 2\n  src/a.rs -> src/b.rs: B\n  src/b.rs -> src/a.rs: A";
            assert_eq!(cycles_in("pub use a::*;", A_NEEDS_B, b), [cycle], "{b}");
        }
    }

    #[test]
    fn detects_cycle_between_parent_and_child() {
        let lib = "pub struct Options; fn run() { a::run() }";
        assert_eq!(cycles_in(lib, "pub fn run(_: super::Options) {}", "").len(), 1);
    }

    #[test]
    fn re_exports_tests_and_local_names_are_no_imports() {
        for b in [
            "pub struct B; pub use crate::a::A;",
            "pub struct B; #[cfg(test)] mod tests { use crate::a::A; }",
            "pub struct B; #[cfg(test)] mod tests;",
            "use crate::a::*; pub enum B { A } fn f(make: u8) -> u8 { make }",
        ] {
            assert_eq!(cycles_in("", A_NEEDS_B, b), [""; 0], "{b}");
        }
    }
}
