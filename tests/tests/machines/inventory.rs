//! Lists a machine's files, interfaces, firewall rules, mounts, units and kernel settings. Comparing two such
//! lists shows what a package left behind.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use skep_tests::Machine;

/// Prints one item per line. Leaves out what changes by itself: logs, caches, and the data of dpkg and
/// Docker.
const SCRIPT: &str = r#"
find / -xdev \( -path /proc -o -path /sys -o -path /run -o -path /tmp -o -path /root -o -path /var/tmp -o -path /var/log \
  -o -path /var/cache -o -path /var/lib/apt -o -path /var/lib/dpkg -o -path /var/lib/docker -o -path /var/lib/containerd \
  -o -path /var/lib/systemd/timers -o -path /usr/share/mime \) -prune -o -printf 'file %p %y %l\n'
find /etc -xdev -type f ! -name ld.so.cache ! -name machine-id -exec md5sum {} + | sed 's/^/content /'
find /run -xdev \( -path /run/systemd -o -path /run/udev -o -path /run/containerd -o -path '/run/docker/[clnr]*' \
  -o -path /run/log \) -prune -o -printf 'run %p %y %u %g\n'
stat --format 'docker.sock %a' /run/docker.sock
ip -o link | awk '{ print "link", $2 }' | sed 's/@.*//'
ip rule | sed 's/^/rule /'
ip route show table all | grep -v docker0 | sed 's/^/route /'
nft list ruleset | sed -E 's/counter packets [0-9]+ bytes [0-9]+/counter/; s/^/nft /'
awk '{ print "mount", $5 }' /proc/self/mountinfo | grep -v /docker/
find /sys/fs/bpf -mindepth 1 | sed 's/^/bpf /'
systemctl list-unit-files --no-legend | awk '{ print "unit", $1, $2 }'
sysctl --all --pattern '^net.ipv4.(ip_forward|conf.(all|default|eth0|lo)\.)' 2>/dev/null | sed 's/^/sysctl /'
docker info --format 'live-restore {{.LiveRestoreEnabled}}'
"#;

/// Lines of [`SCRIPT`].
pub struct Inventory(BTreeSet<String>);

impl Inventory {
    pub fn capture(machine: &Machine) -> Result<Self> {
        let text = machine.sh(SCRIPT)?;
        Ok(Self(text.lines().map(ToString::to_string).collect()))
    }

    /// Fails with a list of the items that were added or removed.
    pub fn expect_same(&self, before: &Self) -> Result<()> {
        let new: Vec<&String> = self.0.difference(&before.0).collect();
        let gone: Vec<&String> = before.0.difference(&self.0).collect();
        ensure!(
            new.is_empty() && gone.is_empty(),
            "new: {new:#?}\ngone: {gone:#?}"
        );
        Ok(())
    }
}
