//! Gathers facts about the host for `skep doctor`. They cover kernel features, mounts, disk space and write
//! speed, the time service and the node's certificate. Network facts cover tracked connections, neighbours,
//! ports in use and routes to other nodes.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use rtnetlink::LinkVxlan;
use skep_host::core::address::DEFAULT_PORT;
use skep_host::core::disk_space::DiskSpace;
use skep_host::io::system;
use skep_manager::{Clock, Identity};
use skep_model::api::agent_report::MemberInfo;
use skep_network::core::constants::VXLAN_PORT;
use skep_network::firewall::io::nftables;
use skep_network::io::{namespace, sysctl};
use skep_network::links::io::netlink::Links;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::core::host::Facts;

const BPFFS: &str = "/sys/fs/bpf";
/// Commands that the agent runs, and the packages that provide them.
const REQUIRED_COMMANDS: [(&str, &str); 2] = [("nft", "nftables"), ("iptables", "iptables")];
/// Process names of time services, truncated to the kernel's 15 characters.
const TIME_SERVICES: [&str; 9] = [
    "chronyd",
    "ntpd",
    "ntp-daemon",
    "openntpd",
    "systemd-timesyn",
    "ptp4l",
    "phc2sys",
    "VBoxService",
    "vmtoolsd",
];
/// The number of test writes. Only the fastest counts, because a write may have queued behind other I/O.
const SYNC_SAMPLES: usize = 5;

/// Gathers the host's facts. `data_root` is Docker's data directory, if Docker responds. `member` is `None`
/// unless the agent runs and the node is in a swarm.
///
/// # Errors
/// Fails if a standard source of information, such as `/proc`, cannot be read.
pub async fn gather(
    state_dir: &Path,
    data_root: Option<&Path>,
    member: Option<&MemberInfo>,
) -> anyhow::Result<Facts> {
    let probe_dir = existing_ancestor(state_dir);
    let mut directories = vec![probe_dir.clone()];
    directories.extend(data_root.map(existing_ancestor));
    let sync = spawn_blocking(move || measure_sync_latency(&probe_dir).map(|took| (probe_dir, took)));
    // The agent reports an unreadable certificate itself.
    let claims = Identity::stored_claims(state_dir).ok().flatten();
    Ok(Facts {
        kernel: skep_ebpf_loader::check_kernel().err().unwrap_or_default(),
        vxlan: probe_vxlan().await.err().map(|error| format!("{error:#}")),
        has_bpffs: statfs(BPFFS).is_ok_and(|found| found.filesystem_type() == BPF_FS_MAGIC),
        has_cgroup2: skep_ebpf_loader::has_cgroup_root(),
        missing_commands: REQUIRED_COMMANDS
            .into_iter()
            .filter(|(command, _)| !system::has_command(command))
            .collect(),
        refused_rules: refused_rules().await,
        has_modules: has_modules(),
        disks: disks(&directories)?,
        sync: Some(sync.await.context("measure the disk's latency")??),
        connections: conntrack_usage(),
        neighbours: [("ipv4", "arp_cache"), ("ipv6", "ndisc_cache")]
            .into_iter()
            .filter_map(neighbour_usage)
            .collect(),
        has_time_service: has_time_service()?,
        // On a swarm member, Skep itself uses these ports.
        ports_in_use: if claims.is_none() {
            ports_in_use()
        } else {
            Vec::new()
        },
        rp_filtered: rp_filtered_peers(member).await?,
        certificate: claims.map(|claims| (claims.issued, claims.not_after)),
        now: Clock::default().now_s(),
    })
}

/// Returns why `nft` rejects Skep's rules. A missing `nft` is reported separately.
async fn refused_rules() -> Option<String> {
    if !system::has_command("nft") {
        return None;
    }
    nftables::check().await.err().map(|error| error.to_string())
}

fn has_modules() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    Path::new("/lib/modules").join(release.trim()).is_dir()
}

/// Tests whether the kernel can create a VXLAN device, in a temporary network namespace.
async fn probe_vxlan() -> anyhow::Result<()> {
    let (connection, handle, _) = namespace::run_in_new(rtnetlink::new_connection)??;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let device = LinkVxlan::new("doctor", 1).port(VXLAN_PORT).build();
    handle.link().add(device).execute().await?;
    Ok(())
}

/// The directory, or its nearest existing ancestor.
fn existing_ancestor(directory: &Path) -> PathBuf {
    let existing = directory.ancestors().find(|path| path.is_dir());
    existing.unwrap_or(Path::new("/")).to_path_buf()
}

/// Free space of the directories, with one entry per file system.
fn disks(directories: &[PathBuf]) -> anyhow::Result<Vec<(PathBuf, DiskSpace)>> {
    let mut disks = Vec::new();
    let mut devices = Vec::new();
    for directory in directories {
        let name = || directory.display().to_string();
        let device = fs::metadata(directory).with_context(name)?.dev();
        if !devices.contains(&device) {
            devices.push(device);
            let space = system::disk_space(directory).with_context(name)?;
            disks.push((directory.clone(), space));
        }
    }
    Ok(disks)
}

