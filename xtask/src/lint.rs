//! `cargo xtask lint`: checks formatting, clippy and the licences of dependencies. Also checks the project's own rules
//! (`lint/tidy.rs`), crate dependencies (`lint/arrows.rs`) and import cycles (`lint/circles.rs`). It works offline after `setup`.

mod arrows;
mod circles;
mod tidy;

use anyhow::{Result, bail};

use crate::setup::Purpose;
use crate::{build_ebpf, files, setup, step};

/// Runs every check, the later ones also when an earlier one failed, and fails if one did.
pub fn run() -> Result<()> {
    setup::run(Purpose::LINT, false)?;
    // The agent embeds the object, so clippy needs it to be there.
    build_ebpf::run()?;
    let clippy = [
        "clippy",
        "--quiet",
        "--locked",
        "--workspace",
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ];
    let deny = [
        "deny",
        "--offline",
        "--log-level",
        "error",
        "check",
        "bans",
        "licenses",
        "sources",
    ];
    let results = [
        step::timed("tidy", tidy::run),
        step::timed("arrows", arrows::run),
        step::timed("circles", || {
            circles::run(skep_tests::workspace(), &files::tracked()?)
        }),
        step::timed("format", || {
            step::loud("cargo fmt", &mut step::cargo(&["fmt", "--all", "--check"]))
        }),
        step::timed("clippy", || step::loud("cargo clippy", &mut step::cargo(&clippy))),
        // `deny` reads the crates of every target; building fetched those of this one.
        step::timed("fetch", || {
            step::loud("cargo fetch", &mut step::cargo(&["fetch", "--locked"]))
        }),
        step::timed("deny", || step::loud("cargo deny", &mut step::cargo(&deny))),
    ];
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
