//! `cargo xtask vagrant`: brings up the testbed in `vagrant/` with the real Vagrant, checks the swarm, and
//! destroys it.
//!
//! Each machine has a kernel and network interfaces of its own. So the checks cover what nodes in namespaces
//! cannot: different kernels in one swarm, kernel WireGuard, IPsec, bonds, VLANs and reboots.

mod base_box;
mod checks;
mod guest;
mod host;

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::runs::{self, Run};
use skep_tests::swarm::Docker;
use skep_tests::{command, images, testbox};

use self::base_box::{BaseBox, NEWER_KERNEL, NEWER_MACHINE};
use self::guest::Guest;
use self::host::{Host, Settings};
use crate::architecture::Architecture;
use crate::setup::{self, Purpose};
use crate::{package, root, step};

/// The label of this command's runs (`skep_tests::runs`).
const LABEL: &str = "vagrant";
const LOCK: &str = "/run/skep-vagrant.lock";

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Leaves the machines running, also if a check fails.
    #[arg(long)]
    keep: bool,
    /// Only destroys the machines that --keep has left.
    #[arg(long, exclusive = true)]
    down: bool,
    /// Installs this Debian package instead of a new build.
    #[arg(long, value_name = "PACKAGE")]
    deb: Option<PathBuf>,
    /// Uses emulation and a box that is built here, even where KVM works.
    #[arg(long)]
    emulate: bool,
    /// The number of machines [default: SWARM_NODES, else 3, or 2 if they are emulated on fewer than 4 cores]
    #[arg(long, value_parser = parse_nodes)]
    nodes: Option<usize>,
}

/// # Errors
/// When the machines do not come up, or a check fails.
pub fn run(options: &Options) -> Result<()> {
    root::authorize("install missing packages and to run a private libvirtd")?;
    if options.down {
        root::elevate_without_nodes()?;
    } else if !root::is_root() {
        build_package(options)?;
        root::elevate()?;
    }
    let _lock = lock(Path::new(LOCK))?;
    // This also removes what a killed command has left.
    let run = Run::begin(LABEL)?;
    if options.down {
        return down(&run).and(run.remove());
    }
    let (host, settings) = match start_host(&run, options) {
        Ok(started) => started,
        Err(error) => return Err::<(), _>(error).and(run.remove()),
    };
    let result = step::timed("the testbed", || run_testbed(&host, &settings));
    if !(options.keep && host.has_machines()) {
        return result.and(run.remove());
    }
    run.keep()?;
    println!(
        "The machines keep running. Use them: {}{} ssh node1\nDestroy them: cargo xtask vagrant --down",
        root::sudo_prefix(),
        host::vagrant_path(&run)?.display()
    );
    result
}

/// Installs the tools, and returns the path of the package that the machines get.
fn build_package(options: &Options) -> Result<PathBuf> {
    let deb = options.deb.as_deref().map(check_package).transpose()?;
    setup::run_only(Purpose::VAGRANT, false)?;
    let built = base_box::dir()?.join("skep.deb");
    if deb.is_none() && !root::is_elevated() {
        fs::create_dir_all(base_box::dir()?)?;
        fs::copy(package::build(Architecture::NATIVE, false)?, &built).context("copy the package")?;
    }
    Ok(deb.unwrap_or(built))
}

