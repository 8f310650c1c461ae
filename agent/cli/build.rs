//! Lists the third-party dependencies of all programs with their versions and licences, for `skep licences`.
//! Also runs the build script that all programs share.

#[path = "../../common/process/program_build.rs"]
mod program_build;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The programs in Skep's package.
const PROGRAMS: [&str; 4] = ["skep", "skep-gateway", "skep-migrate", "skep-volume-worker"];

fn main() -> Result<()> {
    for file in ["build.rs", "../../Cargo.lock"] {
        println!("cargo::rerun-if-changed={file}");
    }
    program_build::main()?;
    list_dependencies()
}

fn list_dependencies() -> Result<()> {
    let target = env::var("TARGET")?;
    let packages = PROGRAMS.into_iter().flat_map(|program| ["--package", program]);
    let mut dependencies = crates(&Vec::from_iter(packages.chain(["--target", &target])))?;
    let ebpf = ["--package", "skep-ebpf-programs", "--features", "kernel"];
    dependencies.extend(crates(
        &[&ebpf[..], &["--target", "bpfel-unknown-none"]].concat(),
    )?);
    let compiler = run(Command::new(env::var("RUSTC")?).arg("--version"))?;
    let version = compiler.split(' ').nth(1).ok_or("rustc names no version")?;
    dependencies.insert(format!("rust-std\t{version}\tMIT OR Apache-2.0"));
    let list: Vec<String> = dependencies.into_iter().collect();
    fs::write(
        Path::new(&env::var("OUT_DIR")?).join("parts.tsv"),
        list.join("\n"),
    )?;
    Ok(())
}

/// Returns the name, version and licence of each crate that is linked into a program. Proc macros are
/// excluded.
fn crates(package_args: &[&str]) -> Result<BTreeSet<String>> {
    let mut cargo = Command::new(env::var("CARGO")?);
    cargo.args([
        "tree",
        "--locked",
        "--prefix",
        "none",
        "--edges",
        "normal,no-proc-macro",
    ]);
    // Cargo cannot query the compiler through Clippy's compiler wrapper.
    cargo
        .args(["--format", "{p} {l}"])
        .args(package_args)
        .env_remove("RUSTC_WORKSPACE_WRAPPER");
    let tree = run(&mut cargo)?;
    // Skip the workspace's own crates, whose lines have a path after the version. An empty line separates the
    // trees of two packages.
    let others = tree
        .lines()
        .filter(|line| !line.is_empty() && !line.contains(" (/"));
    let parse_line = |line: &str| {
        let mut fields = line.trim_end_matches(" (*)").splitn(3, ' ');
        let name = fields.next()?;
        let version = fields.next()?;
        let licence = fields.next()?;
        let licence = licence.replace(" / ", "/").replace('/', " OR ");
        Some(format!("{name}\t{}\t{licence}", version.trim_start_matches('v')))
    };
    others
        .map(|line| parse_line(line).ok_or_else(|| format!("a crate without a licence: {line}").into()))
        .collect()
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}
