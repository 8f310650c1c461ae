//! The host of the machines: namespaces with a libvirtd of their own, in which Vagrant and the client run.
//!
//! libvirt's configuration, state, bridges and firewall rules exist only in these namespaces. Killing their
//! first process ends the machines too.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::command::{self, describe, quote};
use skep_tests::namespaces::Namespaces;
use skep_tests::runs::{Process, Run};
use skep_tests::{Client, until, workspace};

use super::base_box::BaseBox;
use crate::package::write;
use crate::step;

/// Only ends a step that hangs. In an emulated machine, a container needs up to a minute to start.
pub const TIMEOUT: Duration = Duration::from_secs(900);
const LIBVIRT_DIRS: [&str; 4] = [
    "/etc/libvirt",
    "/var/lib/libvirt",
    "/var/log/libvirt",
    "/var/cache/libvirt",
];
/// libvirtd must not change the owners of files, or the machine's cgroups.
const QEMU_CONF: &str = r#"user = "root"
group = "root"
security_driver = "none"
dynamic_ownership = 0
remember_owner = 0
cgroup_controllers = []
namespaces = []
"#;
const LIBVIRTD_CONF: &str = "auth_unix_rw = \"none\"\n";
/// libvirtd looks up its default user and group even if it does not use them. Only the package that would
/// start libvirtd on this machine creates them.
const LIBVIRT_ACCOUNTS: [(&str, &str); 2] = [
    ("/etc/passwd", "libvirt-qemu:x:64055:64055::/:/bin/false\n"),
    ("/etc/group", "libvirt-qemu:x:64055:\n"),
];
/// The address at which slirp4netns forwards DNS queries.
const UPLINK_NAME_SERVER: &str = "10.0.2.3";

pub struct Settings {
    pub base_box: BaseBox,
    pub has_kvm: bool,
    pub nodes: usize,
    /// An absolute path, like `testbox`.
    pub package: PathBuf,
    pub testbox: PathBuf,
    pub outlives_command: bool,
}

pub struct Host {
    /// Has an address in the machines' private network, as soon as they run.
    pub client: Client,
    /// The directory for the files of this run.
    pub dir: PathBuf,
    vagrant: PathBuf,
}

/// The path of the script that runs Vagrant in the namespaces of `run`.
pub fn vagrant_path(run: &Run) -> Result<PathBuf> {
    Ok(run.data()?.join("vagrant"))
}

impl Host {
    pub fn start(run: &Run, settings: &Settings) -> Result<Self> {
        let dir = run.data()?;
        let mut arguments = vec!["--run".to_string(), run.directory.display().to_string()];
        for path in private_files(run, &dir)? {
            arguments.extend(["--bind".to_string(), format!("{}{path}:{path}", dir.display())]);
        }
        let space = Namespaces::start(&settings.testbox, "host", &arguments, settings.outlives_command)?;
        run.add_process(space.init())?;
        if matches!(settings.base_box, BaseBox::Public) {
            run.add_process(start_uplink(&space)?)?;
        }
        write(
            &settings.base_box.home()?.join("Vagrantfile"),
            &provider_options(settings)?,
        )?;
        let vagrant = vagrant_path(run)?;
        write(&vagrant, &vagrant_script(&space, &dir, settings)?)?;
        fs::set_permissions(&vagrant, fs::Permissions::from_mode(0o755))?;
        let host = Self {
            client: Client::new(space, settings.testbox.clone()),
            dir,
            vagrant,
        };
        let script = "ip link set lo up && virtlogd --daemon && libvirtd --daemon";
        host.client.exec(&["sh", "-c", script])?.ok()?;
        until("libvirtd", TIMEOUT, || host.virsh(&["list"]).map(Some))?;
        Ok(host)
    }

    /// Whether libvirt has a machine, running or not. False after Ctrl-C, which kills libvirtd.
    pub fn has_machines(&self) -> bool {
        self.machines().is_ok_and(|names| !names.is_empty())
    }

    fn machines(&self) -> Result<String> {
        self.virsh(&["list", "--all", "--name"])
    }

    /// Returns the logs of libvirt's qemu processes.
    pub fn qemu_logs(&self) -> Result<String> {
        let script = "tail --lines 50 /var/log/libvirt/qemu/*.log";
        self.client.exec(&["sh", "-c", script])?.ok()
    }

    /// Runs Vagrant, and shows its progress.
    pub fn vagrant(&self, arguments: &[&str]) -> Result<()> {
        let what = format!("vagrant {}", arguments.join(" "));
        step::run_quiet(&what, Command::new(&self.vagrant).args(arguments))
    }

    /// Returns the configuration for `ssh -F`.
    pub fn ssh_config(&self) -> Result<String> {
        command::run(Command::new(&self.vagrant).arg("ssh-config"), TIMEOUT)?.ok()
    }

