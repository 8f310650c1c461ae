//! Installs and maintains this host's port forwarding in the kernel: the nftables table, the routes for
//! replies, and the iptables rule that accepts forwarded connections in `DOCKER-USER`.

use std::path::Path;

use anyhow::Context;
use futures_util::future::try_join_all;
use skep_host::io::system::interfaces;
use skep_network::firewall::io::iptables;
use skep_network::port_forwarding::core::host::{HostTable, MARK_MASQUERADED};
use skep_network::port_forwarding::core::rules::{self, PortForward};
use skep_network::port_forwarding::core::targets::{ConnectTest, TargetHealth};
use skep_network::port_forwarding::io::file::PortForwardingFile;
use skep_network::port_forwarding::io::{nft_table, reply_routes};

use super::health_check;

/// The max number of health check rounds that run for a new table while a port has no target. Several rounds
/// are needed because other hosts may receive the table slightly later.
const INITIAL_CHECK_ROUNDS: u32 = 3;

#[derive(Debug)]
pub struct PortForwarder {
    host: HostTable,
    health: TargetHealth,
    /// The nftables script that was last applied. Empty if an earlier agent process wrote the table.
    script: String,
    /// The warnings that were logged last. `None` until the targets of this table have been tested.
    logged: Option<Vec<String>>,
}

impl PortForwarder {
    pub fn new(host: HostTable) -> PortForwarder {
        PortForwarder {
            host,
            health: TargetHealth::default(),
            script: String::new(),
            logged: None,
        }
    }

    /// Whether `other` has the same hosts as the current table. If so, the firewall marks and routes stay the
    /// same.
    pub fn has_same_hosts(&self, other: &HostTable) -> bool {
        self.host.own == other.own && self.host.table.hosts == other.table.hosts
    }

    /// Switches to a table with the same hosts. Keeps the results of the health checks.
    pub fn set_table(&mut self, host: HostTable) {
        self.host = host;
        self.logged = None;
    }

    /// Restores the rules and routes that are missing after a boot, a start of Docker or a reload of the
    /// firewall.
    pub async fn repair(&mut self) -> anyhow::Result<()> {
        iptables::add_forwarded_rule().await?;
        reply_routes::run_batch(&rules::routes(&self.host)).await?;
        if !nft_table::exists().await? {
            self.script.clear();
            self.apply_rules().await?;
        }
        Ok(())
    }

    /// Runs health checks on the targets, and sends new connections to the best targets.
    pub async fn refresh_targets(&mut self) -> anyhow::Result<()> {
        let rounds = if self.logged.is_none() {
            INITIAL_CHECK_ROUNDS
        } else {
            1
        };
        for _ in 0..rounds {
            self.test_targets().await?;
            if self.forwards().iter().all(|(_, targets)| !targets.is_empty()) {
                break;
            }
        }
        let warnings = self.warnings();
        if self.logged.as_ref() != Some(&warnings) {
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            self.logged = Some(warnings);
        }
        self.apply_rules().await
    }

    async fn test_targets(&mut self) -> anyhow::Result<()> {
        let transparent_mark = self.host.transparent_mark();
        let run = |test: ConnectTest| {
            let mark = if test.is_spoofed {
                transparent_mark?
            } else {
                MARK_MASQUERADED
            };
            Some(async move { health_check::run(test, mark).await.map(|result| (test, result)) })
        };
        let tests: Vec<_> = self
            .health
            .tests(&self.host)
            .into_iter()
            .filter_map(run)
            .collect();
        let results = try_join_all(tests).await.context("test the other hosts")?;
        self.health.record(results);
        Ok(())
    }

    pub fn warnings(&self) -> Vec<String> {
        self.health.warnings(&self.host)
    }

    async fn apply_rules(&mut self) -> anyhow::Result<()> {
        let script = rules::script(&self.host, &self.forwards(), &interfaces()?);
        if script != self.script {
            nft_table::apply(&script).await?;
            self.script = script;
        }
        Ok(())
    }

    fn forwards(&self) -> Vec<PortForward<'_>> {
        let ports = self.host.forwarded_ports();
        ports
            .map(|port| (port, self.health.targets(&self.host, port)))
            .collect()
    }
}

/// Removes the port forwarding rules and the stored table. The caller must ensure that no agent is still
/// maintaining the rules.
///
/// # Errors
/// Fails if a step fails. The file is removed last, so that the removal can be retried.
pub async fn remove(state_dir: &Path) -> anyhow::Result<()> {
    let file = PortForwardingFile::new(state_dir);
    if file.exists() {
        remove_rules().await?;
    }
    Ok(file.remove()?)
}

pub async fn remove_rules() -> anyhow::Result<()> {
    nft_table::apply(&rules::removal_script()).await?;
    reply_routes::run_batch(&rules::routes_removal()).await?;
    Ok(iptables::remove_forwarded_rule().await?)
}
