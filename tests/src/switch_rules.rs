//! Counts or drops frames on a cluster's switch, so that a test can prove which form packets have on the
//! wire.

use std::time::Duration;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::command;

/// Counts the full-size IPv4 packets that test direct paths.
pub const COUNT_PATH_TESTS: &str = "ip ttl 255 ip length > 1000 counter";

const TABLE: &str = "table bridge test_rules";
const TIMEOUT: Duration = Duration::from_secs(30);

/// nftables rules that apply to all forwarded frames until this value is dropped. A cluster can have only one
/// set at a time.
pub struct SwitchRules<'a>(&'a Cluster);

impl<'a> SwitchRules<'a> {
    pub fn add(cluster: &'a Cluster, rules: &[&str]) -> Result<Self> {
        let rules = rules.join("; ");
        let chain = format!("chain forward {{ type filter hook forward priority 0; {rules}; }}");
        nft(cluster, &format!("{TABLE} {{ {chain}; }}"))?;
        Ok(Self(cluster))
    }

    /// Returns the number of frames for each rule that has a `counter`.
    pub fn counts(&self) -> Result<Vec<u64>> {
        let listed = nft(self.0, &format!("list {TABLE}"))?;
        let counters = listed.split("counter packets ").skip(1);
        let numbers = counters.filter_map(|rest| rest.split(' ').next());
        numbers.map(|number| Ok(number.parse::<u64>()?)).collect()
    }
}

impl Drop for SwitchRules<'_> {
    fn drop(&mut self) {
        if let Err(error) = nft(self.0, &format!("delete {TABLE}")) {
            eprintln!("remove the switch's rules: {error:#}");
        }
    }
}

fn nft(cluster: &Cluster, script: &str) -> Result<String> {
    command::run(cluster.switch().command("nft").arg(script), TIMEOUT)?.ok()
}
