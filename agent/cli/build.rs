//! Lists the third-party parts of the program with their versions and licences, for `skep licences`. Also sets how a release is linked.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    for file in ["build.rs", "Cargo.toml", "../../Cargo.lock"] {
        println!("cargo::rerun-if-changed={file}");
    }
    if env::var("PROFILE")? == "release" && env::var("DEBUG")? == "false" {
        drop_unwind_tables()?;
    }
    list_parts()
}

/// A release aborts at a panic, and its package has no symbols for a backtrace, so the tables would waste 5 MB. The linker must drop
/// them: `strip` leaves their program header behind, and `RUST_BACKTRACE=1` then crashes the program.
fn drop_unwind_tables() -> Result<()> {
    let script = Path::new(&env::var("OUT_DIR")?).join("no-unwind.ld");
    fs::write(
        &script,
        "SECTIONS { /DISCARD/ : { *(.eh_frame) *(.gcc_except_table*) } } INSERT AFTER .text;",
    )?;
    println!("cargo::rustc-link-arg-bins=-Wl,--no-eh-frame-hdr");
    println!("cargo::rustc-link-arg-bins=-T{}", script.display());
    Ok(())
}

fn list_parts() -> Result<()> {
    let mut parts = crates(&["--package", "skep", "--target", &env::var("TARGET")?])?;
    let ebpf = ["--package", "skep-ebpf-programs", "--features", "kernel"];
    parts.extend(crates(
        &[&ebpf[..], &["--target", "bpfel-unknown-none"]].concat(),
    )?);
    let compiler = run(Command::new(env::var("RUSTC")?).arg("--version"))?;
    let version = compiler.split(' ').nth(1).ok_or("rustc names no version")?;
    parts.insert(format!("rust-std\t{version}\tMIT OR Apache-2.0"));
    let list: Vec<String> = parts.into_iter().collect();
    fs::write(
        Path::new(&env::var("OUT_DIR")?).join("parts.tsv"),
        list.join("\n"),
    )?;
    Ok(())
}

/// Name, version and licence of the crates that end up in a program; macros do not.
fn crates(of: &[&str]) -> Result<BTreeSet<String>> {
    let mut cargo = Command::new(env::var("CARGO")?);
    cargo.args([
        "tree",
        "--locked",
        "--prefix",
        "none",
        "--edges",
        "normal,no-proc-macro",
    ]);
    // Clippy's compiler is none that cargo could ask.
    cargo
        .args(["--format", "{p} {l}"])
        .args(of)
        .env_remove("RUSTC_WORKSPACE_WRAPPER");
    let tree = run(&mut cargo)?;
    // This project's own crates have their folder after the version.
    let others = tree.lines().filter(|line| !line.contains(" (/"));
    let part = |line: &str| {
        let mut words = line.trim_end_matches(" (*)").splitn(3, ' ');
        let (name, version, licence) = (words.next()?, words.next()?, words.next()?);
        let licence = licence.replace(" / ", "/").replace('/', " OR ");
        Some(format!("{name}\t{}\t{licence}", version.trim_start_matches('v')))
    };
    others
        .map(|line| part(line).ok_or_else(|| format!("a crate without a licence: {line}").into()))
        .collect()
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
