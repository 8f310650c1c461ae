//! `skep doctor`: finds problems that stop or slow down this node, and says how to fix each one. This file
//! defines the command's options and exit codes, and the ports that must be open. `core/` has the checks, and
//! `agent/node/src/daemon/node_problems.rs` adds the running agent's findings.
//! `docs/reference/troubleshooting.md` explains each finding.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::bail;
use skep_client::output::{Document, Format, print_json};
use skep_docker::engine::Engine;
use skep_host::core::address::DEFAULT_PORT;
use skep_host::error_format::chain;
use skep_host::io::system;
use skep_host::{docker_socket, say, say_error};
use skep_model::api::advice::Advice;
use skep_model::api::agent_report::{AgentReport, MemberInfo};
use skep_model::api::finding::{Finding, FindingId, Severity};
use skep_network::core::constants::VXLAN_PORT;
use skep_network::links::core::interfaces::Link;
use skep_network::links::io::netlink::Links;
use tokio::time::timeout;

pub mod core;
pub mod io;

use self::core::{docker_rules, engine, firewall, host, report, speed_hints};

/// A check that takes longer than this prints a progress message.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Check a host before Skep is installed or joins a swarm
    #[arg(long)]
    pub pre: bool,
    /// Ignore the findings of the check with this name; may be repeated
    #[arg(long, value_name = "NAME")]
    pub ignore: Vec<String>,
    /// Print a table, or one JSON document
    #[arg(long, value_enum, default_value_t = Format::Table)]
    pub format: Format,
    #[arg(long, env = "SKEP_STATE_DIR", default_value = "/var/lib/skep", hide = true)]
    pub state_dir: PathBuf,
    #[arg(long, env = "SKEP_DOCKER_SOCKET", hide = true)]
    pub docker_socket: Option<PathBuf>,
}

/// Prints the findings. As with `linkerd check`, warnings alone do not fail the command. Nor do silenced
/// findings. `document` builds the JSON from the findings that count and those that are silenced.
///
/// # Errors
/// Fails if a finding has the severity `Error`, or if the checks could not run.
pub async fn run<D: Document>(
    options: &Options,
    document: fn(&[Finding], &[Finding]) -> D,
) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("only root can read the firewall and the state of this node: use sudo skep doctor");
    }
    let (found, silenced, member) = run_checks(options).await?;
    let [mut found, silenced] = [found, silenced].map(|all| report::sort_and_filter(all, &options.ignore));
    report::replace_own_command(&mut found);
    let has_errors = found.iter().any(|finding| finding.severity == Severity::Error);
    match options.format {
        Format::Json => print_json(&document(&found, &silenced))?,
        Format::Table if found.is_empty() && silenced.is_empty() => {}
        Format::Table => {
            let text = report::render(&found) + &report::render_silenced(&silenced);
            say!("{}", text.trim_end_matches('\n'));
        }
    }
    let summary = report::summary(&found);
    if has_errors {
        bail!(summary);
    }
    if matches!(options.format, Format::Table) {
        say!("{summary}");
        if let Some(member) = member {
            print_speed_hint(&member).await?;
        }
    }
    Ok(())
}

/// The hint goes to stderr, because scripts may compare the result.
async fn print_speed_hint(member: &MemberInfo) -> anyhow::Result<()> {
    let Some(uplink) = uplink(Some(member)).await? else {
        return Ok(());
    };
    match skep_host::io::firewall::run("ethtool", &["--show-features", &uplink.name]).await {
        Ok(features) => {
            if let Some(hint) = speed_hints::hint(member, &uplink, &features.unwrap_or_default()) {
                say_error!("{hint}");
            }
        }
        Err(error) => say_error!("the offloads of {} are unknown: {error:#}", uplink.name),
    }
    Ok(())
}

