//! `skep migrate undo` for several hosts, at any point during or after the migration. All migrated hosts go back at the same time, and Skep's services pause meanwhile. Services that never left Docker Swarm keep running.
//!
//! Skep's state is saved in [`Parcel`] before the first host leaves Skep. From then on, every action is idempotent.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use serde_json::json;
use skep_client::prompt::confirm;
use skep_common::disk;
use skep_host::docker_socket::of_engine;
use skep_host::say;
use skep_model::{Availability, NodeSpec, NodeState, Role, TaskState};
use skep_orchestrator::backup::Backup;
use skep_orchestrator::state::{ClusterState, node_name};

use super::mover::{Mover, PATIENCE, TASK_PATIENCE, World};
use super::orders::{Method, Order, Swarm};
use super::record::{Host, Ids, Phase, Record};
use crate::core::back::{Difference, Scope, Services, compare};
use crate::core::import::copy_services;
use crate::core::old::{OldSwarm, OldTask};
use crate::core::served::not_back;
use crate::core::translate::node_named;
use crate::engine::back;
use crate::engine::engine_api::Api;
use crate::engine::holds::NOT_BACK;
use crate::engine::parcel::Parcel;
use crate::engine::reading::Consent;
use crate::engine::retry::retry;

type Names = BTreeSet<String>;

impl Mover {
    /// With `discards`, an interrupted undo drops the changes that Docker has not applied yet.
    pub async fn undo(mut self, consent: &Consent, discards: bool) -> anyhow::Result<()> {
        self.order_all::<()>(&self.record.hosts, |_| Order::Wake).await?;
        self.order_all::<()>(&self.record.hosts, |_| Order::CheckReturn)
            .await?;
        let only = match self.record.phase.clone() {
            Phase::Undoing { .. } if discards => {
                confirm(
                    consent.yes,
                    "All services that Docker has not taken yet are given up. Go on?",
                )?;
                Some(Names::new())
            }
            Phase::Undoing { only } => {
                self.renew_parcel(only.is_none()).await?;
                only
            }
            _ if discards => {
                bail!("the old swarm no longer has the services that have moved: leave --discard-changes out")
            }
            _ => self.begin_undo(consent).await?,
        };
        let stopped = "the way back has stopped. `skep migrate undo` goes on";
        let last = self.go_back(only.as_ref()).await.context(stopped)?;
        let missing = |world: &World, record: &Record| not_back(&world.old, &last, &record.places);
        let all_run = self.watch(TASK_PATIENCE, missing).await.map(drop);
        if all_run.is_ok() {
            self.release().await.context(stopped)?;
            let removed = self.order_all::<()>(&self.record.hosts, |_| Order::RemoveSavedFiles);
            removed.await.context(stopped)?;
        }
        self.clean_up().await.context(stopped)?;
        say!("\nAll hosts are in their Docker swarm again.");
        all_run.context(NOT_BACK)
    }

    /// Asks the user, and saves Skep's state. Returns the names of the services that go back, or `None` for everything.
    async fn begin_undo(&mut self, consent: &Consent) -> anyhow::Result<Option<Names>> {
        let check = |difference: &Difference| difference.notes.check(&consent.accept_loss);
        let (_, _, shown) = self.collect().await?;
        say!("{}\n", shown.text());
        check(&shown)?;
        confirm(
            consent.yes,
            "The services that run in Skep stop, and start again in Docker Swarm. Go on?",
        )?;
        // Somebody may have deployed while the prompt was waiting.
        let (backup, only, difference) = self.collect().await?;
        check(&difference)?;
        Parcel::beside(&self.folder).store(&backup)?;
        self.enter(Phase::Undoing { only: only.clone() })?;
        Ok(only)
    }

    /// If `undo` was interrupted before it changed anything, Skep's swarm has kept running, and may have newer services than the saved state.
    async fn renew_parcel(&mut self, is_whole: bool) -> anyhow::Result<()> {
        let facts = retry(PATIENCE, async || self.facts().await).await?;
        if !is_whole || facts.values().any(|facts| facts.swarm != Some(Swarm::Skep)) {
            return Ok(());
        }
        let parcel = Parcel::beside(&self.folder);
        let mut backup = parcel
            .load()?
            .context("the sealed copy of Skep's state is gone")?;
        let skep = retry(PATIENCE, async || self.look().await).await?.skep;
        let availability =
            |state: &ClusterState| Vec::from_iter(state.nodes.values().map(|node| node.spec.availability));
        if availability(&skep) == availability(&backup.state) {
            backup.state = skep;
            parcel.store(&backup)?;
        }
        Ok(())
    }

