//! Installs and maintains this host's port forwarding in the kernel: the nftables table, the routes for replies, and the iptables rule that accepts forwarded connections in `DOCKER-USER`.

use std::path::Path;

use anyhow::Context;
use futures_util::future::try_join_all;
use skep_host::io::system::interfaces;
use skep_network::core::forwarding::host::{HIDDEN, HostTable};
use skep_network::core::forwarding::rules::{self, Way};
use skep_network::core::forwarding::targets::{Health, Test};
use skep_network::io::forwarding_file::PassingFile;
use skep_network::io::{iptables, nft, routes};

use super::test;

/// How many test rounds run for a new table before a port is left without targets. Other hosts may get the table a moment later.
const FIRST_ROUNDS: u32 = 3;

#[derive(Debug)]
pub struct Kernel {
    host: HostTable,
    health: Health,
    /// The script that is in force. It is empty if an earlier agent wrote the table.
    script: String,
    /// The warnings that were logged last. `None` until the targets of this table have been tested.
    logged: Option<Vec<String>>,
}

impl Kernel {
    pub fn new(host: HostTable) -> Kernel {
        Kernel {
            host,
            health: Health::default(),
            script: String::new(),
            logged: None,
        }
    }

    /// Whether `other` numbers all hosts as the current table does, so that marks and routes stay the same.
    pub fn has_hosts_of(&self, other: &HostTable) -> bool {
        self.host.own == other.own && self.host.table.hosts == other.table.hosts
    }

    /// Switches to a table with the same hosts. Their test results are kept.
    pub fn change(&mut self, host: HostTable) {
        (self.host, self.logged) = (host, None);
    }

    /// Adds what is missing after a boot, a start of Docker or a reload of the firewall.
    pub async fn repair(&mut self) -> anyhow::Result<()> {
        iptables::let_passed_through().await?;
        routes::change(&rules::routes(&self.host)).await?;
        if !nft::has_passing().await? {
            self.script.clear();
            self.write().await?;
        }
        Ok(())
    }

    /// Tests the targets, and sends new connections to the best ones.
    pub async fn follow_targets(&mut self) -> anyhow::Result<()> {
        let rounds = if self.logged.is_none() { FIRST_ROUNDS } else { 1 };
        for _ in 0..rounds {
            self.test().await?;
            if self.ways().iter().all(|(_, targets)| !targets.is_empty()) {
                break;
            }
        }
        let warnings = self.warnings();
        if self.logged.as_ref() != Some(&warnings) {
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
            self.logged = Some(warnings);
        }
        self.write().await
    }

    async fn test(&mut self) -> anyhow::Result<()> {
        let kept = self.host.kept();
        let run = |test: Test| {
            let mark = if test.is_foreign { kept? } else { HIDDEN };
            Some(async move { test::run(test, mark).await.map(|answer| (test, answer)) })
        };
        let tests: Vec<_> = self
            .health
            .tests(&self.host)
            .into_iter()
            .filter_map(run)
            .collect();
        let results = try_join_all(tests).await.context("test the other hosts")?;
        self.health.note(results);
        Ok(())
    }

    pub fn warnings(&self) -> Vec<String> {
        self.health.warnings(&self.host)
    }

    async fn write(&mut self) -> anyhow::Result<()> {
        let script = rules::script(&self.host, &self.ways(), &interfaces()?);
        if script != self.script {
            nft::apply_passing(&script).await?;
            self.script = script;
        }
        Ok(())
    }

    fn ways(&self) -> Vec<Way<'_>> {
        let ports = self.host.leaving();
        ports
            .map(|port| (port, self.health.targets(&self.host, port)))
            .collect()
    }
}

/// Removes the rules and the stored table. No agent may be maintaining them meanwhile.
///
/// # Errors
/// When a step fails. The file is removed last, so that the removal can be retried.
pub async fn remove(state_dir: &Path) -> anyhow::Result<()> {
    let file = PassingFile::new(state_dir);
    if file.exists() {
        remove_rules().await?;
    }
    Ok(file.remove()?)
}

pub async fn remove_rules() -> anyhow::Result<()> {
    nft::apply_passing(&rules::removal()).await?;
    routes::change(&rules::routes_removal()).await?;
    Ok(iptables::stop_passed().await?)
}
