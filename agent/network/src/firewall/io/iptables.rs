//! Runs `iptables` to let Skep's packets pass. `core/iptables_rules.rs` defines the rules and their position.
//! `watcher.rs` decides how often the rules are checked.
//!
//! An accept in our own table cannot override FORWARD's DROP policy, because a packet must pass every base
//! chain of a hook (nft(8)).

use std::io;
use std::net::Ipv4Addr;
use std::process::Output;

use serde_json::Value;
use skep_host::core::iptables::{ListedChain, ListedRule};
use tokio::process::Command;
use tokio::sync::Mutex;

use crate::core::tool_output::first_error;
use crate::firewall::core::docker_user;
use crate::firewall::core::iptables_rules::{
    Chain, ForwardChange, bridged_rule, first_filter, forwarded_rule, is_forwarded_rule_first, is_own_rule,
    may_block, plan_forward,
};
use crate::firewall::core::{host_port_rule, nft_listing};
use crate::firewall::io::nftables;
use crate::io::sysctl;
use crate::io::tool_error::ToolError;
use crate::io::tool_timeout::TOOL_TIMEOUT;

pub(super) const IPV4: &str = "iptables";
pub(super) const IPV6: &str = "ip6tables";

/// Keeps Skep's accept rules at their position in FORWARD, and removes them if they are not needed.
/// If INPUT or OUTPUT may block packets to Skep's addresses, adds a rule there, too.
/// Returns whether DOCKER-USER is in use. In that case, dockerd manages forwarding and sets a policy that
/// blocks unwanted traffic.
///
/// # Errors
/// When iptables refuses.
pub async fn ensure() -> Result<bool, ToolError> {
    let has_docker_chain = ensure_forward(IPV4).await?;
    for chain in [Chain::Input, Chain::Output] {
        let listed = list(IPV4, chain).await?;
        if listed.is_some_and(|rules| may_block(&rules) && count_own_rules(&rules) == 0) {
            add_to(IPV4, chain).await?;
        }
    }
    if sysctl::is_forwarding_ipv6() {
        ensure_forward(IPV6).await?;
    }
    Ok(has_docker_chain)
}

