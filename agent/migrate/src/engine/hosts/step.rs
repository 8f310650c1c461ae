//! Executes one step of a multi-host migration (`skep_migrate::core::steps`). Every action first checks whether it is needed, so a step can be repeated from its beginning after a crash of any host.
//!
//! A service with data is never in both swarms. It is saved in an encrypted file ([`Parcel`]) and removed from Docker Swarm. Skep gets it only after every host has reported that none of its containers runs.

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use skep_host::docker_socket::of_engine;
use skep_host::say;
use skep_model::{Availability, Command, NodeState, Role, TaskState};
use skep_orchestrator::backup::Backup;
use skep_orchestrator::state::{ClusterState, is_job};
use skep_orchestrator::{awaited, snapshot};
use tokio::time::sleep;

use super::mover::{LAST_REQUESTS, Mover, PATIENCE, TASK_PATIENCE, World};
use super::orders::{Facts, Order, Swarm};
use super::record::{Host, Ids, Phase, Record};
use crate::core::import::{Rest, copy_services, import, on_wrong_side, without_services};
use crate::core::needs::on_both_sides;
use crate::core::old::OldSwarm;
use crate::core::served::not_running;
use crate::core::translate::node_named;
use crate::engine::engine_api::Api;
use crate::engine::parcel::Parcel;
use crate::engine::retry::retry;

impl Mover {
    /// Starts the services in Skep, and removes them from Docker Swarm when they run. If somebody changes one of them meanwhile, all
    /// stay in both swarms, and the next step is this one again.
    pub async fn overlap(&mut self, world: &World, services: &Ids) -> anyhow::Result<()> {
        say!("  starting them in Skep");
        self.import(world, &world.docker.backup.state, services, Rest::Needed)
            .await?;
        let missing = |world: &World, record: &Record| first_not_running(world, record, services);
        let stays = "Docker Swarm still serves these services, because they do not run in Skep";
        self.watch(TASK_PATIENCE, missing).await.context(stays)?;
        sleep(LAST_REQUESTS).await;
        let world = self.watch(PATIENCE, missing).await.context(stays)?;
        let (docker, skep) = (&world.docker.backup.state.services, &world.skep.services);
        let is_changed = |id: &String| {
            docker
                .get(id)
                .is_some_and(|old| skep.get(id).is_none_or(|new| new.spec != old.spec))
        };
        if services.iter().any(is_changed) {
            say!("  somebody has changed them meanwhile");
            return Ok(());
        }
        say!("  removing them from Docker Swarm");
        Self::remove_from_docker(&world.old, services).await
    }

    /// Records that these hosts and services are switching swarms. [`Mover::switch`] does the work.
    pub fn begin_switch(&mut self, world: &World, hosts: Ids, services: Ids) -> anyhow::Result<()> {
        // In the first step, this host creates Skep's swarm.
        let founder = self.record.hosts_of(&hosts).max_by_key(|host| host.is_manager());
        let founder = founder.map_or(&self.record.own, |host| &host.id);
        let translated = self
            .reader
            .translate(&world.old, node_named(&world.old, founder))?;
        Parcel::beside(&self.folder).store(&translated.backup)?;
        self.enter(Phase::Switching { hosts, services })
    }

    pub async fn switch(&mut self, hosts: Ids, mut services: Ids) -> anyhow::Result<()> {
        let parcel = Parcel::beside(&self.folder);
        let mut backup = parcel
            .load()?
            .context("the sealed copy of the services is gone")?;
        let mut world = self.world().await?;
        if world.hosts_in(Swarm::Docker).contains(&self.record.own) {
            self.demote(&world, &hosts).await?;
            // Somebody may have deployed since this step began.
            world = self.world().await?;
            let leaving = world.sides(&self.record).leaving_with(&hosts);
            services.extend(leaving.into_iter().flat_map(|group| group.services));
            copy_services(&mut backup.state, &world.docker.backup.state, &services);
            try_import(&backup.state, &world.skep, &services)?;
            parcel.store(&backup)?;
            let (hosts, services) = (hosts.clone(), services.clone());
            self.enter(Phase::Switching { hosts, services })?;
        }
        self.empty_hosts(&world, &hosts, &services).await?;
        if !hosts.is_empty() {
            say!("  leaving Docker Swarm");
            let leaving = self.record.hosts_of(&hosts);
            self.order_all::<()>(leaving, |_| Order::LeaveDocker).await?;
            say!("  joining Skep's swarm");
            self.join(&backup, &hosts).await?;
        }
        say!("  starting the services in Skep");
        let world = self.world().await?;
        let missing = services
            .iter()
            .filter(|id| !world.skep.services.contains_key(*id));
        let (missing, is_last): (Ids, bool) = (missing.cloned().collect(), hosts.contains(&self.record.own));
        let twice = on_wrong_side(&world.docker.backup.state, &backup.state);
        let is_due = |name: &&String| {
            backup
                .state
                .service_named(name)
                .is_some_and(|service| missing.contains(&service.id))
        };
        if let Some(name) = twice.iter().find(is_due).filter(|_| !is_last) {
            bail!(
                "the service {name} is on its way to Skep, and was deployed in Docker Swarm again: remove it there"
            );
        }
        self.import(&world, &backup.state, &missing, Rest::Needed).await?;
        self.import_others(is_last).await?;
        self.record.moved.extend(hosts);
        self.enter(Phase::BetweenSteps)?;
        parcel.delete()
    }