/// Measures the latency of a synced write. This call blocks. Returns zero if the disk is not writable,
/// because [`disks`] reports that case.
fn measure_sync_latency(directory: &Path) -> anyhow::Result<Duration> {
    let path = directory.join(format!(".doctor-{}", std::process::id()));
    let Ok(mut file) = File::create(&path) else {
        return Ok(Duration::ZERO);
    };
    let mut write = || {
        let start = Instant::now();
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        Ok(start.elapsed())
    };
    let times: std::io::Result<Vec<Duration>> = (0..SYNC_SAMPLES).map(|_| write()).collect();
    fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    // A failed write means a full disk, which is reported separately.
    let fastest = times.ok().and_then(|times| times.into_iter().min());
    Ok(fastest.unwrap_or_default())
}

/// Used and max conntrack entries. Returns `None` if conntrack is not loaded yet.
fn conntrack_usage() -> Option<(u64, u64)> {
    let read = |name| read_number(&format!("/proc/sys/net/netfilter/nf_conntrack_{name}"));
    Some((read("count")?, read("max")?))
}

/// Entries and limit of a neighbour table. Only the initial network namespace has these files.
fn neighbour_usage((family, table): (&'static str, &str)) -> Option<(&'static str, u64, u64)> {
    let counts = fs::read_to_string(format!("/proc/net/stat/{table}")).ok()?;
    let entries = counts.lines().nth(1)?.split_whitespace().next()?;
    let limit = read_number(&format!("/proc/sys/net/{family}/neigh/default/gc_thresh3"))?;
    Some((family, u64::from_str_radix(entries, 16).ok()?, limit))
}

fn read_number(path: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

fn has_time_service() -> anyhow::Result<bool> {
    let processes = fs::read_dir("/proc").context("read /proc")?;
    // Processes may exit during the scan.
    let mut names = processes
        .flatten()
        .flat_map(|process| fs::read_to_string(process.path().join("comm")));
    Ok(names.any(|name| TIME_SERVICES.contains(&name.trim())))
}

/// Ports that Skep needs but another process uses.
fn ports_in_use() -> Vec<(&'static str, u16)> {
    let is_taken = |error: std::io::Error| error.kind() == ErrorKind::AddrInUse;
    let mut taken = Vec::new();
    if TcpListener::bind((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)).is_err_and(is_taken) {
        taken.push(("tcp", DEFAULT_PORT));
    }
    for port in [skep_failover::DEFAULT_PORT, VXLAN_PORT] {
        if UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).is_err_and(is_taken) {
            taken.push(("udp", port));
        }
    }
    taken
}

/// Finds the peers whose packets strict `rp_filter` drops, because the route to them uses another interface
/// than the underlay.
async fn rp_filtered_peers(member: Option<&MemberInfo>) -> anyhow::Result<Option<(String, Vec<Ipv4Addr>)>> {
    let Some(member) = member else {
        return Ok(None);
    };
    let links = Links::open()?;
    let snapshot = links.snapshot().await?;
    let Some(underlay) = snapshot.by_address(member.address) else {
        // The agent reports a missing address itself.
        return Ok(None);
    };
    if !sysctl::has_strict_rp_filter(&underlay.name)? {
        return Ok(None);
    }
    let mut filtered = Vec::new();
    for &peer in &member.peers {
        let egress = links.egress_ifindex(peer).await?;
        if egress.is_some_and(|interface| interface != underlay.index) {
            filtered.push(peer);
        }
    }
    Ok((!filtered.is_empty()).then(|| (underlay.name.clone(), filtered)))
}

#[cfg(test)]
mod tests {
    use skep_manager::{Authority, DEFAULT_NODE_CERT_LIFETIME, SigningRequest, generate_csr};
    use skep_model::{LogPosition, Subject};

    use super::*;
    use crate::core::host::check;

    #[tokio::test]
    async fn detects_expired_certificate_on_disk() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::generate().unwrap();
        let (key_pem, request) = generate_csr().unwrap();
        let subject = Subject {
            node_id: "n1".into(),
            cluster_id: "c1".into(),
            raft_id: 0,
            since: LogPosition::default(),
        };
        let request = SigningRequest::from_pem(&request).unwrap();
        let long_ago = Clock::default().now_s() - 100 * 86_400;
        let cert_pem = authority
            .sign(&request, &subject, long_ago, DEFAULT_NODE_CERT_LIFETIME)
            .unwrap();
        let identity = Identity::from_pem(cert_pem, key_pem, authority.root_pem.clone()).unwrap();
        identity.store(dir.path(), None).unwrap();
        let claims = Identity::stored_claims(dir.path()).unwrap().unwrap();
        let facts = Facts {
            certificate: Some((claims.issued, claims.not_after)),
            now: Clock::default().now_s(),
            ..Facts::default()
        };
        let found = check(&facts);
        assert!(
            found
                .iter()
                .any(|finding| finding.text.contains("expired 10 days ago")),
            "{found:?}"
        );
    }
}
