//! `skep migrate undo` for several hosts, at any point during or after the migration. All migrated hosts go
//! back at the same time, and Skep's services pause meanwhile. Services that never left Docker Swarm keep
//! running.
//!
//! Skep's state is saved in [`SealedState`] before the first host leaves Skep. From then on, every action is
//! idempotent.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::json;
use skep_client::prompt::confirm;
use skep_common::disk;
use skep_host::docker_socket::engine_socket;
use skep_host::say;
use skep_migrate_common::command::ConsentOptions;
use skep_model::{Availability, NodeId, NodeSpec, NodeState, Role};
use skep_orchestrator::backup_file::Backup;
use skep_orchestrator::state::{ClusterState, node_name};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::migrator::{Migrator, ObservedState, SWARM_TIMEOUT, TASK_TIMEOUT};
use super::progress_record::{Host, MigrationRecord, Phase};
use super::protocol::{HostRequest, Method, Swarm};
use crate::core::availability;
use crate::core::import::{copy_services, missing_services};
use crate::core::inventory::note_missing_files;
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::node_named;
use crate::core::undo::{Difference, Scope, compare};
use crate::engine::encrypted_state::SealedState;
use crate::engine::engine_api::EngineApi;
use crate::engine::prune_holds::NOT_ALL_RUNNING;
use crate::engine::retry::retry;
use crate::engine::{docker_services, drain, undo_writer};

/// The port on which the nodes of Docker Swarm tell each other about their tasks.
const GOSSIP_PORT: u16 = 7946;
/// Covers an election, which Docker's managers begin after 10 to 20 s.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

type Names = BTreeSet<String>;

impl Migrator {
    /// Undoes the migration on all hosts. If this resumes an interrupted undo, `discard_changes` drops the
    /// changes that Docker has not applied yet.
    pub async fn undo(mut self, consent: &ConsentOptions, discard_changes: bool) -> anyhow::Result<()> {
        self.broadcast(HostRequest::StartServices).await?;
        self.broadcast(HostRequest::CheckReturn).await?;
        let only = match self.record.phase.clone() {
            Phase::Undoing { .. } if discard_changes => {
                confirm(
                    consent.yes,
                    "All services that Docker has not taken yet are given up. Continue?",
                )?;
                Some(Names::new())
            }
            Phase::Undoing { only } => {
                self.refresh_sealed_state(only.is_none()).await?;
                only
            }
            _ if discard_changes => {
                bail!("the old swarm no longer has the services that have moved: leave --discard-changes out")
            }
            _ => self.begin_undo(consent).await?,
        };
        let stopped = "the rollback has stopped. `skep migrate undo` resumes it";
        let last = self.roll_back(only.as_ref()).await.context(stopped)?;
        let baseline = self.record.baseline.clone();
        let read = async || {
            let observed = self.observe().await?;
            self.update_forwarding(&observed).await?;
            Ok(observed.old)
        };
        let all_run =
            docker_services::wait_until_running(&baseline, last.created_at, TASK_TIMEOUT, read).await;
        drain::restore_availability(&self.read_old()?)
            .await
            .context(stopped)?;
        if all_run.is_ok() {
            self.broadcast(HostRequest::Release).await.context(stopped)?;
            self.broadcast(HostRequest::RemoveSavedFiles)
                .await
                .context(stopped)?;
        }
        self.clean_up().await.context(stopped)?;
        say!("\nAll hosts are in their Docker swarm again.");
        all_run.context(NOT_ALL_RUNNING)
    }

    /// Prompts the user, and saves Skep's state. Returns the names of the services that go back, or `None`
    /// for everything.
    async fn begin_undo(&mut self, consent: &ConsentOptions) -> anyhow::Result<Option<Names>> {
        let check = |difference: &Difference| difference.notes.check(&consent.accept_loss);
        let (_, _, preview) = self.plan_undo().await?;
        say!("{}\n", preview.summary());
        check(&preview)?;
        confirm(
            consent.yes,
            "The services that run in Skep stop, and start again in Docker Swarm. Continue?",
        )?;
        // Plan again, because a user may have deployed services while the prompt was waiting.
        let (backup, only, difference) = self.plan_undo().await?;
        check(&difference)?;
        SealedState::beside(&self.swarm_dir).store(&backup)?;
        self.enter_phase(Phase::Undoing { only: only.clone() })?;
        Ok(only)
    }

    /// Updates the saved state. If `undo` was interrupted before it changed anything, Skep's swarm has kept
    /// running, and may have newer services than the saved state.
    async fn refresh_sealed_state(&mut self, is_full_undo: bool) -> anyhow::Result<()> {
        let statuses = retry(SWARM_TIMEOUT, async || self.fetch_statuses().await).await?;
        if !is_full_undo || statuses.values().any(|status| status.swarm != Some(Swarm::Skep)) {
            return Ok(());
        }
        let sealed_state = SealedState::beside(&self.swarm_dir);
        let mut backup = sealed_state
            .load()?
            .context("the sealed copy of Skep's state is gone")?;
        let skep = retry(SWARM_TIMEOUT, async || self.observe().await).await?.skep;
        let availability =
            |state: &ClusterState| Vec::from_iter(state.nodes.values().map(|node| node.spec.availability));
        if availability(&skep) == availability(&backup.state) {
            backup.state = skep;
            sealed_state.store(&backup)?;
        }
        Ok(())
    }