    /// Updates the services that run in both swarms. After the last host, imports everything that the old swarm still has, because somebody may have deployed during the step.
    async fn import_others(&mut self, is_last: bool) -> anyhow::Result<()> {
        let world = self.world().await?;
        let old = &world.docker.backup.state;
        if !is_last {
            return self.import(&world, old, &on_both_sides(old), Rest::Needed).await;
        }
        let twice = on_wrong_side(old, &world.skep);
        for name in &twice {
            say!(
                "    {name} was deployed in Docker Swarm after it had left. That version is LOST: deploy it again"
            );
        }
        let left = old
            .services
            .values()
            .filter(|service| !twice.contains(&service.spec.name));
        let left: Ids = left.map(|service| service.id.clone()).collect();
        self.import(&world, old, &left, Rest::All).await
    }

    /// Managers become workers before they leave, so that the remaining managers keep their majority.
    async fn demote(&self, world: &World, hosts: &Ids) -> anyhow::Result<()> {
        let votes = |host: &&Host| {
            let facts = &world.facts[&host.id];
            facts.swarm == Some(Swarm::Docker)
                && host.id != self.record.own
                && (host.is_manager() || facts.has_manager_certificate)
        };
        for host in self.record.hosts_of(hosts).filter(votes) {
            say!("  making {} a worker of Docker Swarm", host.name);
            self.set_role(host, Role::Worker).await?;
        }
        Ok(())
    }

