//! `cargo xtask setup`: installs the missing packages and tools. `setup/prerequisites.rs` lists them.
//!
//! The command checks for each program or file itself, not for its package, so a tool may also be installed
//! in any other way. It removes no package, and enables no service.

mod apt;
mod bpf;
mod other_systems;
mod prerequisites;
mod programs;
mod purpose;
mod unpacked;

use anyhow::{Result, bail};

use self::prerequisites::{PREREQUISITES, Prerequisite, Source};
use self::programs::install_tool;
pub use self::programs::{CARGO_DENY, MDBOOK, in_path, install_traefik, virtiofsd};
pub use self::purpose::Purpose;
use crate::architecture::Architecture;
use crate::{root, step};

/// Installs the missing tools for building a complete agent, and for these purposes. With `dry_run`, only
/// lists them.
pub fn run(purposes: &[Purpose], dry_run: bool) -> Result<()> {
    run_only(&[Purpose::BUILD, purposes].concat(), dry_run)
}

/// Like [`run`], but only for these purposes.
pub fn run_only(purposes: &[Purpose], dry_run: bool) -> Result<()> {
    if root::is_elevated() {
        return Ok(());
    }
    step::timed("setup", || {
        if !dry_run {
            apt::repair()?;
        }
        let missing = missing(purposes);
        if missing.is_empty() {
            println!("    nothing is missing");
            return Ok(());
        }
        missing.iter().for_each(|need| print_missing(need));
        if dry_run {
            println!("    nothing was changed (--dry-run)");
            return Ok(());
        }
        install(&missing)?;
        let left = Vec::from_iter(self::missing(purposes).iter().map(|need| need.name));
        if !left.is_empty() {
            bail!("still missing after the installation: {}", left.join(", "));
        }
        Ok(())
    })
}

/// Like [`run_only`], for a part of a command's tools. Without apt, the error also names the packages that
/// the build will need, so that the user installs all with one command.
pub fn install_early(purposes: &[Purpose]) -> Result<()> {
    match apt::is_available() {
        true => run_only(purposes, false),
        false => run(purposes, false),
    }
}

/// Whether [`run_only`] has nothing to do.
pub fn is_complete(purposes: &[Purpose]) -> bool {
    !apt::was_interrupted() && missing(purposes).is_empty()
}

/// Installs what this machine needs to compile and package for `architecture`.
pub fn install_cross_compiler(architecture: Architecture) -> Result<()> {
    match architecture {
        _ if architecture.is_native() => Ok(()),
        Architecture::Arm64 => run(&[Purpose::Arm64], false),
        Architecture::Amd64 => bail!("only an amd64 machine can build for amd64"),
    }
}

fn missing(purposes: &[Purpose]) -> Vec<&'static Prerequisite> {
    let is_missing = |need: &&Prerequisite| purposes.contains(&need.purpose) && !(need.is_installed)();
    PREREQUISITES.iter().filter(is_missing).collect()
}

fn print_missing(need: &Prerequisite) {
    let how = match need.source {
        Source::Packages(_) | Source::Unpacked(_) if !apt::is_available() => "a package".to_string(),
        Source::Packages(packages) => format!("apt installs {}", packages.join(", ").replace('|', " or ")),
        Source::Unpacked(_) => "a package that is unpacked into target/tools".to_string(),
        Source::Crate(..) => "cargo install into target/tools, a few minutes".to_string(),
        Source::Custom(how, _) => how.to_string(),
    };
    println!("    missing: {} ({}): {how}", need.name, need.reason);
}

/// Installs packages and crates in parallel, because packages and clients mostly cost waiting time: apt
/// unpacks on one core, and the network is slow.
fn install(missing: &[&Prerequisite]) -> Result<()> {
    let packages = Vec::from_iter(missing.iter().flat_map(|need| need.packages()).copied());
    if !packages.is_empty() {
        if !apt::is_available() {
            bail!(other_systems::advice(&packages, in_path));
        }
        // sudo must prompt before other steps print their progress.
        apt::refresh()?;
    }
    let (mut crates, mut made_with_packages) = (Vec::new(), Vec::new());
    for need in missing {
        match need.source {
            Source::Crate(name, version, options) => {
                crates.push(install_job(need, move || install_tool(name, version, options)));
            }
            Source::Custom(_, install) => made_with_packages.push(install_job(need, install)),
            Source::Packages(_) | Source::Unpacked(_) => {}
        }
    }
    step::run_parallel(vec![
        Box::new(|| install_packages(missing).and_then(|()| step::run_parallel(made_with_packages))),
        Box::new(|| crates.into_iter().try_for_each(|install| install())),
    ])
}

type Job<'a> = Box<dyn FnOnce() -> Result<()> + Send + 'a>;

fn install_job<'a>(need: &Prerequisite, install: impl FnOnce() -> Result<()> + Send + 'a) -> Job<'a> {
    let what = format!("install {}", need.name);
    Box::new(move || step::timed(&what, install))
}

/// Unpacks the packages that apt could install only by removing others.
fn install_packages(missing: &[&Prerequisite]) -> Result<()> {
    let groups = missing
        .iter()
        .filter(|need| matches!(need.source, Source::Packages(_)));
    let groups = Vec::from_iter(groups.map(|need| apt::resolve(need.packages())));
    let packages = apt::without_conflicts(&groups, apt::can_install);
    apt::download(&packages)?;
    match apt::install(&packages) {
        // Only dpkg finds out that two packages have the same file.
        Err(error) if !apt::was_interrupted() => {
            step::print_line(&format!(
                "    warning: {error:#}\n    the missing packages are unpacked instead"
            ));
        }
        result => result?,
    }
    // The check is repeated, because one package may satisfy several prerequisites.
    for need in missing {
        if !need.packages().is_empty() && !(need.is_installed)() {
            unpacked::install(&apt::resolve(need.packages()))?;
        }
    }
    Ok(())
}