    /// Returns what must be written back to Docker: Skep's state, the names of the services that go back
    /// (`None` for all), and the steps.
    async fn plan_undo(&mut self) -> anyhow::Result<(Backup, Option<Names>, Difference)> {
        let observed = retry(SWARM_TIMEOUT, async || self.observe().await).await?;
        let is_known = |id: &NodeId| self.record.hosts.iter().any(|host| host.id == *id);
        if let Some(node) = observed.skep.nodes.values().find(|node| !is_known(&node.id)) {
            bail!(
                "the node {} joined after the migration started, and has no way back: remove it from Skep's swarm first",
                node_name(node)
            );
        }
        let sealed_state = SealedState::beside(&self.swarm_dir);
        let docker = &observed.docker.backup.state;
        let mut backup = Backup {
            state: if observed.skep.cluster.is_some() {
                observed.skep.clone()
            } else {
                docker.clone()
            },
            node_id: observed.docker.backup.node_id.clone(),
            created_at: observed.docker.backup.created_at,
        };
        if let Phase::Switching { services, .. } = &self.record.phase {
            let sealed = sealed_state
                .load()?
                .context("the sealed copy of the services is gone")?;
            let missing = missing_services(&backup.state, services);
            copy_services(&mut backup.state, &sealed.state, &missing);
            // Keep the node id from the saved state (`sealed`), because it names the host that creates Skep's
            // swarm. `backup` will replace the saved state. If the power then fails before the migration's
            // record says `Undoing`, the interrupted migration step resumes from `backup`, and needs that id.
            backup.node_id = sealed.node_id;
        }
        let gone = backup
            .state
            .services
            .values()
            .filter(|service| !docker.services.contains_key(&service.id));
        let only = (self.record.phase != Phase::Done)
            .then(|| gone.map(|service| service.spec.name.clone()).collect::<Names>());
        // Constraints must be checked against the roles that the undo restores.
        let mut old = observed.old.clone();
        for node in &mut old.nodes {
            let host = self.record.hosts.iter().find(|host| host.id == node.id);
            node.spec.role = host.map_or(node.spec.role, |host| host.spec.role);
        }
        let mut difference = difference(&backup.state, &old, only.as_ref())?;
        note_missing_files(&observed.skep, &self.inventories().await?, &mut difference.notes);
        Ok((backup, only, difference))
    }

    /// Moves all hosts and services back to Docker Swarm. Returns the last state of Skep's swarm.
    async fn roll_back(&mut self, only: Option<&Names>) -> anyhow::Result<Backup> {
        let backup = SealedState::beside(&self.swarm_dir)
            .load()?
            .context("the sealed copy of Skep's state is gone")?;
        let inventories = self.hold(&backup.state).await?;
        self.record.baseline.update(&backup.state, &inventories);
        self.record.store(&self.swarm_dir)?;
        self.stop_skep_tasks().await?;
        self.leave_skep().await?;
        self.record.moved.clear();
        say!("  returning to Docker Swarm");
        self.return_to_docker().await?;
        self.restore_nodes().await?;
        say!("  starting the services in Docker Swarm");
        let compare = || difference(&backup.state, &self.read_old()?, only);
        undo_writer::write_with_retry(&engine_socket(None), compare).await?;
        Ok(backup)
    }

    /// Returns this manager first. A worker that starts before a manager listens for gossip tries again only
    /// after 60 s, and reaches no remote task meanwhile (moby libnetwork/networkdb/cluster.go).
    async fn return_to_docker(&mut self) -> anyhow::Result<()> {
        let local = self.connection(&self.record.local_id);
        local.call::<()>(&HostRequest::ReturnToDocker).await?;
        // Go on after a failure, because this manager may need the other hosts for its quorum.
        if let Err(error) = self.wait_for_gossip().await {
            say!("  warning: tasks on different hosts may not reach each other for 90 s: {error:#}");
        }
        self.broadcast(HostRequest::ReturnToDocker).await
    }

    async fn wait_for_gossip(&mut self) -> anyhow::Result<()> {
        self.unlock().await?;
        let address = SocketAddr::new(self.record.local_host()?.address, GOSSIP_PORT);
        retry(GOSSIP_TIMEOUT, async || {
            let what = || format!("Docker Swarm does not listen on {address}");
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
            connected.with_context(what)?.map(drop).with_context(what)
        })
        .await
    }

    async fn clean_up(&mut self) -> anyhow::Result<()> {
        self.stop_forwarding().await?;
        // Remove the migration's record before the saved state, because a command that finds the record needs
        // that state.
        let path = MigrationRecord::path(&self.swarm_dir);
        disk::remove(&path).with_context(|| format!("remove {}", path.display()))?;
        SealedState::beside(&self.swarm_dir).delete()
    }