    /// Removes the services from Docker Swarm, and the tasks from the hosts.
    async fn empty_hosts(&mut self, world: &World, hosts: &Ids, services: &Ids) -> anyhow::Result<()> {
        let (own, in_docker) = (self.record.own.clone(), world.hosts_in(Swarm::Docker));
        // This host leaves only when all of this is done.
        if !in_docker.contains(&own) {
            return Ok(());
        }
        let (docker, hosts) = ((Swarm::Docker, own.as_str()), hosts & &in_docker);
        say!("  stopping the tasks in Docker Swarm");
        Self::remove_from_docker(&world.old, services).await?;
        for id in &hosts {
            self.update_node(docker, id, |spec| spec.availability = Availability::Drain.into())
                .await?;
        }
        let still_runs = |world: &World, record: &Record| {
            let is_busy = |host: &&Host| {
                let must_stop = |service: &String| {
                    !service.is_empty() && (hosts.contains(&host.id) || services.contains(service))
                };
                let tasks = world.old.tasks.iter().filter(|task| task.node_id == host.id);
                let mut tasks = tasks
                    .filter(|task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state()));
                world.facts[&host.id].running.iter().any(must_stop)
                    || tasks.any(|task| must_stop(&task.service_id))
            };
            let host = record.hosts_of(&in_docker).find(is_busy)?;
            Some(format!("tasks of Docker Swarm still run on {}", host.name))
        };
        self.watch(TASK_PATIENCE, still_runs).await.map(drop)
    }

    /// Finished jobs are kept, because Docker would run a job again if an undo recreated it.
    async fn remove_from_docker(old: &OldSwarm, services: &Ids) -> anyhow::Result<()> {
        let socket = of_engine(None);
        let is_finished = |id: &String| {
            let mut tasks = old
                .tasks
                .iter()
                .filter(|task| task.service_id == *id && task.is_wanted());
            let mut jobs = old.services.iter().filter(|service| is_job(&service.spec));
            jobs.any(|job| job.id == *id) && tasks.all(|task| task.status.state() > TaskState::Running)
        };
        for id in services.iter().filter(|id| !is_finished(id)) {
            let path = format!("/services/{id}");
            retry(PATIENCE, async || Api(&socket).delete(&path).await).await?;
        }
        Ok(())
    }

    /// The first host creates Skep's swarm, and the others join it under their old node ids.
    async fn join(&mut self, backup: &Backup, hosts: &Ids) -> anyhow::Result<()> {
        let mut hosts: Vec<Host> = self.record.hosts_of(hosts).cloned().collect();
        hosts.sort_by_key(|host| host.id != backup.node_id);
        for host in &hosts {
            retry(PATIENCE, async || {
                let world = self.look().await?;
                let node = world.skep.nodes.get(&host.id);
                let has_joined =
                    node.is_some_and(|node| node.state() == NodeState::Ready && node.awaited_as.is_none());
                let facts = &world.facts[&host.id];
                match facts.swarm {
                    Some(_)
                        if has_joined
                            && facts.trouble.is_empty()
                            && (facts.is_manager || !host.is_manager()) =>
                    {
                        return Ok(());
                    }
                    Some(_) => {}
                    None => self.admit(&world, backup, host).await?,
                }
                bail!("{} is not ready in Skep's swarm", host.name)
            })
            .await?;
        }
        self.end_interim().await
    }

    async fn admit(&self, world: &World, backup: &Backup, host: &Host) -> anyhow::Result<()> {
        let (node_id, address) = (host.id.clone(), host.address);
        let (Some(manager), Some(cluster)) = (world.manager(), &world.skep.cluster) else {
            ensure!(host.id == backup.node_id, "Skep's swarm has no manager");
            let state = STANDARD.encode(snapshot::encode(&without_services(&backup.state)));
            return self
                .link(&host.id)
                .order(&Order::Found {
                    state,
                    node_id,
                    address,
                })
                .await;
        };
        // The node's labels may have changed since the first step.
        if let Some(old) = node_named(&world.old, &host.id) {
            let skep = (Swarm::Skep, manager.as_str());
            self.update_node(skep, &host.id, |spec| spec.labels.clone_from(&old.spec.labels))
                .await?;
        }
        let manager = world.skep.nodes.get(manager).context("the manager is no node")?;
        let join = Order::Join {
            token: awaited::join_token(&cluster.manager_token, &host.id),
            manager: manager.manager_address.clone(),
            address,
        };
        self.link(&host.id).order(&join).await
    }

    /// Demotes a worker that created Skep's swarm, as soon as an old manager has joined.
    async fn end_interim(&mut self) -> anyhow::Result<()> {
        let world = self.world().await?;
        let manages = |host: &&Host| {
            let facts: &Facts = &world.facts[&host.id];
            facts.works_in(Swarm::Skep) && facts.is_manager
        };
        let managers = self.record.hosts.iter().filter(manages).cloned();
        let (old, interim): (Vec<Host>, Vec<Host>) = managers.partition(Host::is_manager);
        let Some(manager) = old.first() else { return Ok(()) };
        for host in interim {
            say!("  making {} a worker again", host.name);
            self.update_node((Swarm::Skep, manager.id.as_str()), &host.id, |spec| {
                spec.role = Role::Worker.into()
            })
            .await?;
            let manages = |world: &World, _: &Record| {
                let facts = &world.facts[&host.id];
                (facts.is_manager || !facts.works_in(Swarm::Skep))
                    .then(|| format!("{} is no worker yet", host.name))
            };
            self.watch(PATIENCE, manages).await?;
        }
        Ok(())
    }

    async fn import(
        &self,
        world: &World,
        from: &ClusterState,
        services: &Ids,
        rest: Rest,
    ) -> anyhow::Result<()> {
        let import = import(from, &world.skep, services, rest)?;
        import
            .left_out
            .iter()
            .for_each(|reason| say!("    left out, because no service needs it: {reason}"));
        let encode = |change| {
            let command = Command {
                change: Some(change),
                ..Command::default()
            };
            STANDARD.encode(command.encode_to_vec())
        };
        let manager = world.manager().context("Skep's swarm has no manager")?;
        self.link(manager)
            .order(&Order::Import(import.changes.into_iter().map(encode).collect()))
            .await
    }
}

/// Fails if Skep would refuse the services.
fn try_import(from: &ClusterState, skep: &ClusterState, services: &Ids) -> anyhow::Result<()> {
    let missing = services.iter().filter(|id| !skep.services.contains_key(*id));
    let missing: Ids = missing.cloned().collect();
    match skep.cluster {
        Some(_) => import(from, skep, &missing, Rest::Needed)?,
        None => import(from, &without_services(from), &missing, Rest::Needed)?,
    };
    Ok(())
}

/// Why one of these services does not run in Skep.
pub fn first_not_running(world: &World, record: &Record, services: &Ids) -> Option<String> {
    services
        .iter()
        .find_map(|id| not_running(&world.skep, id, &record.places))
}