    pub fn virsh(&self, arguments: &[&str]) -> Result<String> {
        let virsh = ["virsh", "--connect", "qemu:///system"];
        self.client.exec(&[&virsh, arguments].concat())?.ok()
    }

    pub fn destroy(&self) -> Result<()> {
        self.vagrant(&["destroy", "--force"])?;
        let left = self.machines()?;
        ensure!(left.is_empty(), "vagrant destroy has left {left}");
        Ok(())
    }
}

/// Creates the replacements for the machine's files below `dir`. Returns the paths that they replace.
fn private_files(run: &Run, dir: &Path) -> Result<Vec<&'static str>> {
    let private = |path: &str| dir.join(path.trim_start_matches('/'));
    for path in LIBVIRT_DIRS {
        run.mount_point(Path::new(path))?;
        fs::create_dir_all(private(path)).with_context(|| format!("make a private {path}"))?;
    }
    write(&private("/etc/libvirt/qemu.conf"), QEMU_CONF)?;
    write(&private("/etc/libvirt/libvirtd.conf"), LIBVIRTD_CONF)?;
    for (path, entry) in LIBVIRT_ACCOUNTS {
        let text = fs::read_to_string(path).with_context(|| format!("read {path}"))?;
        write(&private(path), &(text + entry))?;
    }
    Ok([&LIBVIRT_DIRS[..], &LIBVIRT_ACCOUNTS.map(|(path, _)| path)].concat())
}

/// Connects the namespaces to the internet through a user-space network stack, which changes nothing in the
/// machine's own network.
fn start_uplink(space: &Namespaces) -> Result<Process> {
    let script = format!(
        "echo nameserver {UPLINK_NAME_SERVER} >/run/resolv.conf; mount --bind /run/resolv.conf /etc/resolv.conf"
    );
    command::run(space.command("sh").args(["-ec", &script]), TIMEOUT)?.ok()?;
    let mut slirp = Command::new("slirp4netns");
    slirp.args([
        "--configure",
        "--disable-host-loopback",
        &space.init().pid.to_string(),
        "uplink",
    ]);
    slirp
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let child = slirp.process_group(0).spawn().context("start slirp4netns")?;
    Process::from_pid(child.id().try_into()?)
}

/// The Vagrantfile in `VAGRANT_HOME`, which Vagrant merges with the project's.
fn provider_options(settings: &Settings) -> Result<String> {
    let processor = match settings.has_kvm {
        true => r#"m.driver = "kvm""#,
        false => r#"m.driver = "qemu"; m.cpu_mode = "custom"; m.cpu_model = "qemu64""#,
    };
    let mut text = format!(
        r#"Vagrant.configure("2") do |config|
  config.vm.boot_timeout = {0}
  config.vm.graceful_halt_timeout = {0}
  config.vm.box_check_update = false
  config.ssh.insert_key = false
  config.vm.provider(:libvirt) {{ |m| m.default_prefix = ""; {processor} }}
"#,
        TIMEOUT.as_secs()
    );
    for number in 1..=settings.nodes {
        let options = settings.base_box.machine_options(number)?;
        text += &format!("  config.vm.define \"node{number}\" do |node|\n{options}  end\n");
    }
    Ok(text + "end\n")
}

fn vagrant_script(space: &Namespaces, dir: &Path, settings: &Settings) -> Result<String> {
    let path = |path: &Path| path.display().to_string();
    let mut variables = vec![
        ("VAGRANT_CWD", path(&workspace().join("vagrant"))),
        ("VAGRANT_HOME", path(&settings.base_box.home()?)),
        ("VAGRANT_DOTFILE_PATH", path(&dir.join("dotfiles"))),
        ("VAGRANT_DEFAULT_PROVIDER", "libvirt".to_string()),
        ("VAGRANT_CHECKPOINT_DISABLE", "1".to_string()),
        ("LIBVIRT_DEFAULT_URI", "qemu:///system".to_string()),
        ("SWARM_PACKAGE", path(&settings.package)),
        ("SWARM_NODES", settings.nodes.to_string()),
    ];
    if !settings.has_kvm {
        let defaults = [("SWARM_CPUS", 1), ("SWARM_TIMEOUT", TIMEOUT.as_secs())];
        variables.extend(defaults.map(|(name, value)| (name, value.to_string())));
    }
    // The user's values come last, so that they win. Without them, `vagrant reload` from another shell would
    // resize a kept machine.
    for name in ["SWARM_CPUS", "SWARM_MEMORY", "SWARM_TIMEOUT"] {
        variables.extend(std::env::var(name).ok().map(|value| (name, value)));
    }
    let exports = variables
        .iter()
        .map(|(name, value)| format!("export {name}={}\n", quote(value)));
    Ok(format!(
        "#!/bin/sh\n{}exec {} \"$@\"\n",
        exports.collect::<String>(),
        describe(&space.command("vagrant"))
    ))
}
