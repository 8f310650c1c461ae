//! Lets the switch drop packets between nodes. A rule on the node itself would not do, because eBPF programs
//! see packets before nft.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};

use super::{COMMAND_TIMEOUT, Node};
use crate::command;

impl Node {
    /// Drops `percent` of the packets on each of the `links` (sender, receiver), for as long as `work` takes.
    /// Returns the number of dropped packets. Several calls may overlap. ARP and the client's packets pass.
    pub fn drop_packets_during(
        &self,
        links: &[(&Node, &Node)],
        percent: usize,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<u64> {
        static TABLES: AtomicUsize = AtomicUsize::new(0);
        let table = format!("bridge drops{}", TABLES.fetch_add(1, Ordering::Relaxed));
        let nft =
            |script: String| command::run(self.switch.command("nft").arg(script), COMMAND_TIMEOUT)?.ok();
        let share = match percent {
            100.. => String::new(),
            _ => format!("numgen random mod 100 < {percent}"),
        };
        let rule = |(from, to): &(&Node, &Node)| {
            let from = &from.name;
            let to = &to.name;
            format!("iifname {from} oifname {to} meta protocol != arp {share} counter name dropped drop;")
        };
        let rules: String = links.iter().map(rule).collect();
        nft(format!(
            "table {table} {{ counter dropped {{ }}; chain forward {{ type filter hook forward priority 0; {rules} }}; }}"
        ))?;
        let done = work();
        let counter = nft(format!("list counter {table} dropped"));
        nft(format!("delete table {table}"))?;
        done?;
        let counter = counter?;
        let mut words = counter.split_whitespace().skip_while(|word| *word != "packets");
        let packets = words.nth(1).and_then(|word| word.parse().ok());
        packets.with_context(|| format!("nft shows no number of packets: {counter}"))
    }
}
