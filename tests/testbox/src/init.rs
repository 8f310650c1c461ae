//! `skep-testbox init`: the first process of a test node. It gives the node its own `/run`, `/sys`, files and
//! host name. Killing this process ends everything in the node.
//!
//! Its standard input is a pipe from the test harness (the *life line*). When the harness dies for any
//! reason, the pipe closes and the node ends. A node that should outlive the harness gets /dev/null and
//! `--detached` instead.

use std::fs;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::wait::wait;

use crate::arguments::Arguments;

/// The new /run and /sys are assembled here before they replace the old ones. The file system here is private
/// to this mount namespace.
const STAGING_DIR: &str = "/mnt";

/// Runs as process 1 of new mount, network, UTS and PID namespaces.
pub fn init(arguments: &Arguments<'_>) -> Result<(), String> {
    // Reads this process's host PID while /proc is still the host's.
    let outside_pid = fs::read_link("/proc/self").map_err(|error| format!("/proc/self: {error}"))?;
    let name = arguments.value("--name").ok_or("init: --name is missing")?;
    // The pipe stays open until this process dies, and no other process has it.
    let _cable = arguments.value("--cable").map(open_liveness_pipe).transpose()?;
    attach("proc", "/proc", "proc")?;
    if let Some(run) = arguments.value("--run") {
        new_sys()?;
        let resolver = Path::new("/etc/resolv.conf");
        // The path may lead through a linked directory, as with resolvconf. The new /run breaks that link.
        let target = resolver.canonicalize();
        new_run(Path::new(run))?;
        for link in target.as_deref().into_iter().chain([resolver]) {
            create_link_target(link)?;
        }
    }
    for pair in arguments.values("--bind") {
        let (from, to) = pair
            .split_once(':')
            .ok_or_else(|| format!("--bind {pair}: no colon"))?;
        bind(from, to)?;
    }
    write("/proc/sys/kernel/hostname", name)?;
    // dockerd sets the FORWARD policy to DROP only where it finds forwarding off, as on most machines.
    write("/proc/sys/net/ipv4/ip_forward", "0")?;
    // Disables the rate limit of ICMP rejections. Otherwise, programs that send several requests to a closed
    // port at once would wait for their timeout.
    write("/proc/sys/net/ipv4/icmp_ratelimit", "0")?;
    if arguments.value("--detached").is_none() {
        std::thread::spawn(die_with_the_harness);
    }
    println!("{}", outside_pid.display());
    loop {
        match wait() {
            Ok(_) | Err(Errno::EINTR) => {}
            // No child exists now, but processes enter this namespace from outside and leave orphans.
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Opens the named pipe whose closing shows the switch that this node has died. It is opened for reading and
/// writing, because the reader may not exist yet.
fn open_liveness_pipe(path: &str) -> Result<fs::File, String> {
    let both = fs::OpenOptions::new().read(true).write(true).open(path);
    both.map_err(|error| format!("{path}: {error}"))
}

fn die_with_the_harness() {
    let mut byte = [0];
    loop {
        match std::io::stdin().read(&mut byte) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => std::process::exit(0),
            Ok(_) => {}
        }
    }
}

fn write(path: &str, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("write {path}: {error}"))
}

fn attach(kind: &str, path: &str, name: &str) -> Result<(), String> {
    mount(Some(name), path, Some(kind), MsFlags::empty(), None::<&str>)
        .map_err(|error| format!("mount {kind} on {path}: {error}"))
}

fn bind(from: &str, to: &str) -> Result<(), String> {
    mount(
        Some(from),
        to,
        None::<&str>,
        MsFlags::MS_BIND | MsFlags::MS_REC,
        None::<&str>,
    )
    .map_err(|error| format!("bind {from} to {to}: {error}"))
}

fn make_directory(path: &Path) -> Result<(), String> {
    fs::create_dir_all(path).map_err(|error| format!("create {}: {error}", path.display()))
}

/// Moves the staged mount to `path`, which frees the staging directory.
fn replace(path: &str) -> Result<(), String> {
    bind(STAGING_DIR, path)?;
    umount2(STAGING_DIR, MntFlags::MNT_DETACH).map_err(|error| format!("unmount {STAGING_DIR}: {error}"))
}

/// A /sys that shows this network namespace's interfaces, with the machine's cgroups and a bpffs of
/// the node's own.
fn new_sys() -> Result<(), String> {
    attach("sysfs", STAGING_DIR, "sysfs")?;
    bind("/sys/fs/cgroup", &format!("{STAGING_DIR}/fs/cgroup"))?;
    attach("bpf", &format!("{STAGING_DIR}/fs/bpf"), "bpf")?;
    replace("/sys")
}

/// An empty /run, with the node's directory of the run (seen from outside as well) as /run/skep.
fn new_run(run: &Path) -> Result<(), String> {
    attach("tmpfs", STAGING_DIR, "tmpfs")?;
    let staging = Path::new(STAGING_DIR);
    for directory in ["skep", "lock", "docker/plugins"] {
        make_directory(&staging.join(directory))?;
    }
    bind(&run.display().to_string(), &format!("{STAGING_DIR}/skep"))?;
    replace("/run")
}

/// Creates an empty file if `link` leads into the new /run, as resolv.conf does with systemd-resolved.
fn create_link_target(link: &Path) -> Result<(), String> {
    /// The kernel's limit (path_resolution(7)).
    const MAX_LINKS: usize = 40;
    let follow = |path: &PathBuf| Some(path.parent()?.join(fs::read_link(path).ok()?));
    let links = std::iter::successors(Some(link.into()), follow);
    let target = links.take(MAX_LINKS).last().unwrap_or_default();
    let existing = target.ancestors().find_map(|path| path.canonicalize().ok());
    if let Some(directory) = target.parent()
        && existing.is_some_and(|path| path.starts_with("/run"))
    {
        make_directory(directory)?;
        write(&target.to_string_lossy(), "")?;
    }
    Ok(())
}
