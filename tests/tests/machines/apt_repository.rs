//! Installs Skep from a signed apt repository, with the commands in docs/guides/install.md. apt must refuse a
//! changed package.
//!
//! `SKEP_REPOSITORY` names the directory. `cargo xtask test machines` makes one, and the directory
//! `repository/` of a release works, too.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use skep_tests::{Machine, command, until};

use super::DEFAULT_TIMEOUT;

/// The page that users follow.
const PAGE: &str = include_str!("../../../docs/guides/install.md");
const URL: &str = "http://127.0.0.1:8099";

/// The machine cannot reach Debian's mirror, and nobody answers apt's questions. Python comes with firewalld.
const SERVE: &str = "tar --extract --file /root/repository.tar --directory /srv
rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
echo 'APT::Get::Assume-Yes true;' >/etc/apt/apt.conf.d/yes
systemd-run --quiet --unit repository python3 -m http.server --bind 127.0.0.1 --directory /srv 8099";

/// Inverts the lowest bit in the middle of each package. A second run undoes that.
const FLIP: &str = "import glob
for name in glob.glob('/srv/apt/pool/*.deb'):
    with open(name, 'r+b') as file:
        content = file.read()
        middle = file.seek(len(content) // 2)
        file.write(bytes([content[middle] ^ 1]))";

/// Returns what apt and the package said during the installation.
pub fn refuse_a_changed_package_and_install(machine: &Machine) -> Result<String> {
    serve(machine)?;
    let commands = commands()?;
    machine.run(&["python3", "-c", FLIP])?.ok()?;
    let refused = machine.run(&["sh", "-ec", &commands])?;
    ensure!(
        !refused.success() && refused.stderr.contains("Hash Sum mismatch"),
        "apt did not refuse a changed package: {refused}"
    );
    machine.sh("test ! -e /usr/bin/skep")?;
    machine.run(&["python3", "-c", FLIP])?.ok()?;
    let output = machine.sh(&commands)?;
    machine.sh("systemctl stop repository")?;
    Ok(output)
}

fn serve(machine: &Machine) -> Result<()> {
    let dir = std::env::var_os("SKEP_REPOSITORY").context("SKEP_REPOSITORY names no directory")?;
    let archive = tempfile::NamedTempFile::new()?;
    let mut tar = Command::new("tar");
    tar.args(["--create", "--file"]).arg(archive.path());
    tar.arg("--directory").arg(dir).args(["apt", "skep.asc"]);
    command::run(&mut tar, DEFAULT_TIMEOUT)?.ok()?;
    machine.put(archive.path(), "/root/repository.tar")?;
    machine.sh(SERVE)?;
    until("the web server", DEFAULT_TIMEOUT, || {
        machine.sh(&format!("curl -fsS {URL}/skep.asc")).map(Some)
    })?;
    Ok(())
}

/// The first block of commands on the page, with the URL of the test's repository.
fn commands() -> Result<String> {
    let lines = PAGE.lines().map(|line| line.strip_prefix("    # "));
    let block: Vec<&str> = lines.skip_while(Option::is_none).map_while(|line| line).collect();
    ensure!(
        block.last() == Some(&"apt install skep"),
        "docs/guides/install.md begins with other commands: {block:?}"
    );
    let key = block[0]
        .split(' ')
        .find_map(|word| word.strip_suffix("/skep.asc"));
    let published = key.context("the first command in docs/guides/install.md downloads no key")?;
    Ok(block.join("\n").replace(published, URL))
}
