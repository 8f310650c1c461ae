//! Executes one step of a multi-host migration (`core/multi_host_steps.rs`). Every action first checks
//! whether it is needed, so a step can be repeated from its beginning after a crash of any host.
//!
//! A service with data never runs in both swarms. It is saved in an encrypted file ([`SealedState`]) and
//! removed from Docker Swarm. Skep imports it only after every host has reported that none of the service's
//! containers is running.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use skep_host::say;
use skep_model::{Availability, Command, Node, NodeId, NodeState, Role, ServiceId, TaskState};
use skep_orchestrator::backup_file::Backup;
use skep_orchestrator::state::{ClusterState, is_job};
use skep_orchestrator::{snapshot, unmigrated_nodes};
use tokio::time::sleep;

use super::migrator::{Migrator, ObservedState, REQUEST_DRAIN_DELAY, SWARM_TIMEOUT, TASK_TIMEOUT};
use super::progress_record::{Host, MigrationRecord, Phase};
use super::protocol::{HostRequest, Swarm};
use crate::core::import::{
    ImportScope, copy_services, import, missing_services, name_collisions, without_services,
};
use crate::core::service_requirements::in_both_swarms;
use crate::core::service_routing::not_running;
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::node_named;
use crate::engine::encrypted_state::SealedState;
use crate::engine::engine_api::EngineApi;
use crate::engine::retry::retry;

impl Migrator {
    /// Starts the services in Skep, and removes them from Docker Swarm once they run in Skep. If a user
    /// changes one of the services meanwhile, all of them stay in both swarms, and this step is repeated.
    pub async fn overlap(
        &mut self,
        observed: &ObservedState,
        services: &BTreeSet<ServiceId>,
    ) -> anyhow::Result<()> {
        say!("  starting them in Skep");
        self.import(
            observed,
            &observed.docker.backup.state,
            services,
            ImportScope::Needed,
        )
        .await?;
        let missing = |observed: &ObservedState, record: &MigrationRecord| {
            first_not_running(observed, record, services)
        };
        let stays = "Docker Swarm still serves these services, because they do not run in Skep";
        self.wait_until(TASK_TIMEOUT, missing).await.context(stays)?;
        sleep(REQUEST_DRAIN_DELAY).await;
        let observed = self.wait_until(SWARM_TIMEOUT, missing).await.context(stays)?;
        let docker = &observed.docker.backup.state.services;
        let skep = &observed.skep.services;
        let is_changed = |id: &ServiceId| {
            docker
                .get(id)
                .is_some_and(|old| skep.get(id).is_none_or(|new| new.spec != old.spec))
        };
        if services.iter().any(is_changed) {
            say!("  they were changed in the meantime");
            return Ok(());
        }
        say!("  removing them from Docker Swarm");
        Self::remove_from_docker(&observed.old, services).await
    }

    /// Records that these hosts and services are switching swarms. [`Migrator::switch`] does the work.
    pub fn begin_switch(
        &mut self,
        observed: &ObservedState,
        hosts: BTreeSet<NodeId>,
        services: BTreeSet<ServiceId>,
    ) -> anyhow::Result<()> {
        // Choose the host that creates Skep's swarm, preferably a manager. The choice matters only in the
        // migration's first step.
        let founder = self
            .record
            .hosts_by_id(&hosts)
            .max_by_key(|host| host.is_manager());
        let founder = founder.map_or(&self.record.local_id, |host| &host.id);
        let translated = self
            .reader
            .translate(&observed.old, node_named(&observed.old, founder))?;
        SealedState::beside(&self.swarm_dir).store(&translated.backup)?;
        self.enter_phase(Phase::Switching { hosts, services })
    }

