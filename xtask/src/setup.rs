//! `cargo xtask setup`: installs the missing packages and tools. `setup/prerequisites.rs` lists them.
//!
//! The command checks for each program or file itself, not for its package, so a tool may also be installed
//! in any other way.

mod apt;
mod prerequisites;
mod programs;
mod purpose;

use anyhow::{Result, bail, ensure};

use self::apt::{install_packages, refresh_package_lists};
pub use self::prerequisites::VIRTIOFSD;
use self::prerequisites::{PREREQUISITES, Prerequisite, Source};
use self::programs::install_crate;
pub use self::programs::{CARGO_DENY, MDBOOK, in_path, install_traefik};
pub use self::purpose::Purpose;
use crate::architecture::Architecture;
use crate::bpf_toolchain::Compiler;
use crate::{prebuild, step};

/// Installs the missing tools for building a complete agent, and for these purposes. With `dry_run`, only
/// lists them.
pub fn run(purposes: &[Purpose], dry_run: bool) -> Result<()> {
    run_only(&[Purpose::BUILD, purposes].concat(), dry_run)
}

/// Like [`run`], but only for these purposes.
pub fn run_only(purposes: &[Purpose], dry_run: bool) -> Result<()> {
    step::timed("setup", || {
        let prerequisites = PREREQUISITES
            .iter()
            .filter(|need| purposes.contains(&need.purpose));
        let prerequisites: Vec<&Prerequisite> = prerequisites.collect();
        let missing = missing(&prerequisites);
        if missing.is_empty() {
            println!("    nothing is missing");
            return Ok(());
        }
        missing.iter().for_each(|need| print_missing(need));
        if dry_run {
            println!("    nothing was changed (--dry-run)");
            return Ok(());
        }
        // Benchmarks run a release build, and a compiler in the background would disturb them.
        let is_benchmark = purposes.contains(&Purpose::Benches) && !purposes.contains(&Purpose::TestRunner);
        install(&missing, purposes.contains(&Purpose::Nodes) && !is_benchmark)?;
        if purposes.contains(&Purpose::Ebpf) {
            // Debian's rustc may have moved to another LLVM. The error says what to run then.
            Compiler::find()?;
        }
        let left: Vec<&str> = self::missing(&prerequisites)
            .iter()
            .map(|need| need.name)
            .collect();
        if !left.is_empty() {
            bail!("still missing after the installation: {}", left.join(", "));
        }
        Ok(())
    })
}

/// Installs what this machine needs to compile and package for `architecture`.
pub fn install_cross_compiler(architecture: Architecture) -> Result<()> {
    match architecture {
        _ if architecture.is_native() => Ok(()),
        Architecture::Arm64 => run(&[Purpose::Arm64], false),
        Architecture::Amd64 => bail!("only an amd64 machine can build for amd64"),
    }
}

fn missing<'a>(prerequisites: &[&'a Prerequisite]) -> Vec<&'a Prerequisite> {
    prerequisites
        .iter()
        .copied()
        .filter(|need| !(need.is_installed)())
        .collect()
}

fn print_missing(need: &Prerequisite) {
    let how = match need.source {
        Source::Packages(packages) => format!("apt-get install {}", packages.join(" ")),
        Source::Crate(..) => "cargo install, a few minutes".to_string(),
        Source::Custom(how, _) => how.to_string(),
    };
    println!("    missing: {} ({}): {how}", need.name, need.reason);
}

/// Installs packages and crates in parallel, because packages and clients mostly cost waiting time: apt
/// unpacks on one core, and the network is slow. With `should_prebuild`, also starts the debug build of the
/// agent.
fn install(missing: &[&Prerequisite], should_prebuild: bool) -> Result<()> {
    let packages: Vec<&str> = missing.iter().flat_map(|need| need.packages()).copied().collect();
    if !packages.is_empty() {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "only root can install packages. Run `sudo apt-get install {}`, and try again",
            packages.join(" ")
        );
        refresh_package_lists()?;
    }
    let (first, missing): (Vec<&Prerequisite>, Vec<&Prerequisite>) =
        missing.iter().partition(|need| need.purpose == Purpose::Agent);
    install_packages(&first)?;
    if should_prebuild {
        prebuild::start()?;
    }
    let crates: Vec<Job> = missing
        .iter()
        .filter_map(|need| match need.source {
            Source::Crate(name, version, options) => {
                Some(install_job(need, move || install_crate(name, version, options)))
            }
            Source::Packages(_) | Source::Custom(..) => None,
        })
        .collect();
    let made_with_packages = missing.iter().filter_map(|need| match need.source {
        Source::Custom(_, install) => Some(install_job(need, install)),
        Source::Packages(_) | Source::Crate(..) => None,
    });
    let packages = || {
        install_all_packages(&missing)?;
        step::run_parallel(made_with_packages.collect())
    };
    step::run_parallel(vec![
        Box::new(packages),
        Box::new(|| crates.into_iter().try_for_each(|install| install())),
    ])
}

type Job<'a> = Box<dyn FnOnce() -> Result<()> + Send + 'a>;

fn install_job<'a>(need: &Prerequisite, install: impl FnOnce() -> Result<()> + Send + 'a) -> Job<'a> {
    let what = format!("install {}", need.name);
    Box::new(move || step::timed(&what, install))
}

fn install_all_packages(missing: &[&Prerequisite]) -> Result<()> {
    let (machine, others): (Vec<&Prerequisite>, Vec<&Prerequisite>) = missing
        .iter()
        .partition(|need| need.purpose == Purpose::VirtualMachine);
    install_packages(&others)?;
    // Install these one by one, because one package may already satisfy the next prerequisite.
    for need in machine.into_iter().filter(|need| !(need.is_installed)()) {
        install_packages(&[need])?;
    }
    Ok(())
}

/// Fails unless this process runs as root. Only root can make namespaces and mounts, and install packages.
pub fn require_root(what: &str) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!(
            "{what} needs root: it makes namespaces and starts dockerd in them. Run it with sudo or as root."
        );
    }
    Ok(())
}
