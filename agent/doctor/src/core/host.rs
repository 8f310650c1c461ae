//! Finds problems with the host itself, and sets the thresholds for them. The system checks cover the kernel,
//! the bpf file system, required commands, full or slow disks, the time service and certificate expiry. The
//! network checks cover rejected firewall rules, full connection or neighbour tables, ports in use and
//! packets that `rp_filter` drops.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_host::core::disk_space::DiskSpace;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::quote;

/// The min free disk space. With less, the next image may not fit.
const MIN_FREE_BYTES: u64 = 1 << 30;
const MIN_FREE_INODES: u64 = 10_000;
/// Threshold for a slow synced write. Each change to the swarm waits for a few such writes.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// Warning threshold for the conntrack and neighbour tables.
const TABLE_FULL_PERCENT: u64 = 80;
/// A certificate is reported when less than `lifetime / CERT_EXPIRY_DIVISOR` remains. By then renewal must
/// have failed, because it is due after 50 to 80 % of the lifetime.
const CERT_EXPIRY_DIVISOR: i64 = 10;

#[derive(Debug, Default)]
pub struct Facts {
    /// Describes each kernel feature that the data plane needs but this kernel lacks.
    pub kernel: Vec<String>,
    /// Why no VXLAN device can be created.
    pub vxlan: Option<String>,
    pub has_bpffs: bool,
    pub has_cgroup2: bool,
    /// Each missing command, with the package that provides it.
    pub missing_commands: Vec<(&'static str, &'static str)>,
    /// Why `nft` rejects Skep's rules.
    pub refused_rules: Option<String>,
    /// Whether the module directory of the running kernel exists.
    pub has_modules: bool,
    pub disks: Vec<(PathBuf, DiskSpace)>,
    /// The directory in which synced writes were timed, and the duration of the fastest of a few small
    /// writes.
    pub sync: Option<(PathBuf, Duration)>,
    /// Used and max entries of the conntrack table.
    pub connections: Option<(u64, u64)>,
    /// Used and max entries of the neighbour tables, with the address family's name in sysctl.
    pub neighbours: Vec<(&'static str, u64, u64)>,
    pub has_time_service: bool,
    /// Ports that Skep needs but another process uses.
    pub ports_in_use: Vec<(&'static str, u16)>,
    /// The interface on which `rp_filter` drops packets from other nodes, and the addresses of those nodes.
    pub rp_filtered: Option<(String, Vec<Ipv4Addr>)>,
    /// The certificate's issue and expiry times, in Unix seconds.
    pub certificate: Option<(i64, i64)>,
    /// The current time, in Unix seconds.
    pub now: i64,
}

pub fn check(facts: &Facts) -> Vec<Finding> {
    let mut found = check_kernel(facts);
    for (command, package) in &facts.missing_commands {
        let text = format!("the command {command} is not installed, and Skep needs it");
        let remedy = Advice::new(
            format!("install the package {package}, for example"),
            format!("apt install {package}"),
        );
        found.push(Finding::error(FindingId::Commands, text, remedy));
    }
    found.extend(check_nft_rules(facts));
    for (path, space) in &facts.disks {
        found.extend(check_disk_space(path, space));
    }
    found.extend(check_resources(facts));
    found.extend(check_network(facts));
    found.extend(check_certificate(facts));
    found
}

fn check_kernel(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for missing in &facts.kernel {
        let remedy = "run Linux 6.1 or later, and Skep as root with all capabilities";
        found.push(Finding::error(FindingId::Kernel, missing, remedy));
    }
    if let Some(error) = &facts.vxlan {
        let text = format!("the kernel cannot create VXLAN devices, which carry overlay networks: {error}");
        let remedy = Advice::new(
            "install a kernel that has VXLAN, or load its module",
            "modprobe vxlan",
        );
        found.push(Finding::error(FindingId::Vxlan, text, remedy));
    }
    if !facts.has_bpffs {
        found.push(Finding::error(
            FindingId::Bpffs,
            "no bpf file system is mounted on /sys/fs/bpf, so the network of this node does not come up",
            Advice::run("mount -t bpf bpf /sys/fs/bpf"),
        ));
    }
    if !facts.has_cgroup2 {
        found.push(Finding::error(
            FindingId::Cgroup2,
            "no cgroup2 file system is mounted, so this host does not reach published ports of the swarm",
            Advice::run("mkdir -p /sys/fs/cgroup/unified && mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified"),
        ));
    }
    found
}

fn check_nft_rules(facts: &Facts) -> Option<Finding> {
    let reason = facts.refused_rules.as_ref()?;
    let text = format!(
        "this host rejects Skep's firewall rules, so the network of this node does not come up: {reason}"
    );
    let remedy = if facts.has_modules {
        "install a newer version of Skep, or an older one of nftables (nft --version shows the installed one)"
    } else {
        "reboot if the kernel was upgraded, because the modules of the running one are gone. Else install a newer version of Skep, or an \
         older one of nftables"
    };
    Some(Finding::error(FindingId::Nft, text, remedy))
}

fn check_disk_space(path: &Path, space: &DiskSpace) -> Option<Finding> {
    let path = path.display();
    if space.is_read_only {
        let text = format!("the disk of {path} is read-only");
        let remedy = Advice::new(
            "fix the reason that the kernel logs, and mount the disk writable",
            "dmesg",
        );
        return Some(Finding::error(FindingId::Disk, text, remedy));
    }
    let text = if let Some(free) = space.bytes.filter(|free| *free < MIN_FREE_BYTES) {
        match free >> 20 {
            0 => format!("the disk of {path} is full"),
            mebibytes => format!("the disk of {path} has only {mebibytes} MiB left"),
        }
    } else {
        let free = space.files.filter(|free| *free < MIN_FREE_INODES)?;
        format!("the disk of {path} can hold only {free} more files (inodes)")
    };
    let explanation = "enlarge the disk, or free up space. See what Docker uses";
    let remedy = Advice::new(explanation, "docker system df").or_last_resort(
        "if Docker's unused data takes the space, remove it",
        "stopped containers, unused networks, dangling images and the build cache",
        "docker system prune",
    );
    Some(Finding::error(FindingId::Disk, text, remedy))
}

fn check_resources(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some((path, took)) = facts.sync.as_ref().filter(|(_, took)| *took >= SLOW_SYNC) {
        let text = format!(
            "the disk of {} takes {} ms for a small write, and each change of the swarm waits for several",
            path.display(),
            took.as_millis()
        );
        let remedy = "move that directory to a faster disk, such as an SSD";
        found.push(Finding::warning(FindingId::DiskSpeed, text, remedy));
    }
    if let Some((used, limit)) = facts.connections
        && used * 100 >= limit * TABLE_FULL_PERCENT
    {
        let text = format!(
            "the kernel tracks {used} connections and can track {limit}: it drops new ones when the table is full"
        );
        let remedy = Advice::run(format!("sysctl -w net.netfilter.nf_conntrack_max={}", limit * 4));
        found.push(Finding::warning(FindingId::Conntrack, text, remedy));
    }
    found.extend(facts.neighbours.iter().copied().filter_map(check_neighbours));
    if !facts.has_time_service {
        found.push(Finding::warning(
            FindingId::Time,
            "no time service synchronizes this host's clock, and nodes whose clocks differ refuse each other's certificates",
            Advice::new(
                "install a time service such as systemd-timesyncd, and run 'timedatectl set-ntp true'. See the clock",
                "timedatectl status",
            ),
        ));
    }
    found
}

/// Warns if a neighbour table is nearly full. The host and all its containers share the table, and each
/// container needs an entry for each address that it talks to.
fn check_neighbours((family, used, limit): (&str, u64, u64)) -> Option<Finding> {
    let text = format!(
        "the {family} neighbour table has {used} entries and its limit is {limit}: when it is full, containers and clients on the \
         local network cannot be reached"
    );
    let setting = format!("net.{family}.neigh.default.gc_thresh");
    let remedy = Advice::run(format!(
        "sysctl -w {setting}2={} {setting}3={}",
        limit * 4,
        limit * 8
    ));
    (used * 100 >= limit * TABLE_FULL_PERCENT).then(|| Finding::warning(FindingId::Neighbours, text, remedy))
}

fn check_network(facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    for (protocol, port) in &facts.ports_in_use {
        let protocol_name = protocol.to_uppercase();
        let text = format!("another process or device uses {protocol_name} {port}, which Skep needs");
        let flag = if *protocol == "tcp" { "t" } else { "u" };
        let remedy = Advice::new(
            "stop the process or VXLAN device that uses it",
            format!("ss -l{flag}np 'sport = :{port}' && ip -d link show type vxlan"),
        );
        found.push(Finding::error(FindingId::PortsInUse, text, remedy));
    }
    if let Some((interface, nodes)) = &facts.rp_filtered {
        let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        let text = format!(
            "packets from {} are dropped on {interface}: the return route uses another interface, and rp_filter is strict",
            names.join(", ")
        );
        let remedy = Advice::run(format!(
            "sysctl -w net.ipv4.conf.{}.rp_filter=2",
            quote(interface)
        ));
        found.push(Finding::error(FindingId::RpFilter, text, remedy));
    }
    found
}

fn check_certificate(facts: &Facts) -> Option<Finding> {
    let (issued, expires) = facts.certificate?;
    let left = expires - facts.now;
    let text = if left <= 0 {
        format!(
            "the certificate of this node expired {} ago, so the managers reject its connections",
            format_duration(-left)
        )
    } else if left * CERT_EXPIRY_DIVISOR < expires - issued {
        format!(
            "the certificate of this node expires in {} and was not renewed",
            format_duration(left)
        )
    } else {
        return None;
    };
    let explanation = "set the clock if it is wrong. The log says why the certificate is not renewed";
    let mut remedy = Advice::new(explanation, "journalctl -u skep -n 50");
    if left <= 0 {
        remedy = remedy.or_last_resort(
            "if the clock is right and other managers work, leave the swarm, to be able to join again",
            "this node's tasks and its copy of the swarm's state",
            "docker swarm leave --force",
        );
    }
    Some(Finding::error(FindingId::Certificate, text, remedy))
}

fn format_duration(seconds: i64) -> String {
    match seconds / 3600 {
        0 => format!("{} min", seconds / 60),
        hours @ 1..48 => format!("{hours} h"),
        hours => format!("{} days", hours / 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> Facts {
        Facts {
            has_bpffs: true,
            has_cgroup2: true,
            has_time_service: true,
            connections: Some((100, 262_144)),
            sync: Some(("/var/lib/skep".into(), Duration::from_millis(9))),
            certificate: Some((0, 90 * 86_400)),
            now: 86_400,
            ..Facts::default()
        }
    }

    fn only(facts: &Facts) -> Finding {
        let mut found = check(facts);
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[test]
    fn reports_problems_not_reproducible_on_test_hosts() {
        assert!(check(&healthy()).is_empty());
        let no_cgroup2 = Facts {
            has_cgroup2: false,
            ..healthy()
        };
        assert_eq!(only(&no_cgroup2).id, FindingId::Cgroup2);
        let slow = Facts {
            sync: Some(("/var/lib/skep".into(), Duration::from_millis(120))),
            ..healthy()
        };
        assert_eq!(only(&slow).id, FindingId::DiskSpeed);
        let crowded = Facts {
            neighbours: vec![("ipv4", 100, 1024), ("ipv6", 1000, 1024)],
            ..healthy()
        };
        assert!(
            only(&crowded)
                .advice
                .command
                .ends_with("net.ipv6.neigh.default.gc_thresh3=8192")
        );
        let no_vxlan = Facts {
            vxlan: Some("Operation not supported".to_string()),
            ..healthy()
        };
        assert_eq!(only(&no_vxlan).id, FindingId::Vxlan);
        let upgraded = Facts {
            refused_rules: Some("Could not process rule: No such file or directory".to_string()),
            ..healthy()
        };
        assert!(only(&upgraded).advice.explanation.starts_with("reboot"));
    }

    #[test]
    fn a_certificate_is_renewed_before_its_last_tenth() {
        let at = |day: i64| Facts {
            now: day * 86_400,
            ..healthy()
        };
        assert!(check(&at(80)).is_empty());
        assert!(only(&at(82)).text.contains("expires in 8 days"));
        assert!(only(&at(91)).text.contains("expired 24 h ago"));
    }
}