    pub async fn switch(
        &mut self,
        hosts: BTreeSet<NodeId>,
        mut services: BTreeSet<ServiceId>,
    ) -> anyhow::Result<()> {
        let sealed_state = SealedState::beside(&self.swarm_dir);
        let mut backup = sealed_state
            .load()?
            .context("the sealed copy of the services is gone")?;
        let mut observed = self.refresh().await?;
        if observed.hosts_in(Swarm::Docker).contains(&self.record.local_id) {
            self.demote(&observed, &hosts).await?;
            // Read the swarms again, because a user may have deployed services since this step began.
            observed = self.refresh().await?;
            let leaving = observed.migration_state(&self.record).leaving_with(&hosts);
            services.extend(leaving.into_iter().flat_map(|group| group.services));
            copy_services(&mut backup.state, &observed.docker.backup.state, &services);
            check_import(&backup.state, &observed.skep, &services)?;
            sealed_state.store(&backup)?;
            let hosts = hosts.clone();
            let services = services.clone();
            self.enter_phase(Phase::Switching { hosts, services })?;
        }
        self.drain_hosts(&observed, &hosts, &services).await?;
        if !hosts.is_empty() {
            say!("  leaving Docker Swarm");
            let leaving = self.record.hosts_by_id(&hosts);
            self.call_all::<()>(leaving, |_| HostRequest::LeaveDocker).await?;
            say!("  joining Skep's swarm");
            self.join(&backup, &hosts).await?;
        }
        say!("  starting the services in Skep");
        let observed = self.refresh().await?;
        let missing = missing_services(&observed.skep, &services);
        let is_last = hosts.contains(&self.record.local_id);
        let duplicates = name_collisions(&observed.docker.backup.state, &backup.state);
        let is_due = |name: &&String| {
            backup
                .state
                .service_named(name)
                .is_some_and(|service| missing.contains(&service.id))
        };
        if let Some(name) = duplicates.iter().find(is_due).filter(|_| !is_last) {
            bail!(
                "the service {name} is on its way to Skep, and was deployed in Docker Swarm again: remove it there"
            );
        }
        self.import(&observed, &backup.state, &missing, ImportScope::Needed)
            .await?;
        self.import_others(is_last).await?;
        self.record.moved.extend(hosts);
        self.enter_phase(Phase::BetweenSteps)?;
        sealed_state.delete()
    }

    /// Imports into Skep the services that run in both swarms throughout the migration. After the last host
    /// has switched (`is_last`), imports all services that Docker Swarm still has, because a user may have
    /// deployed new ones during the step.
    async fn import_others(&mut self, is_last: bool) -> anyhow::Result<()> {
        let observed = self.refresh().await?;
        let old = &observed.docker.backup.state;
        if !is_last {
            return self
                .import(&observed, old, &in_both_swarms(old), ImportScope::Needed)
                .await;
        }
        let duplicates = name_collisions(old, &observed.skep);
        for name in &duplicates {
            say!(
                "    {name} was deployed in Docker Swarm after it had left. That version is LOST: deploy it again"
            );
        }
        let remaining = old
            .services
            .values()
            .filter(|service| !duplicates.contains(&service.spec.name));
        let remaining: BTreeSet<ServiceId> = remaining.map(|service| service.id.clone()).collect();
        self.import(&observed, old, &remaining, ImportScope::All).await
    }

    /// Demotes the managers among `hosts` before they leave Docker Swarm, so that the remaining managers keep
    /// their majority.
    async fn demote(&self, observed: &ObservedState, hosts: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        let votes = |host: &&Host| {
            let status = &observed.statuses[&host.id];
            status.swarm == Some(Swarm::Docker)
                && host.id != self.record.local_id
                && (host.is_manager() || status.has_manager_certificate)
        };
        for host in self.record.hosts_by_id(hosts).filter(votes) {
            say!("  making {} a worker of Docker Swarm", host.name);
            self.set_role(host, Role::Worker).await?;
        }
        Ok(())
    }

