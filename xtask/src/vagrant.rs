//! `cargo xtask vagrant`: brings up the testbed in `vagrant/` with the real Vagrant, checks the swarm, and
//! destroys it.
//!
//! Each machine has a kernel and network interfaces of its own. So the checks cover what nodes in namespaces
//! cannot: different kernels in one swarm, kernel WireGuard, IPsec, bonds, VLANs and reboots.

mod base_box;
mod checks;
mod guest;
mod host;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use skep_tests::runs::{self, Run};
use skep_tests::swarm::Docker;
use skep_tests::{images, testbox};

use self::base_box::{BaseBox, NEWER_KERNEL, NEWER_MACHINE};
use self::guest::Guest;
use self::host::{Host, Settings};
use crate::architecture::Architecture;
use crate::setup::{self, Purpose, require_root};
use crate::{package, step};

/// The label of this command's runs (`skep_tests::runs`).
const LABEL: &str = "vagrant";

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
    /// The number of machines [default: 3, or 2 if they are emulated on fewer than 4 cores]
    #[arg(long, env = "SWARM_NODES", value_parser = clap::value_parser!(u8).range(2..=9))]
    nodes: Option<u8>,
}

/// # Errors
/// When the machines do not come up, or a check fails.
pub fn run(options: &Options) -> Result<()> {
    require_root("a private libvirtd")?;
    if options.down {
        return down();
    }
    ensure!(
        Architecture::NATIVE == Architecture::Amd64,
        "the Vagrantfile needs an amd64 machine"
    );
    ensure!(
        runs::list(LABEL).is_empty(),
        "the machines of an earlier run are still there. Destroy them first: cargo xtask vagrant --down"
    );
    let deb = options.deb.as_deref().map(existing_file).transpose()?;
    setup::run_only(Purpose::VAGRANT, false)?;
    let package = deb.map_or_else(|| package::build(Architecture::NATIVE, false), Ok)?;
    let testbox = step::timed("build skep-testbox", testbox::build)?;
    let has_kvm = !options.emulate && has_kvm();
    let cores = std::thread::available_parallelism()?.get();
    let default_nodes = if has_kvm || cores >= 4 { 3 } else { 2 };
    let settings = Settings {
        base_box: step::timed("the box", || BaseBox::get(has_kvm))?,
        has_kvm,
        nodes: options.nodes.unwrap_or(default_nodes).into(),
        package: std::path::absolute(package)?,
        testbox: std::path::absolute(testbox)?,
        outlives_command: options.keep,
    };
    let run = Run::begin(LABEL)?;
    let result = step::timed("the testbed", || run_testbed(&run, &settings));
    if !options.keep {
        return result.and(run.remove());
    }
    run.keep()?;
    println!(
        "The machines keep running. Use them: {} ssh node1\nDestroy them: cargo xtask vagrant --down",
        host::vagrant_path(&run)?.display()
    );
    result
}

fn run_testbed(run: &Run, settings: &Settings) -> Result<()> {
    let host = step::timed("start libvirt", || Host::start(run, settings))?;
    let processor = if settings.has_kvm { "KVM" } else { "emulation" };
    step::timed(
        &format!("boot {} machines with {processor}", settings.nodes),
        || host.vagrant(&["up", "--no-provision", "--no-destroy-on-error"]),
    )
    .inspect_err(|_| {
        println!(
            "{}",
            host.qemu_logs().unwrap_or_else(|error| format!("{error:#}"))
        )
    })?;
    let guests = Guest::all(&host, settings.nodes)?;
    let result = step::timed("provision", || provision(&host, &guests, settings))
        .and_then(|()| checks::run(&host, &guests));
    if result.is_err() {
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

fn down() -> Result<()> {
    let runs = runs::list(LABEL);
    for run in &runs {
        runs::remove(run)?;
    }
    let what = if runs.is_empty() {
        "No machines were running."
    } else {
        "The machines are destroyed."
    };
    println!("{what}");
    Ok(())
}

fn existing_file(path: &Path) -> Result<PathBuf> {
    path.canonicalize()
        .with_context(|| format!("--deb {}", path.display()))
}

/// A sandbox can have /dev/kvm although its processor cannot run guests.
fn has_kvm() -> bool {
    let has_flag = |cpus: String| cpus.split_whitespace().any(|flag| flag == "vmx" || flag == "svm");
    fs::read_to_string("/proc/cpuinfo").is_ok_and(has_flag)
        && File::options().read(true).write(true).open("/dev/kvm").is_ok()
}
