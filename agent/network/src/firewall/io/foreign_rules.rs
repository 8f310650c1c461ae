//! Lists the host's nftables and iptables-legacy rules for `core/foreign_rules.rs`. An inbound IPsec policy counts
//! as such a rule, because the kernel checks it only for the packets that it forwards or delivers.

use anyhow::Context;
use skep_host::io::dockerd;
use skep_host::io::firewall::{run, terse_ruleset};

use crate::firewall::core::detour::Search;
use crate::firewall::core::foreign_rules::{docker_filters_gwbridge, in_legacy_tables, in_nftables};
use crate::io::sysctl;
use crate::ipsec::io::xfrm;

/// Searches the host's firewall. Rules that cannot be listed count as foreign.
pub async fn search() -> Search {
    try_search()
        .await
        .unwrap_or_else(|error| Search::Rules(format!("cannot list the rules: {error:#}")))
}

async fn try_search() -> anyhow::Result<Search> {
    let ruleset = terse_ruleset().await?;
    let chain = match in_nftables(&ruleset) {
        Some(chain) => Some(chain),
        // The kernel then refuses the clients, as in Swarm.
        None if !sysctl::is_forwarding()? && dockerd::settings()?.leaves_forwarding => {
            Some("dockerd leaves forwarding off".to_string())
        }
        None if xfrm::policies()?.iter().any(|policy| policy.is_inbound) => {
            Some("an inbound IPsec policy".to_string())
        }
        None => in_legacy_tables(&save_legacy_tables().await?),
    };
    if docker_filters_gwbridge(&ruleset) == Some(true) {
        let has_rules = chain.is_some();
        return Ok(Search::ClosedByDocker { has_rules });
    }
    Ok(chain.map_or(Search::NoRules, Search::Rules))
}

async fn save_legacy_tables() -> anyhow::Result<String> {
    // The list belongs to the thread's network namespace. It is missing without the kernel's module.
    let names = std::fs::read_to_string("/proc/thread-self/net/ip_tables_names");
    if skep_common::default_if_not_found(names)?.is_empty() {
        return Ok(String::new());
    }
    let saved = run("iptables-legacy-save", &[]).await?;
    saved.context("iptables-legacy has tables, but is not installed")
}

#[cfg(test)]
mod tests;