    /// Removes the services from Docker Swarm, and the tasks from the hosts.
    async fn drain_hosts(
        &mut self,
        observed: &ObservedState,
        hosts: &BTreeSet<NodeId>,
        services: &BTreeSet<ServiceId>,
    ) -> anyhow::Result<()> {
        let local_id = self.record.local_id.clone();
        let in_docker = observed.hosts_in(Swarm::Docker);
        // This host leaves Docker Swarm only after the drain. So if it has left, the drain is already done.
        if !in_docker.contains(&local_id) {
            return Ok(());
        }
        let docker = (Swarm::Docker, &local_id);
        let hosts = hosts & &in_docker;
        say!("  stopping the tasks in Docker Swarm");
        Self::remove_from_docker(&observed.old, services).await?;
        for id in &hosts {
            self.update_node(docker, id, |spec| spec.availability = Availability::Drain.into())
                .await?;
        }
        let still_runs = |observed: &ObservedState, record: &MigrationRecord| {
            let is_busy = |host: &&Host| {
                let must_stop = |service: &ServiceId| {
                    !service.is_empty() && (hosts.contains(&host.id) || services.contains(service))
                };
                let tasks = observed.old.tasks.iter().filter(|task| task.node_id == host.id);
                let mut tasks = tasks
                    .filter(|task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state()));
                observed.statuses[&host.id].running.iter().any(must_stop)
                    || tasks.any(|task| must_stop(&task.service_id))
            };
            let host = record.hosts_by_id(&in_docker).find(is_busy)?;
            Some(format!("tasks of Docker Swarm still run on {}", host.name))
        };
        self.wait_until(TASK_TIMEOUT, still_runs).await.map(drop)
    }

    /// Removes the services from Docker Swarm. Finished jobs are kept, because Docker would run a job again
    /// if an undo recreated it.
    async fn remove_from_docker(old: &OldSwarm, services: &BTreeSet<ServiceId>) -> anyhow::Result<()> {
        let api = EngineApi::local();
        let is_finished = |id: &ServiceId| {
            let mut tasks = old.tasks_of(id).filter(|task| task.is_desired());
            let mut jobs = old.services.iter().filter(|service| is_job(&service.spec));
            jobs.any(|job| job.id == *id) && tasks.all(|task| task.status.state() > TaskState::Running)
        };
        for id in services.iter().filter(|id| !is_finished(id)) {
            let path = format!("/services/{id}");
            retry(SWARM_TIMEOUT, async || api.delete(&path).await).await?;
        }
        Ok(())
    }

    /// The first host creates Skep's swarm, and the others join it under their old node ids.
    async fn join(&mut self, backup: &Backup, hosts: &BTreeSet<NodeId>) -> anyhow::Result<()> {
        let mut hosts: Vec<Host> = self.record.hosts_by_id(hosts).cloned().collect();
        hosts.sort_by_key(|host| host.id != backup.node_id);
        for host in &hosts {
            retry(SWARM_TIMEOUT, async || {
                let observed = self.observe().await?;
                let node = observed.skep.nodes.get(&host.id);
                let has_joined =
                    node.is_some_and(|node| node.state() == NodeState::Ready && node.imported_role.is_none());
                let status = &observed.statuses[&host.id];
                let has_role = status.is_manager || !host.is_manager();
                match status.swarm {
                    Some(_) if has_joined && has_role && status.error_state.is_empty() => return Ok(()),
                    Some(_) => {}
                    None => self.admit(&observed, backup, host).await?,
                }
                Err(not_ready(
                    &host.name,
                    &status.error_state,
                    node.map(|node| &**node),
                ))
            })
            .await?;
        }
        self.demote_interim_managers().await
    }

    async fn admit(&self, observed: &ObservedState, backup: &Backup, host: &Host) -> anyhow::Result<()> {
        let address = host.address;
        let (Some(manager), Some(cluster)) = (observed.manager(), &observed.skep.cluster) else {
            ensure!(host.id == backup.node_id, "Skep's swarm has no manager");
            let create = HostRequest::CreateSwarm {
                state: STANDARD.encode(snapshot::encode(&without_services(&backup.state))),
                node_id: host.id.clone(),
                address,
            };
            return self.connection(&host.id).call(&create).await;
        };
        // Copy the node's labels from Docker Swarm to Skep again. They may have changed since the migration's
        // first step created the node in Skep.
        if let Some(old) = node_named(&observed.old, &host.id) {
            let skep = (Swarm::Skep, manager);
            self.update_node(skep, &host.id, |spec| spec.labels.clone_from(&old.spec.labels))
                .await?;
        }
        let manager = observed
            .skep
            .nodes
            .get(manager)
            .context("the manager is not a node")?;
        let join = HostRequest::Join {
            token: unmigrated_nodes::join_token(&cluster.manager_token, &host.id),
            manager: manager.manager_address.clone(),
            address,
        };
        self.connection(&host.id).call(&join).await
    }

    /// Demotes a worker that created Skep's swarm, as soon as an old manager has joined.
    async fn demote_interim_managers(&mut self) -> anyhow::Result<()> {
        let observed = self.refresh().await?;
        let manages = |host: &&Host| {
            let status = &observed.statuses[&host.id];
            status.is_active_in(Swarm::Skep) && status.is_manager
        };
        let managers = self.record.hosts.iter().filter(manages).cloned();
        let (old, interim): (Vec<Host>, Vec<Host>) = managers.partition(Host::is_manager);
        let Some(manager) = old.first() else { return Ok(()) };
        for host in interim {
            say!("  making {} a worker again", host.name);
            self.update_node((Swarm::Skep, &manager.id), &host.id, |spec| {
                spec.role = Role::Worker.into()
            })
            .await?;
            let manages = |observed: &ObservedState, _: &MigrationRecord| {
                let status = &observed.statuses[&host.id];
                (status.is_manager || !status.is_active_in(Swarm::Skep))
                    .then(|| format!("{} is not a worker yet", host.name))
            };
            self.wait_until(SWARM_TIMEOUT, manages).await?;
        }
        Ok(())
    }

    async fn import(
        &self,
        observed: &ObservedState,
        from: &ClusterState,
        services: &BTreeSet<ServiceId>,
        scope: ImportScope,
    ) -> anyhow::Result<()> {
        let import = import(from, &observed.skep, services, scope)?;
        for reason in &import.skipped {
            say!("    left out, because no service needs it: {reason}");
        }
        let encode = |change| {
            let command = Command {
                change: Some(change),
                ..Command::default()
            };
            STANDARD.encode(command.encode_to_vec())
        };
        let manager = observed.manager().context("Skep's swarm has no manager")?;
        let request = HostRequest::Import(import.changes.into_iter().map(encode).collect());
        self.connection(manager).call(&request).await
    }
}

