//! Reads this host's iptables rules, routes and dockerd options. `core/firewall.rs` and
//! `core/network_differences.rs` evaluate them.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use skep_host::io::firewall::{iptables_save, run};
use skep_host::io::system::hostname;

use crate::core::firewall::HostRules;

/// Reads this host's firewall and routes.
pub async fn host_rules() -> anyhow::Result<HostRules> {
    // A kernel without IPv6 has no such routes.
    let routes_v6 = match Path::new("/proc/net/if_inet6").exists() {
        true => run("ip", &["-6", "-oneline", "route", "show", "table", "all"])
            .await?
            .context("the command ip is missing: install iproute2")?,
        false => String::new(),
    };
    Ok(HostRules {
        host: hostname()?,
        filters: iptables_save().await?,
        routes_v6,
        dockerd_flags: dockerd_flags().context("read the command line of dockerd")?,
    })
}

/// Returns the names of dockerd's command-line options, or nothing if dockerd is not running. Values are
/// omitted, because they may contain passwords.
fn dockerd_flags() -> std::io::Result<BTreeSet<String>> {
    let read = |path: &str| skep_common::default_if_not_found(std::fs::read_to_string(path));
    let Ok(pid) = read("/var/run/docker.pid")?.trim().parse::<u32>() else {
        return Ok(BTreeSet::new());
    };
    let command = read(&format!("/proc/{pid}/cmdline"))?;
    let names = command
        .split('\0')
        .filter_map(|argument| argument.split('=').next());
    Ok(names
        .filter(|name| name.starts_with("--"))
        .map(String::from)
        .collect())
}
