//! Checks the privileges and kernel features that nodes need, and that no package can provide.
//!
//! Each feature is tried, so it may be a module or built in.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::command;

use crate::setup::{self, Purpose};
use crate::{prebuild, root};

const MIN_KERNEL: (u32, u32) = (6, 1);
const NEEDS_PRIVILEGES: &str = "A container must be privileged, and not in a user namespace";
const NEEDS_MODULES: &str = "Install the kernel's modules, or reboot if the kernel was upgraded";

/// Something that the machine must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirement {
    name: &'static str,
    /// A shell script that succeeds in new namespaces if the requirement is met.
    probe: &'static str,
    advice: &'static str,
    /// The script uses programs of [`Purpose::Nodes`].
    needs_setup: bool,
}

pub const NAMESPACES: Requirement = Requirement {
    name: "create network, mount and PID namespaces",
    probe: "true",
    advice: NEEDS_PRIVILEGES,
    needs_setup: false,
};
/// Root of a user namespace cannot mount a bpffs, and cannot load programs either.
const BPF: Requirement = Requirement {
    name: "use eBPF",
    probe: "mount -t bpf bpf /tmp",
    advice: NEEDS_PRIVILEGES,
    needs_setup: false,
};
const CGROUPS: Requirement = Requirement {
    name: "write to a cgroup2 hierarchy",
    probe: "findmnt --types cgroup2 --options rw || { echo none is mounted for writing >&2; false; }",
    advice: NEEDS_PRIVILEGES,
    needs_setup: false,
};
const OVERLAYS: Requirement = Requirement {
    name: "mount overlays in /var/lib, as Docker does",
    probe: r#"dir=$(mktemp -d /var/lib/skep-probe.XXXXXX); trap 'rm -r "$dir"' EXIT; cd "$dir"; mkdir a b c
        mount -t overlay -o lowerdir=a,upperdir=b,workdir=c overlay /tmp; umount /tmp"#,
    advice: "/var/lib needs a file system such as ext4. In a container, make it a volume",
    needs_setup: false,
};
const LINKS: Requirement = Requirement {
    name: "create veth, bridge and VXLAN interfaces",
    probe: "ip link add type veth; ip link add type bridge; ip link add type vxlan external dstport 4789",
    advice: NEEDS_MODULES,
    needs_setup: true,
};
const NAT: Requirement = Requirement {
    name: "use NAT in nftables and iptables",
    probe: "nft 'add table inet t; add chain inet t c { type nat hook postrouting priority 0; masquerade; }'
        iptables --wait -t nat -A POSTROUTING -m addrtype --src-type LOCAL -j MASQUERADE",
    advice: NEEDS_MODULES,
    needs_setup: true,
};
pub const LOOP_DEVICES: Requirement = Requirement {
    name: "use loop devices",
    probe: "losetup --find",
    advice: NEEDS_MODULES,
    needs_setup: false,
};
/// The requirements of test nodes.
pub const NODES: &[Requirement] = &[NAMESPACES, BPF, CGROUPS, OVERLAYS, LINKS, NAT];

/// Asks for root, and tries each requirement. Installs the packages of the nodes, if a probe needs them. With
/// `should_prebuild`, first starts to compile the agent's dependencies in the background.
///
/// # Errors
/// Names the first requirement that is not met.
pub fn check(requirements: &[Requirement], should_prebuild: bool) -> Result<()> {
    if requirements.is_empty() || root::is_elevated() {
        return Ok(());
    }
    if requirements.contains(&BPF) {
        check_kernel(std::fs::read_to_string("/proc/sys/kernel/osrelease")?.trim())?;
    }
    root::authorize("install missing packages and to run nodes in namespaces")?;
    let (late, early): (Vec<Requirement>, _) = requirements.iter().partition(|need| need.needs_setup);
    early.iter().try_for_each(Requirement::check)?;
    if should_prebuild {
        prebuild::start()?;
    }
    if !late.is_empty() && !setup::is_complete(&[Purpose::Nodes]) {
        setup::install_early(&[Purpose::Nodes])?;
    }
    late.iter().try_for_each(Requirement::check)
}

fn check_kernel(release: &str) -> Result<()> {
    let (major, minor) = MIN_KERNEL;
    ensure!(
        kernel_version(release).is_none_or(|version| version >= MIN_KERNEL),
        "Skep needs Linux {major}.{minor} or later, but this machine runs {release}"
    );
    Ok(())
}

/// Returns the major and the minor version in the output of `uname -r`.
pub fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

impl Requirement {
    fn check(&self) -> Result<()> {
        let Self { name, advice, .. } = self;
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--mount", "--pid", "--fork", "sh", "-ec", self.probe]);
        let output = command::run(&mut root::command(unshare), Duration::from_secs(60))
            .with_context(|| format!("try to {name}"))?;
        let error = output.stderr.lines().next().unwrap_or("the probe failed");
        ensure!(
            output.success(),
            "this machine cannot {name} ({error}).\n{advice}."
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_versions_compare_as_numbers() {
        for release in [
            "6.1.0-59-cloud-amd64",
            "6.12.122+deb12",
            "6.17-rc1",
            "7.0.1",
            "10.0",
        ] {
            check_kernel(release).unwrap();
        }
        for release in ["5.15.167.4-microsoft-standard-WSL2", "6.0.19"] {
            assert!(check_kernel(release).unwrap_err().to_string().ends_with(release));
        }
    }
}
