//! Notices when other programs change the node's firewall: `nft flush ruleset`, `firewall-cmd --reload`, or a
//! restart of Docker (perhaps with another `firewall-backend`). Restores Skep's iptables rules and the
//! firewalld zone of its interfaces, and turns `ip_forward` on. The reconciler restores the nftables table.
//! Also reports whether the host's own rules must apply to the routing mesh.
//!
//! The kernel notifies this task when Skep's table or rules are flushed. Other changes, such as a new chain
//! of dockerd, wait for the next regular check. `core/check_schedule.rs` skips that check if nothing has
//! changed. Firewall commands are slow on a busy machine. They run in this separate task, so that they do not
//! delay the network reconciler's handling of dead nodes.

use std::future::pending;
use std::io;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_docker::engine::Engine;
use skep_host::error_format::chain;
use skep_host::io::dockerd;
use tokio::sync::watch;

use crate::NetworkError;
use crate::firewall::core::check_schedule::{CheckSchedule, Signs};
use crate::firewall::core::docker_user::DockerUser;
use crate::firewall::core::ufw::rules::Rules;
use crate::firewall::io::nft_events::NftEvents;
use crate::firewall::io::user_rules::UserRules;
use crate::firewall::io::{boot, firewalld, iptables, nftables};
use crate::io::sysctl;
use crate::io::tool_error::ToolError;
use crate::ipsec::io::xfrm::PolicyEvents;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a second check after rules were lost. dockerd may still be restoring its own chains
/// during the first check.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// The result of the last firewall check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FirewallStatus {
    pub is_table_missing: bool,
    /// How often another program has changed Skep's table.
    pub table_changes: u64,
    /// `None` until a check has succeeded.
    pub docker_user: Option<DockerUser>,
    /// `None` until ufw's chains were listed.
    pub ufw: Option<Arc<Rules>>,
    /// A message for the user about each check or repair that failed.
    pub problems: Vec<String>,
}

/// Checks and repairs the firewall until this future is dropped. `ingress_address` is the destination that
/// `DOCKER-USER` sees for clients of the routing mesh, or `None` while that is unknown. `gwbridge` is the
/// interface of `docker_gwbridge`.
pub async fn run(
    status: watch::Sender<FirewallStatus>,
    mut user_rules: UserRules,
    engine: Engine,
    mut ingress_address: watch::Receiver<Option<Ipv4Addr>>,
    mut gwbridge: watch::Receiver<Option<String>>,
) {
    let mut tick = timer_grid::interval(CHECK_INTERVAL);
    let mut events = NftEvents::open().inspect_err(log_events_error).ok();
    let mut schedule = CheckSchedule::default();
    let mut policies = PolicyEvents::subscribe();
    let mut has_new_policies = false;
    let mut docker_started = pin!(boot::wait_for_docker(engine));
    loop {
        let mut is_requested = true;
        let awaited_docker = user_rules.awaits_docker;
        tokio::select! {
            () = &mut docker_started, if awaited_docker => user_rules.awaits_docker = false,
            _ = tick.tick() => is_requested = has_new_policies || user_rules.ufw.is_due(),
            // The check waits for the next tick, because a VPN server changes its policies for each client.
            () = policies.changed(), if !has_new_policies => {
                has_new_policies = true;
                continue;
            }
            Ok(()) = ingress_address.changed() => {}
            Ok(()) = gwbridge.changed() => {}
            result = wait_for_rule_loss(events.as_mut()) => match result {
                Ok(()) => tick.reset_after(RECHECK_DELAY),
                Err(error) => {
                    log_events_error(&error);
                    events = None;
                }
            },
        }
        if events.as_mut().is_some_and(NftEvents::take_table_change) {
            status.send_modify(|status| status.table_changes += 1);
        }
        let signs = read_signs(&status.borrow(), events.as_mut());
        if !schedule.take_due(is_requested, signs) {
            continue;
        }
        let address = *ingress_address.borrow_and_update();
        let has_new_rules = events.as_mut().is_none_or(NftEvents::take_new_rules);
        let bridge = gwbridge.borrow_and_update().clone();
        let has_new_rules = std::mem::take(&mut has_new_policies)
            || has_new_rules
            || signs.has_legacy_tables
            || awaited_docker;
        check(
            &status,
            &mut user_rules,
            address,
            bridge.as_deref(),
            has_new_rules,
        )
        .await;
    }
}