/// Builds what the machines need, and starts libvirt.
fn start_host(run: &Run, options: &Options) -> Result<(Host, Settings)> {
    ensure!(
        Architecture::NATIVE == Architecture::Amd64,
        "the Vagrantfile needs an amd64 machine"
    );
    ensure!(
        kept_runs(run).is_empty(),
        "the machines of an earlier run are still there. Destroy them first: cargo xtask vagrant --down"
    );
    let nodes = match (options.nodes, std::env::var("SWARM_NODES")) {
        (None, Ok(text)) => Some(parse_nodes(&text).context("SWARM_NODES")?),
        (nodes, _) => nodes,
    };
    remove_old_disks(run)?;
    let package = build_package(options)?;
    let testbox = step::timed("build skep-testbox", testbox::build)?;
    let has_kvm = !options.emulate && has_kvm();
    let cores = std::thread::available_parallelism()?.get();
    let default_nodes = if has_kvm || cores >= 4 { 3 } else { 2 };
    let settings = Settings {
        base_box: step::timed("the box", || BaseBox::get(has_kvm))?,
        has_kvm,
        nodes: nodes.unwrap_or(default_nodes),
        package: std::path::absolute(package)?,
        testbox: std::path::absolute(testbox)?,
        outlives_command: options.keep,
    };
    let host = step::timed("start libvirt", || Host::start(run, &settings))?;
    Ok((host, settings))
}

fn run_testbed(host: &Host, settings: &Settings) -> Result<()> {
    let processor = if settings.has_kvm { "KVM" } else { "emulation" };
    step::timed(
        &format!("boot {} machines with {processor}", settings.nodes),
        || host.vagrant(&["up", "--no-provision", "--no-destroy-on-error"]),
    )
    .inspect_err(|_| {
        if host.has_machines() {
            let logs = host.qemu_logs().unwrap_or_else(|error| format!("{error:#}"));
            println!("{logs}");
        }
    })?;
    let guests = Guest::all(host, settings.nodes)?;
    let result = step::timed("provision", || provision(host, &guests, settings))
        .and_then(|()| checks::run(host, &guests));
    if result.is_err() && host.has_machines() {
        save_logs(&guests)?;
    }
    result?;
    if settings.outlives_command {
        return Ok(());
    }
    step::timed("destroy the machines", || host.destroy())
}

/// Runs the Vagrantfile's provisioners, and adds what the checks need: the newer kernel and the test images.
fn provision(host: &Host, guests: &[Guest], settings: &Settings) -> Result<()> {
    let images = std::path::absolute(images::archive(&settings.testbox)?)?;
    let load_images = |guest: &Guest| {
        guest.upload(&settings.testbox, "/usr/local/bin/skep-testbox")?;
        guest.upload(&images, "/tmp/images.tar")?;
        guest.docker_ok(&["load", "--input", "/tmp/images.tar"])?;
        Ok(())
    };
    // `vagrant up --provision` would run each provisioner twice, and `vagrant provision` one machine at a time.
    let run_provisioners = |guest: &Guest| host.vagrant(&["provision", &guest.name]);
    guest::on_all(guests, |guest| match settings.base_box {
        BaseBox::Built { .. } => {
            load_images(guest)?;
            // This machine reaches no registry.
            guest.docker_ok(&["tag", "skep-test", "traefik/whoami"])?;
            run_provisioners(guest)
        }
        BaseBox::Public => {
            if guest.name == guests[NEWER_MACHINE - 1].name {
                let install = format!("apt-get install --quiet --yes {NEWER_KERNEL}");
                guest.sh(&format!(
                    "apt-get update; DEBIAN_FRONTEND=noninteractive {install}"
                ))?;
                guest.reboot()?;
            }
            // The provisioners install Docker.
            run_provisioners(guest)?;
            load_images(guest)
        }
    })?;
    Ok(())
}

/// Saves the state and the journal of each machine, because the machines are destroyed next.
fn save_logs(guests: &[Guest]) -> Result<()> {
    let script = "exec 2>&1; timeout 60 skep status; timeout 60 docker service ps --no-trunc whoami_whoami peer; \
                  ip address; journalctl --no-pager";
    for guest in guests {
        let path = base_box::dir()?.join(format!("{}.log", guest.name));
        let text = guest.sh(script).unwrap_or_else(|error| format!("{error:#}"));
        package::write(&path, &text)?;
        println!("    the log of {}: {}", guest.name, path.display());
    }
    Ok(())
}

