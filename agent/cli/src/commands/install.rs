//! `skep install`: installs the programs that cargo has built as a service of this host. It lays out the files of
//! the package's archive, and runs the archive's `install.sh`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use skep_process::installed::Program;

use super::man_pages;

/// Lists each file of `packaging/` with its directory in the archive.
macro_rules! packaged {
    ($($directory:literal: [$($file:literal),*],)*) => {
        &[$($(($directory, $file, include_str!(concat!("../../../../packaging/", $file))),)*)*]
    };
}

const FILES: &[(&str, &str, &str)] = packaged! {
    "": ["install.sh"],
    "scripts": ["scripts/preinst", "scripts/postinst", "scripts/prerm", "scripts/postrm"],
    "files/etc/skep": ["skep.toml"],
    "files/usr/lib/systemd/system": ["skep.service", "skep-docker.service", "skep-docker.socket"],
    "files/usr/lib/systemd/system": ["skep-backup.service", "skep-backup.timer"],
    "files/usr/lib/systemd/system/docker.service.d": ["docker.service.d/skep.conf"],
    "files/usr/share/skep": ["docker.service.d/hold-connections", "docker.service.d/order-forward-chain"],
    "files/usr/share/skep": ["skep.example.toml"],
    "files/usr/share/skep/fail2ban": ["fail2ban/skep.conf"],
    "files/usr/share/skep/grafana": ["grafana/skep-nodes.json", "grafana/skep-services.json"],
    "files/usr/share/skep/hooks": ["hooks/aws", "hooks/hetzner"],
    "files/usr/share/skep/prometheus": ["prometheus/skep.rules.yml"],
};

/// Stands in for the manual, to which some messages refer.
const README: &str =
    "`skep install` does not install the manual. It is in the directory `docs/` of Skep's repository.\n";

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Remove Skep, but keep its settings and the state of this node
    #[arg(long)]
    remove: bool,
    /// Remove Skep with its settings and state; the node leaves its swarm
    #[arg(long, conflicts_with = "remove")]
    purge: bool,
}

/// # Errors
/// Fails without root, if a program is missing or has another version, or if `install.sh` fails.
pub fn run(options: &Options, command: &clap::Command) -> Result<()> {
    // Programs cannot run from `/tmp` on every host.
    let archive = tempfile::Builder::new()
        .prefix(".skep-install")
        .tempdir_in("/usr/lib");
    let archive = archive.context("only root can install Skep")?;
    let archive = archive.path();
    for (directory, file, text) in FILES {
        let name = Path::new(file).file_name().unwrap_or_default();
        put(&archive.join(directory).join(name), text.as_bytes())?;
    }
    let mut script = Command::new(archive.join("install.sh"));
    match (options.remove, options.purge) {
        (true, _) => script.arg("--remove"),
        (_, true) => script.arg("--purge"),
        _ => {
            add_programs(&archive.join("files/usr"), command)?;
            &mut script
        }
    };
    let status = script.status().context("start install.sh")?;
    ensure!(status.success(), "install.sh failed ({status})");
    Ok(())
}

fn add_programs(usr: &Path, command: &clap::Command) -> Result<()> {
    skep_ebpf_loader::check_programs()?;
    put(
        &usr.join("bin/skep"),
        &fs::read("/proc/self/exe").context("read this program")?,
    )?;
    for program in Program::ALL {
        let advice = "nothing was changed: install all four programs with one `cargo install`";
        let opened = program.open().context(advice)?;
        let bytes = fs::read(opened.link()).with_context(|| format!("read {}", opened.path().display()))?;
        put(&usr.join("lib/skep").join(program.name()), &bytes)?;
    }
    put(&usr.join("share/doc/skep/README.md"), README.as_bytes())?;
    man_pages::run(command, &usr.join("share"))
}

/// Writes a file that all users can read. Scripts and programs are executable.
fn put(path: &Path, bytes: &[u8]) -> Result<()> {
    let is_program = bytes.starts_with(b"#!") || bytes.starts_with(b"\x7fELF");
    let write = || {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        fs::write(path, bytes)?;
        fs::set_permissions(
            path,
            Permissions::from_mode(if is_program { 0o755 } else { 0o644 }),
        )
    };
    write().with_context(|| format!("write {}", path.display()))
}