    /// Returns what must be written back: the state, the names of its services or `None` for everything, and the steps for Docker.
    async fn collect(&mut self) -> anyhow::Result<(Backup, Option<Names>, Difference)> {
        let world = retry(PATIENCE, async || self.look().await).await?;
        let is_known = |id: &String| self.record.hosts.iter().any(|host| host.id == *id);
        if let Some(node) = world.skep.nodes.values().find(|node| !is_known(&node.id)) {
            bail!(
                "the node {} joined after the move began, and has no way back: remove it from Skep's swarm first",
                node_name(node)
            );
        }
        let parcel = Parcel::beside(&self.folder);
        let docker = &world.docker.backup.state;
        let mut backup = Backup {
            state: if world.skep.cluster.is_some() {
                world.skep.clone()
            } else {
                docker.clone()
            },
            node_id: world.docker.backup.node_id.clone(),
            made_at: world.docker.backup.made_at,
        };
        if let Phase::Switching { services, .. } = &self.record.phase {
            let sealed = parcel
                .load()?
                .context("the sealed copy of the services is gone")?;
            let missing = services
                .iter()
                .filter(|id| !backup.state.services.contains_key(*id));
            let missing: Ids = missing.cloned().collect();
            copy_services(&mut backup.state, &sealed.state, &missing);
            // If the power fails before the record says `Undoing`, the new saved state must still work for the interrupted step.
            backup.node_id = sealed.node_id;
        }
        let gone = backup
            .state
            .services
            .values()
            .filter(|service| !docker.services.contains_key(&service.id));
        let only = (self.record.phase != Phase::Done)
            .then(|| gone.map(|service| service.spec.name.clone()).collect::<Names>());
        let difference = difference(&backup.state, &world.old, only.as_ref())?;
        Ok((backup, only, difference))
    }

    /// Returns the last state of Skep's swarm.
    async fn go_back(&mut self, only: Option<&Names>) -> anyhow::Result<Backup> {
        let backup = Parcel::beside(&self.folder)
            .load()?
            .context("the sealed copy of Skep's state is gone")?;
        self.hold(&backup.state).await?;
        self.stop_skeps_tasks().await?;
        self.leave_skep().await?;
        self.record.moved.clear();
        say!("  returning to Docker Swarm");
        self.order_all::<()>(&self.record.hosts, |_| Order::ReturnToDocker)
            .await?;
        self.restore_nodes().await?;
        say!("  starting the services in Docker Swarm");
        let compare = || difference(&backup.state, &self.read_old()?, only);
        back::write_patiently(&of_engine(None), compare).await?;
        Ok(backup)
    }

    async fn clean_up(&mut self) -> anyhow::Result<()> {
        self.end_passing().await?;
        // Remove the record first. Without it, nothing needs the saved state.
        let path = Record::path(&self.folder);
        disk::remove(&path).with_context(|| format!("remove {}", path.display()))?;
        Parcel::beside(&self.folder).delete()
    }

    /// Drains the nodes, because a host that leaves Skep kills its containers. Draining gives a database its grace period, and starts it nowhere else.
    async fn stop_skeps_tasks(&mut self) -> anyhow::Result<()> {
        let facts = retry(PATIENCE, async || self.facts().await).await?;
        let in_skep = facts.iter().filter(|(_, facts)| facts.works_in(Swarm::Skep));
        let Some((manager, _)) = in_skep.clone().find(|(_, facts)| facts.is_manager) else {
            return Ok(());
        };
        // An interrupted `undo` may have left Skep's swarm without a majority, after it had stopped the tasks.
        if in_skep.clone().all(|(_, facts)| facts.running.is_empty()) {
            return Ok(());
        }
        say!("  stopping the tasks in Skep");
        let hosts: Ids = in_skep.map(|(id, _)| id.clone()).collect();
        for availability in [Availability::Pause, Availability::Drain] {
            for id in &hosts {
                let skep = (Swarm::Skep, manager.as_str());
                self.update_node(skep, id, |spec| {
                    spec.availability = spec.availability.max(availability.into())
                })
                .await?;
            }
        }
        retry(TASK_PATIENCE, async || {
            let facts = self.facts().await?;
            match self
                .record
                .hosts_of(&hosts)
                .find(|host| !facts[&host.id].running.is_empty())
            {
                Some(host) => bail!("tasks of Skep still run on {}", host.name),
                None => Ok(()),
            }
        })
        .await
    }