/// Returns the findings that count, those that are silenced, and the node's place in its swarm.
async fn run_checks(options: &Options) -> anyhow::Result<(Vec<Finding>, Vec<Finding>, Option<MemberInfo>)> {
    let engine = Engine::new(docker_socket::engine_socket(options.docker_socket.as_deref()));
    let (agent_report, info) = tokio::join!(
        with_progress("the agent", fetch_agent_report(options.pre)),
        with_progress("the Docker Engine", engine.info())
    );
    let (mut agent_report, mut found) = agent_report?;
    // The agent's result may be half a minute old. `firewall_facts` reports rules that cannot be read.
    if info.is_ok()
        && let Ok(problem) = io::docker_rules::find_problem(&engine).await
    {
        agent_report
            .findings
            .retain(|finding| finding.id != FindingId::DockerRules);
        found.extend(problem.map(docker_rules::finding));
    }
    let member = agent_report.member.as_ref();
    match &info {
        Ok(info) => {
            found.extend(engine::check(info, options.pre));
            found.extend(engine::check_old_live_restore(info));
            let listening = io::engine::listen_config().await?;
            found.extend(engine::check_socket(&listening, member.is_none()));
        }
        Err(error) => {
            let unit = io::engine::unit_status(engine.socket()).await?;
            found.push(engine::unresponsive(&chain(error), &unit));
        }
    }
    let data_root = info.as_ref().ok().map(|info| info.data_root.as_path());
    let (host, rules) = tokio::join!(
        with_progress(
            "kernel and disks",
            io::host::gather(&options.state_dir, data_root, member)
        ),
        with_progress("the firewall", firewall_facts(member, info.is_ok()))
    );
    found.extend(host::check(&host?));
    found.extend(firewall::check(&rules?));
    let is_silenced = |finding: &Finding| agent_report.silenced_checks.contains(&finding.id);
    let (silenced, found): (Vec<_>, Vec<_>) = found.into_iter().partition(is_silenced);
    Ok((
        [found, agent_report.findings].concat(),
        [silenced, agent_report.silenced].concat(),
        agent_report.member,
    ))
}

/// Fetches the agent's report, or returns a finding if the agent does not respond. Before installation, no
/// agent is expected to run, so the report is empty.
async fn fetch_agent_report(is_pre_install: bool) -> anyhow::Result<(AgentReport, Vec<Finding>)> {
    if is_pre_install {
        return Ok((AgentReport::default(), Vec::new()));
    }
    match skep_client::get_bytes("/skep/findings").await {
        Ok(response) => Ok((skep_client::decode(&response)?, Vec::new())),
        Err(error) => {
            let text = format!("the agent does not respond, so this node's tasks are not managed: {error:#}");
            let advice = Advice::new("fix the cause, and restart Skep", "journalctl -u skep -n 50");
            let finding = Finding::error(FindingId::Agent, text, advice);
            Ok((AgentReport::default(), vec![finding]))
        }
    }
}

async fn firewall_facts(member: Option<&MemberInfo>, docker_runs: bool) -> anyhow::Result<firewall::Facts> {
    let saved = skep_host::io::firewall::iptables_save().await;
    let ruleset = skep_host::io::firewall::ruleset().await;
    let errors = [saved.as_ref().err(), ruleset.as_ref().err()];
    Ok(firewall::Facts {
        read_errors: errors
            .into_iter()
            .flatten()
            .map(|error| format!("{error:#}"))
            .collect(),
        saved: saved.unwrap_or_default(),
        ruleset: ruleset.unwrap_or_default(),
        uplink: uplink(member).await?.map_or_default(|link| link.name),
        ports: required_ports(member),
        peers: member.map(|member| member.peers.clone()).unwrap_or_default(),
        docker_runs,
        is_member: member.is_some(),
    })
}

/// Returns the interface that has this node's address. Outside a swarm, returns the interface of the default
/// route.
async fn uplink(member: Option<&MemberInfo>) -> anyhow::Result<Option<Link>> {
    let address = match member {
        Some(member) => member.address,
        // A documentation address (TEST-NET-1), only for the route lookup. Nothing is sent.
        None => match system::source_address_for((Ipv4Addr::new(192, 0, 2, 1), 9).into()) {
            Ok(address) => address,
            Err(_) => return Ok(None),
        },
    };
    let snapshot = Links::open()?.snapshot().await?;
    Ok(snapshot.by_address(address).cloned())
}

/// Returns the ports that must be open. A host that is not in a swarm is treated as a future manager.
fn required_ports(member: Option<&MemberInfo>) -> Vec<(&'static str, u16)> {
    let mut ports = Vec::new();
    // Check no ports in an IPv6 swarm, because `skep doctor` reads only IPv4 firewall rules. There, the
    // agent's connectivity tests report closed ports.
    if member.is_some_and(|member| member.address.is_ipv6()) {
        return ports;
    }
    if member.is_none_or(|member| member.is_manager) {
        ports.push(("tcp", DEFAULT_PORT));
    }
    ports.push(("udp", skep_failover::DEFAULT_PORT));
    ports.push(("udp", member.map_or(VXLAN_PORT, |member| member.data_path_port)));
    let tunnel = member.into_iter().flat_map(|member| &member.tunnel_ports);
    ports.extend(tunnel.map(|port| ("udp", *port)));
    ports
}

/// Runs `work`, and prints a progress message to stderr if it is slow.
async fn with_progress<T>(what: &str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    match timeout(PROGRESS_DELAY, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            say_error!("still checking {what}");
            work.await
        }
    }
}

#[cfg(test)]
mod tests;