fn read_signs(status: &FirewallStatus, events: Option<&mut NftEvents>) -> Signs {
    Signs {
        has_events: events.is_none_or(NftEvents::take_events),
        has_legacy_tables: iptables::has_legacy_tables(),
        has_problems: status.is_table_missing || !status.problems.is_empty(),
        is_forwarding_ipv4: matches!(sysctl::is_forwarding(), Ok(true)),
        is_forwarding_ipv6: sysctl::is_forwarding_ipv6(),
    }
}

async fn wait_for_rule_loss(events: Option<&mut NftEvents>) -> io::Result<()> {
    match events {
        Some(events) => events.wait_for_rule_loss().await,
        None => pending().await,
    }
}

fn log_events_error(error: &io::Error) {
    tracing::warn!(
        error = %chain(error),
        "cannot receive nftables events; flushed rules are found within {} s", CHECK_INTERVAL.as_secs()
    );
}

async fn check(
    status: &watch::Sender<FirewallStatus>,
    user_rules: &mut UserRules,
    ingress_address: Option<Ipv4Addr>,
    gwbridge: Option<&str>,
    has_new_rules: bool,
) {
    let known = status.borrow().docker_user.unwrap_or_default();
    let table = has_tables(known).await;
    // If Skep's nftables table is missing, notify the network reconciler now, because the checks below may be
    // slow. Notify it again at every check until the table is back, because its attempt to restore the table
    // may have failed.
    let is_gone = matches!(table, Ok(false));
    status.send_if_modified(|status| {
        status.is_table_missing = is_gone;
        is_gone
    });
    // This check comes first, because ports may be open until it ends.
    let followed = follow_user_rules(status, user_rules, ingress_address, has_new_rules).await;
    let (rules, zone) = tokio::join!(ensure_rules(gwbridge), firewalld::ensure());
    let errors = [
        followed.err().map(|error| error.to_string()),
        user_rules.record().await.err().map(|error| chain(&error)),
        table.err().map(|error| error.to_string()),
        rules.err().map(|error| error.to_string()),
        zone.err().map(|error| error.to_string()),
    ];
    let problems: Vec<String> = errors.into_iter().flatten().collect();
    status.send_if_modified(|status| {
        let is_new = status.problems != problems;
        status.problems = problems;
        is_new
    });
}

/// Whether the tables exist that the reconciler's firewall step installs.
async fn has_tables(rules: DockerUser) -> Result<bool, ToolError> {
    Ok(nftables::exists().await? && (!rules.needs_tables() || nftables::has_user_table().await?))
}

async fn follow_user_rules(
    status: &watch::Sender<FirewallStatus>,
    user_rules: &mut UserRules,
    ingress_address: Option<Ipv4Addr>,
    has_new_rules: bool,
) -> Result<(), ToolError> {
    let refreshed = user_rules.refresh(has_new_rules).await;
    let found = user_rules.current();
    // Report the rules first, so that they apply even if the accept rule cannot be added.
    let before = status.borrow().docker_user;
    status.send_if_modified(|status| {
        let is_new = status.docker_user != Some(found) || status.ufw != user_rules.ufw.rules;
        status.docker_user = Some(found);
        status.ufw.clone_from(&user_rules.ufw.rules);
        is_new
    });
    if found.has_ipv4_rules && ingress_address.is_some() {
        iptables::ensure_mesh_rules(ingress_address).await?;
    } else if !found.has_ipv4_rules && before.is_none_or(|before| before.has_ipv4_rules) {
        iptables::ensure_mesh_rules(None).await?;
    }
    refreshed
}

async fn ensure_rules(gwbridge: Option<&str>) -> Result<(), NetworkError> {
    if iptables::ensure().await? && !sysctl::is_forwarding()? && !dockerd::settings()?.leaves_forwarding {
        sysctl::enable_forwarding()?;
    }
    // A new agent does not know the bridge at first, and must not remove the rule then.
    if gwbridge.is_some() {
        iptables::ensure_host_port_rule(gwbridge).await?;
    }
    Ok(())
}