fn down(run: &Run) -> Result<()> {
    let kept = kept_runs(run);
    for directory in &kept {
        runs::remove(directory)?;
    }
    remove_old_disks(run)?;
    let what = if kept.is_empty() {
        "No machines were running."
    } else {
        "The machines are destroyed."
    };
    println!("{what}");
    Ok(())
}

/// Keeps a second command from rebuilding the box or destroying the machines of this one. The lock lasts
/// until the returned file is closed.
fn lock(path: &Path) -> Result<File> {
    let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            bail!("another `cargo xtask vagrant` is running. Wait for it, or interrupt it")
        }
        result => result.with_context(|| format!("lock {}", path.display()))?,
    }
    Ok(file)
}

/// The directories of all runs but `run`. They are kept ones, because this command has the lock.
fn kept_runs(run: &Run) -> Vec<PathBuf> {
    let mut directories = runs::list(LABEL);
    directories.retain(|directory| *directory != run.directory);
    directories
}

/// Removes the files of all runs. A reboot of this machine deletes the record of a run, but not its disks.
fn remove_old_disks(run: &Run) -> Result<()> {
    match run.data()?.parent().filter(|dir| dir.exists()) {
        Some(dir) => fs::remove_dir_all(dir).with_context(|| format!("remove {}", dir.display())),
        None => Ok(()),
    }
}

/// The checks need two machines, and the Vagrantfile allows nine.
fn parse_nodes(text: &str) -> Result<usize> {
    let nodes = text.parse().ok().filter(|nodes| (2..=9).contains(nodes));
    nodes.with_context(|| format!("{text:?} is not a number from 2 to 9"))
}

/// Returns the absolute path. Otherwise, a wrong file would fail only after the machines have booted.
fn check_package(path: &Path) -> Result<PathBuf> {
    let what = || format!("--deb {}", path.display());
    let path = path.canonicalize().with_context(what)?;
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.args(["--show", "--showformat=${Package} for ${Architecture}"]);
    let found = command::run(dpkg.arg(&path), host::TIMEOUT)?
        .ok()
        .with_context(what)?;
    ensure!(
        found == "skep for amd64",
        "{}: this is {found}, not skep for amd64",
        what()
    );
    Ok(path)
}

/// A sandbox can have /dev/kvm although its processor cannot run guests.
fn has_kvm() -> bool {
    let has_flag = |cpus: String| cpus.split_whitespace().any(|flag| flag == "vmx" || flag == "svm");
    fs::read_to_string("/proc/cpuinfo").is_ok_and(has_flag)
        && File::options().read(true).write(true).open("/dev/kvm").is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_command_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let _first = lock(&path).unwrap();
        let error = lock(&path).unwrap_err().to_string();
        assert!(error.contains("is running"), "{error}");
    }

    #[test]
    fn the_number_of_machines_is_checked() {
        let parsed = ["", "1", "2", "9", "10"].map(|text| parse_nodes(text).ok());
        assert_eq!(parsed, [None, None, Some(2), Some(9), None]);
    }

    #[test]
    #[ignore = "needs dpkg-deb"]
    fn only_skeps_package_for_amd64_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let control = dir.path().join("tree/DEBIAN/control");
        let deb = dir.path().join("my package.deb");
        let is_accepted = |name: &str, architecture: &str| {
            let fields = format!("Package: {name}\nArchitecture: {architecture}\n");
            package::write(
                &control,
                &(fields + "Version: 1\nMaintainer: a\nDescription: a\n"),
            )
            .unwrap();
            let mut dpkg = Command::new("dpkg-deb");
            dpkg.arg("--build").arg(dir.path().join("tree")).arg(&deb);
            command::run(&mut dpkg, host::TIMEOUT).unwrap().ok().unwrap();
            check_package(&deb).is_ok()
        };
        assert!(is_accepted("skep", "amd64"));
        assert!(!is_accepted("skep", "arm64") && !is_accepted("hello", "amd64"));
        assert!(check_package(&control).is_err() && check_package(dir.path()).is_err());
    }
}
