//! Prepares test nodes for the virtual IPs and the routing mesh of Docker Swarm, which need the kernel's IPVS.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use crate::{Cluster, command};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the kernel has IPVS. Loads the module, as dockerd does.
pub fn is_supported() -> Result<bool> {
    // modprobe may be missing, or fail for a built-in module. So only the file counts.
    command::run(Command::new("sh").args(["-c", "modprobe ip_vs"]), TIMEOUT)?;
    Ok(Path::new("/proc/net/ip_vs").exists())
}

/// Turns on forwarding in the namespaces of Docker's load balancers. A node has one for the routing mesh, and
/// one for each network on which it runs a task.
///
/// Docker relies on them to inherit that setting from the machine's first namespace. But the dockerd of a
/// test node sets it only in the node's namespace.
pub fn enable_forwarding(cluster: &Cluster) -> Result<()> {
    let script = "for netns in $(ls /run/docker/netns | grep -e ingress_sbox -e lb_); do
                      nsenter --net=/run/docker/netns/$netns sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
                  done";
    for node in &cluster.nodes {
        node.exec(&["sh", "-ec", script])?.ok()?;
    }
    Ok(())
}
