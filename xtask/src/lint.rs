//! `cargo xtask lint`: checks formatting, clippy and the licences of dependencies. Also checks the project's
//! own rules (`lint/tidy.rs`), crate dependencies (`lint/layers.rs`), import cycles (`lint/cycles.rs`),
//! required packages (`lint/required_crates.rs`), the links of the book (`lint/links.rs`), formats
//! (`baseline/formats.rs`), security advisories (`advisories.rs`), and JavaScript (`javascript.rs`). It builds
//! the book (`lint/book.rs`), and checks the stored eBPF programs (`stored_ebpf.rs`). It works offline after `setup`.

mod book;
mod cycles;
mod layers;
mod links;
mod modules;
mod required_crates;
mod tidy;

use std::process::Command;

use anyhow::{Result, bail};

use crate::setup::Purpose;
use crate::{advisories, baseline, files, javascript, setup, step, stored_ebpf};

/// Runs every check, even after one has failed, and fails if any did. With `is_quick`, runs only the checks
/// that compile nothing. rustdoc runs only `with_rustdoc`, because the gate has no time for it.
pub fn run(is_quick: bool, with_rustdoc: bool) -> Result<()> {
    let mut results = check_sources();
    if !is_quick {
        setup::run_only(Purpose::LINT, false)?;
        results.push(step::timed("book", book::run));
        results.push(step::timed("eslint", javascript::lint));
        results.push(step::timed("typescript", javascript::check_types));
        results.push(step::timed("clippy", clippy));
        if with_rustdoc {
            results.push(step::timed("rustdoc", rustdoc));
        }
        results.extend(check_dependencies());
    }
    let errors: Vec<String> = results
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    if !errors.is_empty() {
        bail!("lint: {}", errors.join("; "));
    }
    Ok(())
}

fn check_sources() -> Vec<Result<()>> {
    vec![
        step::timed("tidy", tidy::run),
        step::timed("links", links::run),
        step::timed("layers", layers::run),
        step::timed("required packages", required_crates::run),
        step::timed("formats", baseline::formats::check),
        step::timed("stored eBPF programs", stored_ebpf::check),
        step::timed("advisories", advisories::check),
        step::timed("cycles", || {
            cycles::run(skep_tests::workspace(), &files::tracked()?)
        }),
        step::timed("format", || {
            step::run_verbose("cargo fmt", &mut step::cargo(&["fmt", "--all", "--check"]))
        }),
    ]
}

fn clippy() -> Result<()> {
    // `--all-targets` leaves out the targets with `test = false`.
    ["--all-targets", "--test=*"].into_iter().try_for_each(|targets| {
        let mut cargo = step::cargo(&["clippy", "--quiet", "--locked", "--workspace", targets]);
        step::run_verbose("cargo clippy", cargo.args(["--", "-D", "warnings"]))
    })
}

/// Cargo leaves out the eBPF binaries, which need a feature, and each binary that has the name of its library.
fn rustdoc() -> Result<()> {
    let mut cargo = step::cargo(&["doc", "--quiet", "--locked", "--workspace", "--keep-going"]);
    cargo.args(["--no-deps", "--document-private-items"]);
    // No crate is published, so every reader also sees the private items.
    cargo.env("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links");
    step::run_verbose("cargo doc", &mut cargo)
}

fn check_dependencies() -> Vec<Result<()>> {
    let mut deny = Command::new(setup::CARGO_DENY.path());
    deny.current_dir(skep_tests::workspace());
    deny.args(["--offline", "--log-level", "error", "check"]);
    deny.args(["bans", "licenses", "sources"]);
    vec![
        // `deny` reads the crates of every target, but a build fetches only those of the host.
        step::timed("fetch", || {
            step::run_verbose("cargo fetch", &mut step::cargo(&["fetch", "--locked"]))
        }),
        step::timed("deny", || step::run_verbose("cargo deny", &mut deny)),
    ]
}