    /// Stops Skep's tasks by draining all nodes. A drain gives each task its grace period, whereas a host
    /// that leaves Skep kills its containers. With all nodes drained, no task is rescheduled.
    async fn stop_skep_tasks(&mut self) -> anyhow::Result<()> {
        let statuses = retry(SWARM_TIMEOUT, async || self.fetch_statuses().await).await?;
        let in_skep = statuses
            .iter()
            .filter(|(_, status)| status.is_active_in(Swarm::Skep));
        let Some((manager, _)) = in_skep.clone().find(|(_, status)| status.is_manager) else {
            return Ok(());
        };
        // Skip the drain if no task runs. An interrupted `undo` may have stopped the tasks and then left
        // Skep's swarm without a quorum.
        if in_skep.clone().all(|(_, status)| status.running.is_empty()) {
            return Ok(());
        }
        say!("  stopping the tasks in Skep");
        let hosts: BTreeSet<NodeId> = in_skep.map(|(id, _)| id.clone()).collect();
        for availability in [Availability::Pause, Availability::Drain] {
            for id in &hosts {
                let skep = (Swarm::Skep, manager);
                self.update_node(skep, id, |spec| {
                    spec.availability = spec.availability.max(availability.into())
                })
                .await?;
            }
        }
        retry(TASK_TIMEOUT, async || {
            let statuses = self.fetch_statuses().await?;
            let is_busy = |host: &&Host| !statuses[&host.id].running.is_empty();
            match self.record.hosts_by_id(&hosts).find(is_busy) {
                Some(host) => bail!("tasks of Skep still run on {}", host.name),
                None => Ok(()),
            }
        })
        .await
    }

    /// Makes all hosts leave Skep's swarm. Workers leave first, because a leaving node notifies a manager.
    async fn leave_skep(&self) -> anyhow::Result<()> {
        retry(SWARM_TIMEOUT, async || {
            let statuses = self.fetch_statuses().await?;
            let members = self
                .record
                .hosts
                .iter()
                .filter(|host| statuses[&host.id].swarm == Some(Swarm::Skep));
            let mut members: Vec<&Host> = members.collect();
            members.sort_by_key(|host| statuses[&host.id].is_manager);
            for host in members {
                say!("  {} leaves Skep's swarm", host.name);
                self.connection(&host.id)
                    .call_api(Swarm::Skep, Method::Post, "/swarm/leave?force=true", None)
                    .await?;
            }
            Ok(())
        })
        .await
    }

    /// Unlocks this host's Docker swarm if needed. With autolock, the swarm is locked after Docker restarts.
    async fn unlock(&mut self) -> anyhow::Result<()> {
        let key = json!({"UnlockKey": self.read_old()?.cluster.unlock_key});
        let api = EngineApi::local();
        retry(SWARM_TIMEOUT, async || {
            if api.get("/info").await?["Swarm"]["LocalNodeState"] != "locked" {
                return Ok(());
            }
            say!("  unlocking the Docker swarm");
            api.post("/swarm/unlock", &key, None).await
        })
        .await
    }

    /// Waits for all nodes, and restores the roles and the availability that they had before the migration. A
    /// paused node that had tasks is active for now.
    async fn restore_nodes(&mut self) -> anyhow::Result<()> {
        let local_id = self.record.local_id.clone();
        self.unlock().await?;
        // An interrupted role change may have cost the Docker swarm its quorum. `set_role` restores the
        // quorum.
        self.set_role(self.record.local_host()?, Role::Manager).await?;
        let not_ready = |observed: &ObservedState, record: &MigrationRecord| {
            let is_back = |host: &Host| {
                let node = node_named(&observed.old, &host.id);
                observed.statuses[&host.id].is_active_in(Swarm::Docker)
                    && node.is_some_and(|node| node.state() == NodeState::Ready)
            };
            let host = record.hosts.iter().find(|host| !is_back(host))?;
            Some(format!("{} is not ready in Docker Swarm", host.name))
        };
        self.wait_until(SWARM_TIMEOUT, not_ready).await?;
        // Promote the old managers one at a time, because Docker can fail if two managers join at once
        // (swarmkit issue 2196). No task starts during the promotions, so the hosts are not busy and respond
        // quickly.
        let managers = self.record.hosts.iter().filter(|host| host.is_manager());
        for host in managers.filter(|host| host.id != local_id) {
            say!("  making {} a manager of Docker Swarm", host.name);
            self.set_role(host, Role::Manager).await?;
        }
        for host in &self.record.hosts {
            let restore = |spec: &mut NodeSpec| {
                availability::restore(spec);
                spec.availability = host.spec.availability;
                if self.record.baseline.has_tasks_on(&host.id) {
                    availability::suspend_pause(spec);
                }
            };
            self.update_node((Swarm::Docker, &local_id), &host.id, restore)
                .await?;
        }
        Ok(())
    }
}

fn difference(skep: &ClusterState, docker: &OldSwarm, only: Option<&Names>) -> anyhow::Result<Difference> {
    let scope = match only {
        None => Scope::Everything { after_restart: true },
        Some(names) => Scope::Services(names.clone()),
    };
    Ok(compare(skep, docker, &scope)?)
}
