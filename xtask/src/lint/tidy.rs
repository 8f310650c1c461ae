//! Checks this project's own rules. Every file needs a header, `core/` directories must be pure, and only a
//! few files may use `unsafe`. No file may contain `todo!` or a path on a developer's machine.

use std::path::Path;

use anyhow::{Result, bail};
use skep_tests::workspace;

/// What code in a `core/` directory must not use: clocks, randomness, threads, files, processes and sockets.
const IMPURE: &[&str] = &[
    "tokio",
    "Instant",
    "SystemTime",
    "rand::",
    "std::fs",
    "std::process",
    "std::env",
    "std::thread",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "UnixStream",
    "UnixListener",
    "UnixDatagram",
];

/// The crates that are pure as a whole, like a `core/` directory.
const PURE_CRATES: &[&str] = &[
    "control/model/src/",
    "control/orchestrator/src/",
    "control/template/src/",
    "ingress/routing/src/",
];

/// The only test code of a pure crate that uses files and processes. It stores the recordings of `apply`.
const RECORDING_FILES: &str = "control/orchestrator/src/tests/recorded/files.rs";

/// Patterns that no source file may contain, each with its reason.
const FORBIDDEN: &[(&str, &str)] = &[
    ("#[allow(", "use #[expect(.., reason = \"..\")]"),
    ("#![allow(", "use #![expect(.., reason = \"..\")]"),
    ("todo!(", "unfinished"),
    ("unimplemented!(", "unfinished"),
    ("openssl::", "ring is the only crypto provider"),
    ("%error,", "drops the causes: log `error = %chain(&error)`"),
    ("as &dyn std::error::Error", "log `error = %chain(&error)`"),
];

/// This file is exempt, because it contains the forbidden patterns.
const THIS_FILE: &str = "xtask/src/lint/tidy.rs";

/// Files outside `ebpf/` that may use `unsafe`. Each makes a call that no crate wraps, or replaces functions
/// of the C library for the simulation.
const UNSAFE_ALLOWED: &[&str] = &[
    "agent/network/src/connectivity/io/segmentation.rs",
    "agent/network/src/io/async_fd.rs",
    "agent/network/src/io/kept_sockets.rs",
    "agent/volume/src/local/unmounted_disks.rs",
    "ingress/failover/src/io/thread_priority.rs",
    "ingress/failover/src/io/timer.rs",
    "tests/fuzz/src/coverage.rs",
    "tests/fuzz/src/memory.rs",
    "tests/sim-kernel/src/lib.rs",
    "tests/sim-kernel/src/files.rs",
    "tests/sim-kernel/src/sockets.rs",
    "tests/sim-kernel/src/threads.rs",
    "tests/tests/simulation/runner.rs",
    "agent/wireguard/src/io/tun.rs",
];

/// Directories that are specific to a developer's machine.
const PRIVATE_PATHS: &[&str] = &[concat!("/", "work/"), concat!("/", "home/")];

pub fn run() -> Result<()> {
    let mut violations = Vec::new();
    for file in &crate::files::tracked()? {
        let path = workspace().join(file);
        // Deleted but not yet committed, or not text.
        let Ok(bytes) = std::fs::read(&path) else { continue };
        let Ok(text) = String::from_utf8(bytes) else {
            continue;
        };
        violations.extend(private_paths(file, &text));
        if file.ends_with(".rs") {
            violations.extend(check_source(file, &text));
            let allows_unsafe =
                file.starts_with("ebpf/") || file == THIS_FILE || UNSAFE_ALLOWED.contains(&file.as_str());
            if !allows_unsafe && code_lines(&text).any(|(_, line)| is_unsafe(line)) {
                violations.push(format!(
                    "{file}: unsafe, which is for ebpf/ and {}",
                    UNSAFE_ALLOWED.join(", ")
                ));
            }
        }
    }
    if !violations.is_empty() {
        bail!("tidy:\n  {}", violations.join("\n  "));
    }
    Ok(())
}

fn private_paths(file: &str, text: &str) -> Vec<String> {
    let lines = text.lines().enumerate();
    lines
        .filter(|(_, line)| PRIVATE_PATHS.iter().any(|path| line.contains(path)))
        .map(|(number, _)| format!("{file}:{}: a path of one developer's machine", number + 1))
        .collect()
}

fn is_unsafe(line: &str) -> bool {
    ["unsafe {", "unsafe fn", "unsafe impl", "unsafe extern"]
        .iter()
        .any(|pattern| line.contains(pattern))
}

/// Yields the lines that are not comments, with their 1-based numbers.
fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(number, line)| (number + 1, line))
        .filter_map(|(number, line)| {
            let code = line.trim_start();
            (!code.starts_with("//")).then_some((number, code))
        })
}

fn check_source(file: &str, text: &str) -> Vec<String> {
    let mut violations = Vec::new();
    if !text.starts_with("//!") {
        violations.push(format!(
            "{file}: the first line must say what the file is for (//!)"
        ));
    }
    if file.ends_with("/mod.rs") {
        violations.push(format!("{file}: name it after its module, foo.rs beside foo/"));
    }
    if file != THIS_FILE {
        for (number, line) in code_lines(text) {
            let found = FORBIDDEN.iter().filter(|(pattern, _)| line.contains(pattern));
            violations.extend(found.map(|(pattern, reason)| format!("{file}:{number}: {pattern}: {reason}")));
        }
    }
    if is_core(file) && file != RECORDING_FILES {
        for (number, line) in code_lines(text) {
            let found = IMPURE.iter().filter(|pattern| has_word(line, pattern));
            violations.extend(
                found.map(|pattern| format!("{file}:{number}: {pattern} in a core/ folder, which is pure")),
            );
        }
    }
    violations
}

fn is_core(file: &str) -> bool {
    PURE_CRATES.iter().any(|dir| file.starts_with(dir))
        || Path::new(file)
            .parent()
            .is_some_and(|parent| parent.components().any(|part| part.as_os_str() == "core"))
}

/// Returns whether `line` contains `word`, other than as the suffix of a longer name.
fn has_word(line: &str, word: &str) -> bool {
    let part_of_name = |character: char| character.is_alphanumeric() || character == '_';
    line.match_indices(word)
        .any(|(at, _)| !line[..at].ends_with(part_of_name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_directory_must_be_pure() {
        let text = "//! Pure.\n// Instant in a comment is fine\nuse std::time::Instant;\nlet brand::x = 1;\n";
        let wrong = check_source("agent/node/src/core/plan.rs", text);
        assert_eq!(
            wrong,
            ["agent/node/src/core/plan.rs:3: Instant in a core/ folder, which is pure"]
        );
        assert!(check_source("agent/node/src/io/plan.rs", text).is_empty());
        assert_eq!(check_source("control/orchestrator/src/plan.rs", text).len(), 1);
    }

    #[test]
    fn each_rule_detects_its_violation() {
        assert_eq!(check_source("a/src/b.rs", "fn main() {}\n").len(), 1);
        assert_eq!(check_source("a/src/b/mod.rs", "//! B.\n").len(), 1);
        assert_eq!(
            check_source("a/src/b.rs", "//! B.\n#[allow(dead_code)]\n").len(),
            1
        );
        assert_eq!(
            private_paths("README.md", concat!("see /", "home/me/notes")).len(),
            1
        );
        assert!(is_unsafe("let x = unsafe { y() };") && !is_unsafe("unsafe_op"));
    }
}
