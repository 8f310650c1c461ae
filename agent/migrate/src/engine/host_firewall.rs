//! Reads this host's iptables rules, routes and gateway bridge. `core/firewall.rs` and
//! `core/network_differences.rs` evaluate them.

use std::path::Path;

use anyhow::Context;
use skep_docker::engine::Engine;
use skep_host::core::iptables::GATEWAY_BRIDGE;
use skep_host::docker_socket::engine_socket;
use skep_host::io::firewall::{iptables_save, run};
use skep_host::io::system::hostname;
use skep_host::say_error;

use super::engine_api::EngineApi;
use crate::core::firewall::{HostRules, gwbridge_subnets};
use crate::core::network_differences::directly_connected;

/// Reads this host's firewall and routes.
pub async fn host_rules() -> anyhow::Result<HostRules> {
    // A kernel without IPv6 has no such routes.
    let routes_v6 = match Path::new("/proc/net/if_inet6").exists() {
        true => run("ip", &["-6", "-oneline", "route", "show", "table", "all"])
            .await?
            .context("the command ip is missing: install iproute2")?,
        false => String::new(),
    };
    let filter_v6 = match gwbridge_subnets(&routes_v6).is_empty() {
        true => None,
        false => run("ip6tables-save", &["-t", "filter"]).await?,
    };
    // A rescue's plan and a resumed command must work while Docker is stopped.
    let bridge_containers = bridge_containers().await.unwrap_or_else(|error| {
        say_error!("warning: the containers on {GATEWAY_BRIDGE} cannot be checked: {error:#}");
        Vec::new()
    });
    Ok(HostRules {
        host: hostname()?,
        filters: iptables_save().await?,
        filter_v6,
        routes_v6,
        bridge_containers,
    })
}

/// Returns none with Docker's iptables backend, where ports work without a new bridge.
async fn bridge_containers() -> anyhow::Result<Vec<String>> {
    if !Engine::new(engine_socket(None)).info().await?.uses_nftables {
        return Ok(Vec::new());
    }
    let bridge = EngineApi::local()
        .find(&format!("/networks/{GATEWAY_BRIDGE}"))
        .await?;
    Ok(bridge.as_ref().map(directly_connected).unwrap_or_default())
}
