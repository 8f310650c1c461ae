//! Lists the third-party tools of the tests with their versions (Docker's Python SDK, Ansible, dockerode,
//! schemathesis, playwright), and installs them for `cargo xtask setup`.
//!
//! The tools go into the target directory. They need only Python and Node from the machine.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::{command, target_dir};

/// Packages from PyPI. The `ansible` package is used only for its collections, so that Galaxy is not needed.
const PYTHON_PACKAGES: [&str; 4] = [
    "docker==7.1.0",
    "requests==2.32.3",
    "schemathesis==4.32.5",
    "ansible-core==2.16.14",
];
const ANSIBLE: &str = "ansible==9.13.0";
/// Packages from npm: a Docker API client, a browser driver, and an accessibility checker.
const NPM_PACKAGES: [&str; 3] = ["dockerode@5.0.1", "playwright-core@1.66.1", "axe-core@4.14.2"];
const COLLECTIONS: [&str; 2] = ["docker", "library_inventory_filtering_v1"];

const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

fn directory() -> PathBuf {
    target_dir().join("clients")
}

/// The Python that has the Docker SDK and Ansible.
pub fn python() -> PathBuf {
    directory().join("python/bin/python")
}

pub fn ansible_playbook() -> PathBuf {
    directory().join("python/bin/ansible-playbook")
}

/// Traefik from conda-forge. Unlike the other tools, it needs micromamba.
pub fn traefik() -> PathBuf {
    target_dir().join("traefik/bin/traefik")
}

/// For `ANSIBLE_COLLECTIONS_PATH`.
pub fn collections() -> PathBuf {
    directory().join("collections")
}

/// For `NODE_PATH`.
pub fn node_modules() -> PathBuf {
    directory().join("node/node_modules")
}

/// Returns the versions of a complete installation.
fn versions() -> String {
    format!(
        "{} {ANSIBLE} {}\n",
        PYTHON_PACKAGES.join(" "),
        NPM_PACKAGES.join(" ")
    )
}

pub fn are_installed() -> bool {
    fs::read_to_string(directory().join("versions")).is_ok_and(|text| text == versions())
}

/// Fails with instructions if the tools are not installed.
pub fn require() -> Result<()> {
    if !are_installed() {
        bail!("the clients are not installed: run `cargo xtask setup`");
    }
    Ok(())
}

/// Reinstalls all tools. Takes about a minute.
pub fn install() -> Result<()> {
    let directory = directory();
    if directory.exists() {
        fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))?;
    }
    let node = directory.join("node");
    fs::create_dir_all(&node).with_context(|| format!("make {}", node.display()))?;
    let venv = directory.join("python");
    // Prefers Debian's Python, because another one in PATH may lack ensurepip.
    let system = ["/usr/bin/python3", "python3"]
        .into_iter()
        .find(|python| run(Command::new(python).args(["-c", "import venv, ensurepip"])).is_ok())
        .context("no Python with venv: package python3-venv")?;
    run(Command::new(system).args(["-m", "venv"]).arg(&venv))?;
    run(pip().arg("install").args(PYTHON_PACKAGES))?;
    let download = directory.join("download");
    run(pip()
        .args(["download", "--no-deps", "--dest"])
        .arg(&download)
        .arg(ANSIBLE))?;
    let script = "import sys, zipfile
wheel = zipfile.ZipFile(sys.argv[1])
roots = tuple('ansible_collections/community/%s/' % name for name in sys.argv[3:])
wheel.extractall(sys.argv[2], [name for name in wheel.namelist() if name.startswith(roots)])";
    let wheel = fs::read_dir(&download)?
        .next()
        .context("pip downloaded nothing")??
        .path();
    run(Command::new(python())
        .args(["-c", script])
        .arg(wheel)
        .arg(collections())
        .args(COLLECTIONS))?;
    fs::remove_dir_all(&download).with_context(|| format!("remove {}", download.display()))?;
    fs::write(node.join("package.json"), "{}\n").context("write package.json")?;
    run(Command::new("npm")
        .args([
            "install",
            "--no-audit",
            "--no-fund",
            "--ignore-scripts",
            "--prefix",
        ])
        .arg(&node)
        .args(NPM_PACKAGES))?;
    fs::write(directory.join("versions"), versions()).context("note the versions")
}

fn pip() -> Command {
    let mut command = Command::new(python());
    command.args(["-m", "pip", "--quiet", "--disable-pip-version-check"]);
    command
}

fn run(command: &mut Command) -> Result<()> {
    command::run(command, INSTALL_TIMEOUT)?.ok()?;
    Ok(())
}