/// Fails if Skep would refuse the services.
fn check_import(
    from: &ClusterState,
    skep: &ClusterState,
    services: &BTreeSet<ServiceId>,
) -> anyhow::Result<()> {
    let missing = missing_services(skep, services);
    match skep.cluster {
        Some(_) => import(from, skep, &missing, ImportScope::Needed)?,
        None => import(from, &without_services(from), &missing, ImportScope::Needed)?,
    };
    Ok(())
}

/// Returns the reason if one of these services is not running in Skep.
pub fn first_not_running(
    observed: &ObservedState,
    record: &MigrationRecord,
    services: &BTreeSet<ServiceId>,
) -> Option<String> {
    services
        .iter()
        .find_map(|id| not_running(&observed.skep, id, &record.service_nodes))
}

/// The error for a host that is not ready after joining. `error_state` is the error of the host's own agent, and
/// `node` is what the managers know. Only the latter says why a node cannot set up its network.
fn not_ready(name: &str, error_state: &str, node: Option<&Node>) -> anyhow::Error {
    let reasons = [error_state, node.map_or("", |node| &node.message)];
    match reasons.into_iter().find(|reason| !reason.is_empty()) {
        Some(reason) => anyhow!("{name} is not ready in Skep's swarm: {reason}"),
        None => anyhow!("{name} is not ready in Skep's swarm"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_host_ends_with_the_reason_why_it_is_not_ready() {
        let node = Node {
            message: "UDP port 4789 is in use".to_string(),
            ..Node::default()
        };
        for (error_state, node, end) in [
            ("", Some(&node), ": UDP port 4789 is in use"),
            ("no leader", Some(&node), ": no leader"),
            ("", None, ""),
        ] {
            let wait = retry::<()>(SWARM_TIMEOUT, async || Err(not_ready("h1", error_state, node)));
            let error = format!("{:#}", wait.await.unwrap_err());
            assert!(
                error.ends_with(&format!("h1 is not ready in Skep's swarm{end}")),
                "{error}"
            );
        }
    }
}