/// Whether iptables-legacy has a table. Without its kernel module, the lists of tables do not exist.
pub fn has_legacy_tables() -> bool {
    let has_tables = |list: &str| match std::fs::read(list) {
        Ok(names) => !names.is_empty(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    };
    has_tables("/proc/net/ip_tables_names") || has_tables("/proc/net/ip6_tables_names")
}

/// Sets the IPv6 FORWARD policy to DROP, and adds Skep's accept rules. Call this before turning on
/// forwarding, so that the host does not become an open router. Docker 28 does the same.
///
/// With br_netfilter, the policy also applies to bridged frames, such as those of virtual machines. A rule
/// keeps accepting them.
///
/// # Errors
/// When ip6tables is missing or refuses.
pub async fn restrict_ipv6_forwarding() -> Result<(), ToolError> {
    let forward = list(IPV6, Chain::Forward).await?.unwrap_or_default();
    // Add the rule for bridged frames only if br_netfilter is already loaded. Adding the rule would load that
    // module, which also starts filtering bridged IPv4.
    if forward.policy.as_deref() == Some("ACCEPT") && sysctl::has_bridge_netfilter() {
        let rule = bridged_rule();
        if !has_rule(IPV6, Chain::Forward, &rule).await? {
            let operation = "add the rule that accepts bridged frames";
            run_checked(IPV6, operation, &["-A", "FORWARD"], &rule).await?;
        }
    }
    let operation = "set the FORWARD policy";
    run_checked(IPV6, operation, &["-P", "FORWARD", "DROP"], &[]).await?;
    ensure_forward(IPV6).await.map(drop)
}

async fn ensure_forward(tool: &'static str) -> Result<bool, ToolError> {
    // The watcher and the reconciler both get here. Each would insert the rules that the other is inserting.
    static CHANGING: Mutex<()> = Mutex::const_new(());
    let _guard = CHANGING.lock().await;
    let Some(forward) = list(tool, Chain::Forward).await? else {
        return Ok(false);
    };
    let change = plan_forward(&forward);
    if change != ForwardChange::Keep && count_own_rules(&forward) > 0 {
        remove_from(tool, Chain::Forward).await?;
    }
    if let ForwardChange::InsertAt(number) = change {
        let number = number.to_string();
        for rule in Chain::Forward.rules() {
            let operation = "add a rule that lets containers' packets pass";
            run_checked(tool, operation, &["-I", Chain::Forward.name(), &number], &rule).await?;
        }
    }
    Ok(first_filter(&forward) == Some(Chain::DockerUser))
}

/// Whether the IPv6 chain DOCKER-USER is in use, and has a rule that may refuse a packet.
///
/// # Errors
/// When ip6tables or nft cannot be run.
pub(crate) async fn has_ipv6_user_rules() -> Result<bool, ToolError> {
    let listed = list(IPV6, Chain::DockerUser).await?;
    // The chain outlasts a switch to Docker's nftables backend.
    Ok(listed.is_some_and(|chain| docker_user::has_rules(&chain.rules))
        && !nftables::has_docker_table().await?)
}

/// Keeps the rules that lead the routing mesh's packets to `address` through DOCKER-USER and then accept them.
/// Without an `address`, removes the rules.
///
/// # Errors
/// When iptables refuses.
pub(crate) async fn ensure_mesh_rules(address: Option<Ipv4Addr>) -> Result<(), ToolError> {
    let Some(forward) = list(IPV4, Chain::Forward).await? else {
        // Without iptables, FORWARD does not filter.
        if address.is_none() || !is_installed(IPV4).await {
            return Ok(());
        }
        let message = "neither iptables nor nft can list FORWARD".to_string();
        return Err(ToolError::Refused(
            IPV4,
            "list the rules for the routing mesh",
            message,
        ));
    };
    let has_chain = list(IPV4, Chain::DockerUser).await?.is_some();
    let change = docker_user::plan_accept(&forward, has_chain, address);
    for rule in &change.stale {
        let operation = "remove a rule for clients of the routing mesh";
        run_checked(IPV4, operation, &["-D", Chain::Forward.name()], rule).await?;
    }
    for (number, rule) in &change.missing {
        let operation = "add a rule for clients of the routing mesh";
        let number = number.to_string();
        run_checked(IPV4, operation, &["-I", Chain::Forward.name(), &number], rule).await?;
    }
    Ok(())
}

/// Keeps the rule that accepts connections to host ports behind `bridge`. Without a `bridge`, removes it.
///
/// # Errors
/// When iptables refuses.
pub(crate) async fn ensure_host_port_rule(bridge: Option<&str>) -> Result<(), ToolError> {
    let forward = list(IPV4, Chain::Forward).await?.unwrap_or_default();
    let change = host_port_rule::plan(&forward, bridge);
    for rule in &change.stale {
        let operation = "remove the rule for host ports";
        run_checked(IPV4, operation, &["-D", Chain::Forward.name()], rule).await?;
    }
    if let Some((number, rule)) = &change.missing {
        let head = ["-I", Chain::Forward.name(), &number.to_string()];
        run_checked(IPV4, "add the rule for host ports", &head, rule).await?;
    }
    Ok(())
}

/// Removes Skep's rules from all chains.
///
/// # Errors
/// When iptables refuses.
pub async fn remove() -> Result<(), ToolError> {
    for tool in [IPV4, IPV6] {
        for chain in [Chain::Forward, Chain::Input, Chain::Output] {
            // The listing may come from nft, and then does not identify the rules in INPUT and OUTPUT.
            if list(tool, chain).await?.is_some() {
                remove_from(tool, chain).await?;
            }
        }
    }
    ensure_host_port_rule(None).await?;
    ensure_mesh_rules(None).await
}

/// Inserts the rule that accepts forwarded connections at the top of DOCKER-USER or FORWARD, if that chain
/// may block packets.
///
/// # Errors
/// When iptables refuses.
pub async fn add_forwarded_rule() -> Result<(), ToolError> {
    let forward = list(IPV4, Chain::Forward).await?;
    let Some(chain) = forward.as_ref().and_then(first_filter) else {
        return Ok(());
    };
    let listed = list(IPV4, chain).await?;
    if listed.is_none_or(|rules| is_forwarded_rule_first(&rules)) {
        return Ok(());
    }
    remove_forwarded_rule().await?;
    let operation = "add the rule that accepts forwarded connections";
    run_checked(IPV4, operation, &["-I", chain.name()], &forwarded_rule()).await
}

/// Removes the rule that accepts forwarded connections.
///
/// # Errors
/// When iptables refuses.
pub async fn remove_forwarded_rule() -> Result<(), ToolError> {
    let rule = forwarded_rule();
    let operation = "remove the rule that accepts forwarded connections";
    for chain in [Chain::DockerUser, Chain::Forward] {
        while list(IPV4, chain).await?.is_some() && has_rule(IPV4, chain, &rule).await? {
            run_checked(IPV4, operation, &["-D", chain.name()], &rule).await?;
        }
    }
    Ok(())
}

/// Whether the chain INPUT of `tool` may block packets.
///
/// # Errors
/// When `tool` cannot be run.
pub(super) async fn may_block_input(tool: &'static str) -> Result<bool, ToolError> {
    let listed = list(tool, Chain::Input).await?;
    Ok(listed.is_some_and(|rules| may_block(&rules)))
}

/// Lists the rules of another program's chain. Returns `None` if the chain or `tool` is missing.
///
/// # Errors
/// When `tool` cannot be run.
pub(super) async fn list_rules(
    tool: &'static str,
    chain: &str,
) -> Result<Option<Vec<ListedRule>>, ToolError> {
    match run(tool, "list a chain", &["-S", chain], &[]).await {
        Ok(output) if output.status.success() => Ok(Some(
            ListedChain::parse(&String::from_utf8_lossy(&output.stdout)).rules,
        )),
        Ok(_) => Ok(None),
        Err(ToolError::Run(_, _, source)) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

async fn is_installed(tool: &'static str) -> bool {
    let version = run(tool, "print its version", &["--version"], &[]).await;
    !matches!(version, Err(ToolError::Run(_, _, source)) if source.kind() == io::ErrorKind::NotFound)
}

fn count_own_rules(chain: &ListedChain) -> usize {
    chain.rules.iter().filter(|rule| is_own_rule(rule)).count()
}

/// Lists a chain's rules. Returns `None` if the chain is missing, or if iptables is missing (possible with
/// Docker's nftables backend).
async fn list(tool: &'static str, chain: Chain) -> Result<Option<ListedChain>, ToolError> {
    match run(tool, "list a chain", &["-S", chain.name()], &[]).await {
        Ok(output) if output.status.success() => {
            Ok(Some(ListedChain::parse(&String::from_utf8_lossy(&output.stdout))))
        }
        Ok(_) => list_with_nft(tool, chain).await,
        Err(ToolError::Run(_, _, source)) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Lists a chain that iptables has failed to list. Returns `None` if the chain or nft is missing. The error
/// of iptables 1.8.9 does not tell a missing chain from one with a rule that was added with nft.
async fn list_with_nft(tool: &'static str, chain: Chain) -> Result<Option<ListedChain>, ToolError> {
    let family = if tool == IPV6 { "ip6" } else { "ip" };
    let mut command = Command::new("nft");
    command.args(["--json", "list", "chain", family, "filter", chain.name()]);
    let output = match execute("nft", "list a chain", command).await {
        Err(ToolError::Run(_, _, source)) if source.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    if !output.status.success() {
        return Ok(None);
    }
    // iptables-legacy cannot change that chain.
    let version = run(tool, "print its version", &["--version"], &[]).await?;
    if !String::from_utf8_lossy(&version.stdout).contains("nf_tables") {
        return Ok(None);
    }
    let listing: Value =
        serde_json::from_slice(&output.stdout).map_err(|error| ToolError::Read("nft", error))?;
    Ok(Some(nft_listing::read_chain(chain, &listing)))
}

async fn add_to(tool: &'static str, chain: Chain) -> Result<(), ToolError> {
    for rule in chain.rules() {
        if !has_rule(tool, chain, &rule).await? {
            let operation = "add a rule that lets containers' packets pass";
            run_checked(tool, operation, &["-I", chain.name()], &rule).await?;
        }
    }
    Ok(())
}

async fn remove_from(tool: &'static str, chain: Chain) -> Result<(), ToolError> {
    for rule in chain.rules() {
        while has_rule(tool, chain, &rule).await? {
            let operation = "remove a rule that lets containers' packets pass";
            run_checked(tool, operation, &["-D", chain.name()], &rule).await?;
        }
    }
    Ok(())
}

async fn has_rule(tool: &'static str, chain: Chain, rule: &[String]) -> Result<bool, ToolError> {
    let output = run(tool, "check a rule", &["-C", chain.name()], rule).await?;
    Ok(output.status.success())
}

/// Like [`run`], but an unsuccessful exit status is an error.
async fn run_checked(
    tool: &'static str,
    operation: &'static str,
    head: &[&str],
    rule: &[String],
) -> Result<(), ToolError> {
    let output = run(tool, operation, head, rule).await?;
    if output.status.success() {
        return Ok(());
    }
    let message = first_error(&String::from_utf8_lossy(&output.stderr));
    Err(ToolError::Refused(tool, operation, message))
}

async fn run(
    tool: &'static str,
    operation: &'static str,
    head: &[&str],
    rule: &[String],
) -> Result<Output, ToolError> {
    let mut command = Command::new(tool);
    command.arg("--wait").args(head).args(rule);
    execute(tool, operation, command).await
}

async fn execute(
    tool: &'static str,
    operation: &'static str,
    mut command: Command,
) -> Result<Output, ToolError> {
    command.kill_on_drop(true);
    let output = TOOL_TIMEOUT.run(tool, operation, command.output()).await?;
    output.map_err(|source| ToolError::Run(tool, operation, source))
}
