//! Installs Debian packages, and keeps their daemons from starting.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::prerequisites::Prerequisite;
use super::programs::in_path;
use crate::step;

const POLICY_PATH: &str = "/usr/sbin/policy-rc.d";
/// Packages that would start a daemon at each boot. Each entry has the package, a program that shows that it
/// is already installed, and its units.
const DAEMONS: [(&str, &str, &[&str]); 9] = [
    (
        "docker.io",
        "dockerd",
        &["docker.service", "docker.socket", "containerd.service"],
    ),
    ("bind9", "named", &["named.service"]),
    ("bird2", "bird", &["bird.service"]),
    ("firewalld", "firewalld", &["firewalld.service"]),
    ("haproxy", "haproxy", &["haproxy.service"]),
    ("nginx", "nginx", &["nginx.service"]),
    ("caddy", "caddy", &["caddy.service"]),
    ("postgresql", "pg_ctlcluster", &["postgresql.service"]),
    ("unbound", "unbound", &["unbound.service"]),
];

pub fn refresh_package_lists() -> Result<()> {
    if !in_path("apt-get") {
        bail!("this machine has no apt-get: install what is missing by hand (see above)");
    }
    step::run_quiet("refresh the package lists", apt().arg("update"))
}

pub fn install_packages(missing: &[&Prerequisite]) -> Result<()> {
    let packages: Vec<&str> = missing
        .iter()
        .flat_map(|need| need.packages().iter().copied())
        .collect();
    if packages.is_empty() {
        return Ok(());
    }
    let _no_start = NoStartGuard::new()?;
    let new = DAEMONS
        .iter()
        .filter(|(package, program, _)| packages.contains(package) && !in_path(program));
    let units: Vec<&str> = new.flat_map(|(_, _, units)| units.iter().copied()).collect();
    step::run_quiet(
        "install packages",
        apt()
            .args(["install", "--yes", "--no-install-recommends"])
            .args(&packages),
    )?;
    if !units.is_empty() && Path::new("/run/systemd/system").exists() {
        // Tests start their own daemons. The user did not ask for a daemon that starts at the next boot.
        step::run_quiet(
            "disable the new daemons",
            Command::new("systemctl").args(["disable", "--now"]).args(units),
        )?;
    }
    Ok(())
}

fn apt() -> Command {
    let mut command = Command::new("apt-get");
    command
        .args(["--quiet", "-o", "DPkg::Lock::Timeout=300"])
        .env("DEBIAN_FRONTEND", "noninteractive");
    command
}

/// While this guard exists, newly installed packages start no daemons (invoke-rc.d(8)).
struct NoStartGuard {
    created: bool,
}

impl NoStartGuard {
    fn new() -> Result<Self> {
        use std::os::unix::fs::PermissionsExt;
        if Path::new(POLICY_PATH).exists() {
            return Ok(Self { created: false });
        }
        fs::write(POLICY_PATH, "#!/bin/sh\nexit 101\n").with_context(|| format!("write {POLICY_PATH}"))?;
        fs::set_permissions(POLICY_PATH, fs::Permissions::from_mode(0o755))?;
        Ok(Self { created: true })
    }
}

impl Drop for NoStartGuard {
    fn drop(&mut self) {
        if self.created
            && let Err(error) = fs::remove_file(POLICY_PATH)
        {
            eprintln!("remove {POLICY_PATH} by hand: {error}");
        }
    }
}
