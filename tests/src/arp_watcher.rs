//! Finds out which nodes respond to ARP for an address, and measures how long two nodes responded at the same
//! time. The capturing program is in `tests/testbox/src/arp.rs`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::client::Background;
use crate::cluster::Cluster;
use crate::namespaces::Namespaces;
use crate::network::{self, WATCHER_ADDRESS};

/// An ARP reply or announcement that claims an address.
#[derive(Clone, Debug, Deserialize)]
pub struct ArpClaim {
    pub unix_ms: u128,
    pub address: Ipv4Addr,
    pub mac: String,
    /// Whether this is a gratuitous ARP.
    pub announcement: bool,
}

impl ArpClaim {
    /// Returns the number of the node that has this MAC address.
    pub fn node(&self) -> Result<usize> {
        let last = self.mac.rsplit(':').next().unwrap_or_default();
        usize::from_str_radix(last, 16).with_context(|| format!("MAC {}", self.mac))
    }
}

/// A host that watches ARP. It is removed on drop.
pub struct ArpWatcher {
    space: Namespaces,
    testbox: std::path::PathBuf,
}

impl ArpWatcher {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let testbox = cluster.settings.testbox.clone();
        let space = Namespaces::start(&testbox, "watcher", &[], cluster.settings.detached)?;
        cluster.settings.run.add_process(space.init())?;
        network::plug_in(&cluster.switch, &space, WATCHER_ADDRESS)?;
        // Its kernel gets no ARP reply, so it repeats its request fifty times a second.
        let rules = "add table arp deaf; \
            add chain arp deaf input { type filter hook input priority 0; policy drop; }";
        let settings =
            "cd /proc/sys/net/ipv4/neigh/eth0 && echo 20 >retrans_time_ms && echo 1000000 >mcast_solicit";
        for command in [["nft", rules].as_slice(), &["sh", "-c", settings]] {
            let output = space.command(command[0]).args(&command[1..]).output()?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "{command:?}: {stderr}");
        }
        Ok(Self { space, testbox })
    }

    /// Sends ARP requests for the addresses for `length`. Returns once it has started.
    pub fn watch(&self, addresses: &[&str], length: Duration) -> Result<ArpCapture> {
        let mut command = self.space.command(&self.testbox);
        command.args(["arp", "--seconds", &length.as_secs().to_string()]);
        for address in addresses {
            command.args(["--address", address]);
        }
        let mut load = Background::spawn(command)?;
        let line = load.line()?;
        if line.trim() != "ready" {
            bail!("the watcher said {line:?}: {}", load.output()?);
        }
        Ok(ArpCapture(load))
    }
}

/// A running ARP capture. It ends on drop.
pub struct ArpCapture(Background);

impl ArpCapture {
    /// Waits until the time is over, and returns all claims in order.
    pub fn finish(self) -> Result<Vec<ArpClaim>> {
        let text = self.0.output()?;
        let lines = text.lines();
        lines
            .map(|line| serde_json::from_str(line).with_context(|| format!("line {line:?}")))
            .collect()
    }
}

/// If two interfaces both respond, their replies alternate. Changes that are further apart than this count as
/// separate handovers.
const ALTERNATION_WINDOW_MS: u128 = 200;

/// Returns the longest time during which more than one interface responded for the same address.
pub fn longest_overlap_ms(captured: &[ArpClaim]) -> u128 {
    let addresses: BTreeSet<Ipv4Addr> = captured.iter().map(|claim| claim.address).collect();
    let overlaps = addresses.iter().map(|address| {
        let claims: Vec<&ArpClaim> = captured
            .iter()
            .filter(|claim| claim.address == *address)
            .collect();
        let alternations = claims.windows(2).filter(|pair| pair[0].mac != pair[1].mac);
        let mut longest = 0;
        let mut group: Option<(u128, u128)> = None;
        for at in alternations.map(|pair| pair[1].unix_ms) {
            group = match group {
                Some((first, last)) if at.saturating_sub(last) <= ALTERNATION_WINDOW_MS => Some((first, at)),
                _ => Some((at, at)),
            };
            longest = longest.max(group.map_or(0, |(first, last)| last - first));
        }
        longest
    });
    overlaps.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arp_claims(claims: &[(u128, u8)]) -> Vec<ArpClaim> {
        let claim = |(unix_ms, node): &(u128, u8)| ArpClaim {
            unix_ms: *unix_ms,
            address: Ipv4Addr::new(192, 168, 50, 100),
            mac: format!("52:54:00:00:32:{node:02x}"),
            announcement: false,
        };
        claims.iter().map(claim).collect()
    }

    #[test]
    fn only_alternating_arp_replies_count_as_overlap() {
        let clean = arp_claims(&[(0, 1), (20, 1), (40, 2), (60, 2), (2000, 1), (2020, 1)]);
        assert_eq!(longest_overlap_ms(&clean), 0);
        let both = arp_claims(&[(0, 1), (20, 2), (25, 1), (40, 2), (45, 1), (60, 2), (80, 2)]);
        assert_eq!(longest_overlap_ms(&both), 40);
        assert_eq!(both[1].node().unwrap(), 2);
    }
}
