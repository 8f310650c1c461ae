//! Removes leftovers of Docker's Swarm mode that would interfere with Skep: the namespaces of overlay
//! networks, the NAT rules of published ports, and the IPsec entries and rules of encrypted networks. dockerd
//! often exits before it has removed them, and never removes them outside of Swarm mode.

mod ipsec;

use std::fs;
use std::io::ErrorKind;

use anyhow::{Context, ensure};
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use tokio::process::Command;

const NETNS_DIR: &str = "/run/docker/netns";
const CHAIN: &str = "DOCKER-INGRESS";

/// Removes the leftovers of Swarm mode, and returns their names. The Engine must not be in Swarm mode.
///
/// # Errors
/// Fails if a leftover cannot be removed.
pub async fn remove_leftovers() -> anyhow::Result<Vec<String>> {
    let mut removed = remove_overlays()?;
    if flush_port_rules().await? {
        removed.push(format!("the rules in {CHAIN}"));
    }
    // IPsec goes last. Without it, an overlay that still existed would send clear text.
    removed.extend(ipsec::remove().await?);
    Ok(removed)
}

/// Removes the namespaces of Swarm's overlays. Their VXLAN devices hold the host's UDP port 4789, which keeps
/// Skep's device from coming up.
fn remove_overlays() -> anyhow::Result<Vec<String>> {
    let entries = match fs::read_dir(NETNS_DIR) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("read {NETNS_DIR}"))?,
    };
    let mut removed = Vec::new();
    for entry in entries {
        let entry = entry.with_context(|| format!("read {NETNS_DIR}"))?;
        if !is_overlay(&entry.file_name().to_string_lossy()) {
            continue;
        }
        let path = entry.path();
        match umount2(&path, MntFlags::MNT_DETACH) {
            // The namespace no longer exists. Docker removes its file later.
            Err(Errno::EINVAL | Errno::ENOENT) => continue,
            result => result.with_context(|| format!("unmount {}", path.display()))?,
        }
        // Removing the file also detaches copies of the mount in other mount namespaces.
        fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
        removed.push(path.display().to_string());
    }
    Ok(removed)
}

/// Whether `name` is the network namespace of a Swarm overlay. Such a name consists of a counter, a dash and
/// the start of the network's id (moby daemon/libnetwork/drivers/overlay/ov_network.go). The names of
/// containers' namespaces have no dash.
fn is_overlay(name: &str) -> bool {
    name.split_once('-')
        .is_some_and(|(counter, _)| counter.parse::<u32>().is_ok())
}

/// Flushes Swarm's NAT rules, which point to an address that no longer exists. Returns whether there were any
/// rules.
async fn flush_port_rules() -> anyhow::Result<bool> {
    let iptables = |action: &str| {
        Command::new("iptables")
            .args(["--wait", "20", "--table", "nat", action, CHAIN])
            .output()
    };
    // The listing is empty if there is no such chain.
    let listed = match iptables("--list-rules").await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        listed => listed.context("run iptables")?,
    };
    if !String::from_utf8_lossy(&listed.stdout).contains("-j DNAT") {
        return Ok(false);
    }
    let flushed = iptables("--flush").await.context("run iptables")?;
    let stderr = String::from_utf8_lossy(&flushed.stderr);
    ensure!(flushed.status.success(), "flush {CHAIN}: {}", stderr.trim());
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaces_of_overlays_are_leftovers() {
        assert!(is_overlay("1-wv4q4zbtoa") && is_overlay("12-kc1ffk6zr"));
        for other in [
            "3ffa6dc50579",
            "123456789012",
            "default",
            "lb_wv4q4zbto",
            "my-own",
        ] {
            assert!(!is_overlay(other), "{other}");
        }
    }
}