    /// Workers leave first, because a leaving node notifies a manager.
    async fn leave_skep(&self) -> anyhow::Result<()> {
        retry(PATIENCE, async || {
            let facts = self.facts().await?;
            let members = self
                .record
                .hosts
                .iter()
                .filter(|host| facts[&host.id].swarm == Some(Swarm::Skep));
            let mut members: Vec<&Host> = members.collect();
            members.sort_by_key(|host| facts[&host.id].is_manager);
            for host in members {
                say!("  {} leaves Skep's swarm", host.name);
                self.link(&host.id)
                    .ask(Swarm::Skep, Method::Post, "/swarm/leave?force=true", None)
                    .await?;
            }
            Ok(())
        })
        .await
    }

    /// With autolock, this host's Docker is locked after its restart.
    async fn unlock(&mut self) -> anyhow::Result<()> {
        let key = json!({"UnlockKey": self.read_old()?.cluster.unlock_key});
        let socket = of_engine(None);
        retry(PATIENCE, async || {
            if Api(&socket).get("/info").await?["Swarm"]["LocalNodeState"] != "locked" {
                return Ok(());
            }
            say!("  unlocking the Docker swarm");
            Api(&socket).post("/swarm/unlock", &key, None).await
        })
        .await
    }

    /// Waits for all nodes, and restores the roles and the availability that they had before the migration.
    async fn restore_nodes(&mut self) -> anyhow::Result<()> {
        let own = self.record.own.clone();
        self.unlock().await?;
        // An interrupted role change may have cost the swarm its quorum.
        self.set_role(self.record.own_host()?, Role::Manager).await?;
        let away = |world: &World, record: &Record| {
            let is_back = |host: &Host| {
                let node = node_named(&world.old, &host.id);
                world.facts[&host.id].works_in(Swarm::Docker)
                    && node.is_some_and(|node| node.state() == NodeState::Ready)
            };
            let host = record.hosts.iter().find(|host| !is_back(host))?;
            Some(format!("{} is not ready in Docker Swarm", host.name))
        };
        self.watch(PATIENCE, away).await?;
        // Promote one at a time: Docker can fail if two managers join at once (swarmkit issue 2196). No task starts meanwhile, which keeps the hosts responsive.
        for host in self
            .record
            .hosts
            .iter()
            .filter(|host| host.is_manager() && host.id != own)
        {
            say!("  making {} a manager of Docker Swarm", host.name);
            self.set_role(host, Role::Manager).await?;
        }
        for host in &self.record.hosts {
            let restore = |spec: &mut NodeSpec| spec.availability = host.spec.availability;
            self.update_node((Swarm::Docker, own.as_str()), &host.id, restore)
                .await?;
        }
        Ok(())
    }
}

fn difference(skep: &ClusterState, docker: &OldSwarm, only: Option<&Names>) -> anyhow::Result<Difference> {
    let scope = match only {
        None => Scope {
            after_restart: true,
            ..Scope::everything(skep)
        },
        Some(names) => Scope {
            services: Services::Only {
                stacks: Names::new(),
                services: names.clone(),
            },
            ..Scope::default()
        },
    };
    Ok(compare(skep, docker, &scope)?)
}

/// Names a task that Docker Swarm is starting, of a service that ran before.
pub fn starting_in_docker(world: &World, record: &Record) -> Option<String> {
    let hosts = world.hosts_in(Swarm::Docker);
    let is_starting = |task: &&OldTask| {
        let is_new = task.node_id.is_empty() && task.status.err.is_empty();
        let is_placed = (is_new || hosts.contains(&task.node_id)) && task.desired_state == TaskState::Running;
        is_placed && record.places.contains_key(&task.service_id) && task.status.state() < TaskState::Running
    };
    let task = world.old.tasks.iter().find(is_starting)?;
    let title = world.old.titles.get(&task.service_id)?;
    Some(format!("a task of the {title} is starting in Docker Swarm"))
}
