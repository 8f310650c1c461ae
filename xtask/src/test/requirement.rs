//! Probes the privileges and kernel features that tests need, and that no package can provide.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::command;

/// Something that the machine must allow.
#[derive(Clone, Copy, Debug)]
pub struct Requirement {
    name: &'static str,
    /// A shell script that succeeds in new namespaces if the requirement is met.
    probe: &'static str,
    /// The script uses programs that `setup` installs.
    pub needs_setup: bool,
}

pub const NAMESPACES: Requirement = Requirement {
    name: "network, mount and PID namespaces",
    probe: "true",
    needs_setup: false,
};
/// Root of a user namespace cannot mount a bpffs, and cannot load programs either.
pub const BPF: Requirement = Requirement {
    name: "eBPF and Linux 6.1 or later",
    probe: "mount -t bpf bpf /tmp; { echo 6.1; uname -r; } | sort -V -C || { uname -sr >&2; false; }",
    needs_setup: false,
};
pub const LINKS: Requirement = Requirement {
    name: "veth, bridge and VXLAN interfaces",
    probe: "ip link add type veth; ip link add type bridge; ip link add type vxlan external dstport 4789",
    needs_setup: true,
};
pub const NFTABLES: Requirement = Requirement {
    name: "NAT in nftables",
    probe: "nft 'add table inet t; add chain inet t c { type nat hook postrouting priority 0; masquerade; }'",
    needs_setup: true,
};
pub const CGROUPS: Requirement = Requirement {
    name: "a writable cgroup2 hierarchy",
    probe: "findmnt --types cgroup2 --options rw || { echo none is mounted >&2; false; }",
    needs_setup: false,
};
pub const LOOP_DEVICES: Requirement = Requirement {
    name: "loop devices",
    probe: "losetup --find",
    needs_setup: false,
};

impl Requirement {
    /// Changes nothing outside its own namespaces.
    ///
    /// # Errors
    /// Names what is missing.
    pub fn check(&self) -> Result<()> {
        ensure!(nix::unistd::geteuid().is_root(), "needs root");
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--mount", "--pid", "--fork", "sh", "-ec", self.probe]);
        let output = command::run(&mut unshare, Duration::from_secs(60))
            .with_context(|| format!("probe {}", self.name))?;
        let error = output.stderr.lines().next().unwrap_or("the probe failed");
        ensure!(output.success(), "needs {} ({error})", self.name);
        Ok(())
    }
}
