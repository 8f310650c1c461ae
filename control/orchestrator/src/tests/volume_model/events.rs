//! The model's events: actions of users and hosts. Each event also tells the oracle which losses it permits.

use proptest::prelude::*;
use skep_model::*;

use super::super::script::moves::start;
use super::super::world::service_spec;
use super::host::{Contents, Host};
use super::services::ServiceEvent;
use super::{HOSTS, Model};
use crate::conditions::{Evidence, evaluate, issues};
use crate::state::node_name;
use crate::volume::backups::policy::Policy;
use crate::volume::data_choice::{self, Choice};
use crate::volume::replication::{failover, policy};
use crate::volume_data::local_volumes;
use crate::volume_data::records::candidates::missing_on;
use crate::volume_data::records::group::VolumeGroup;

pub const SERVICES: [(&str, &[&str]); 3] = [("db", &["a", "b"]), ("dump", &["b"]), ("app", &["c"])];
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Services and hosts are given by their numbers.
#[derive(Clone, Debug)]
pub enum Event {
    Protect {
        has_backups: bool,
        has_copies: bool,
    },
    Settle,
    /// Runs a single round, so that the next event happens while work is in progress.
    Round,
    WaitMinutes(i64),
    Service(ServiceEvent),
    Deploy(usize),
    Remove(usize),
    Scale(usize, u64),
    Restart(usize),
    /// Adds the volume `d` to the service, or removes it.
    ChangeMounts(usize),
    Move(&'static str, usize),
    Backup(usize),
    /// Restores the host's volumes from their oldest backup.
    Restore(usize),
    Failover(usize),
    PowerOff(usize),
    PowerOn(usize),
    /// `docker swarm leave`, and then `join`.
    Rejoin(usize),
    /// Removes the nodes of this host that are down.
    RemoveNode(usize),
    /// `docker volume prune --all` on the Engine's own socket, which spares no service's volumes.
    Prune(usize),
    /// `docker volume rm`.
    RemoveVolume(usize, &'static str),
    /// Takes a snapshot of the host.
    Snapshot(usize),
    /// The host returns from its last snapshot.
    RollBack(usize),
    /// Takes a snapshot, lets the standbys get newer data, and returns to the snapshot.
    SnapshotThenRollBack(usize),
    /// Saves the swarm, restores the host's volumes, lets the tasks write, and restores the swarm.
    RestoreVolumesThenSwarm(usize),
    /// Docker starts without the volumes' disk, and later with it.
    StartWithoutDisk(usize),
    /// Docker starts without the disks that are mounted at the volumes' directories, and later with them.
    StartWithoutData(usize),
    /// Like `StartWithoutData`, but the directories still have the files from before the disks were added.
    StartOnOlderFiles(usize),
    SaveSwarm,
    RestoreSwarm,
    /// Follows the advice of `skep status`, with the candidate of this number.
    FollowAdvice(usize),
}

pub fn event() -> impl Strategy<Value = Event> {
    // Most data is on the first hosts.
    let host = || prop_oneof![2 => 0..2usize, 1 => 0..HOSTS];
    let service = || 0..SERVICES.len();
    prop_oneof![
        12 => Just(Event::Settle),
        4 => Just(Event::Round),
        2 => (1..30i64).prop_map(Event::WaitMinutes),
        3 => service().prop_map(Event::Deploy),
        1 => service().prop_map(Event::Remove),
        2 => (service(), 0..3u64).prop_map(|(service, replicas)| Event::Scale(service, replicas)),
        1 => service().prop_map(Event::Restart),
        1 => service().prop_map(Event::ChangeMounts),
        2 => (prop::sample::select(&NAMES[..]), 0..HOSTS).prop_map(|(name, to)| Event::Move(name, to)),
        2 => host().prop_map(Event::Backup),
        1 => host().prop_map(Event::Restore),
        2 => host().prop_map(Event::Failover),
        4 => host().prop_map(Event::PowerOff),
        3 => host().prop_map(Event::PowerOn),
        2 => host().prop_map(Event::Rejoin),
        3 => host().prop_map(Event::RemoveNode),
        2 => host().prop_map(Event::Prune),
        2 => (host(), prop::sample::select(&NAMES[..])).prop_map(|(host, name)| Event::RemoveVolume(host, name)),
        3 => host().prop_map(Event::Snapshot),
        3 => host().prop_map(Event::RollBack),
        2 => host().prop_map(Event::SnapshotThenRollBack),
        1 => host().prop_map(Event::RestoreVolumesThenSwarm),
        1 => host().prop_map(Event::StartWithoutDisk),
        1 => host().prop_map(Event::StartWithoutData),
        1 => host().prop_map(Event::StartOnOlderFiles),
        1 => Just(Event::SaveSwarm),
        1 => Just(Event::RestoreSwarm),
        3 => (0..4usize).prop_map(Event::FollowAdvice),
    ]
}

pub fn mount(name: &str) -> Mount {
    Mount {
        kind: MountKind::Volume.into(),
        source: name.to_string(),
        target: format!("/{}", &name[..1]),
        ..Mount::default()
    }
}

impl Model {
    pub fn handle(&mut self, event: &Event) {
        self.world.now += SECOND;
        let is_unscanned = |host: usize| {
            self.world
                .state
                .volume_scans
                .contains_key(self.hosts[host].node_id.as_str())
        };
        if let Event::PowerOff(host) | Event::Rejoin(host) = *event
            && is_unscanned(host)
        {
            self.hosts[host].is_off = true;
            self.forget_unknown_data();
        }
        match *event {
            Event::Protect {
                has_backups,
                has_copies,
            } => self.protect(has_backups, has_copies),
            Event::Settle => self.settle(),
            Event::Round => self.round(),
            Event::WaitMinutes(minutes) => self.world.now += minutes * 60 * SECOND,
            Event::Service(ref event) => self.handle_service_event(event),
            Event::Deploy(service) => self.deploy(service),
            Event::Remove(service) => {
                let id = self
                    .world
                    .state
                    .service_named(SERVICES[service].0)
                    .map(|known| known.id.clone());
                if let Some(id) = id {
                    self.apply(Change::RemoveService(RemoveService { id }));
                }
            }
            Event::Scale(service, replicas) => {
                self.update(service, |spec| spec.mode = service_spec("", replicas).mode)
            }
            Event::Restart(service) => self.update(service, |spec| spec.task.force_update += 1),
            Event::ChangeMounts(service) => self.update(service, |spec| {
                let mounts = &mut spec.task.container.mounts;
                if mounts.pop_if(|last| last.source == "d").is_none() {
                    mounts.push(mount("d"));
                }
            }),
            Event::Move(name, to) => {
                let from = local_volumes::only_node(&self.world.state, name).map(|node| node.id.clone());
                let to = self.is_member(to).then(|| self.hosts[to].node_id.clone());
                from.zip(to).inspect(|(from, to)| self.start_move(name, from, to));
            }
            Event::Backup(host) => self.start_jobs(host, VolumeJobKind::Backup),
            Event::Restore(host) => self.start_jobs(host, VolumeJobKind::Restore),
            Event::Failover(host) => drop(self.fail_over(&self.hosts[host].node_id.clone())),
            Event::PowerOff(host) => {
                self.hosts[host].is_off = true;
                self.hosts[host].running.clear();
                self.hosts[host].seen.clear();
                self.world.set_state(&self.hosts[host].node_id, NodeState::Down);
            }
            Event::PowerOn(host) => self.power_on(host),
            Event::Rejoin(host) => {
                self.apply(Change::ReportNode(ReportNode {
                    id: self.hosts[host].node_id.clone().into(),
                    state: Some(NodeState::Down.into()),
                    is_leaving: true,
                    ..ReportNode::default()
                }));
                self.hosts[host].running.clear();
                self.power_on(host);
            }
            Event::RemoveNode(host) => {
                let nodes = self.world.state.nodes.clone();
                for node in nodes
                    .values()
                    .filter(|node| node_name(node) == format!("h{host}"))
                {
                    self.remove_node(&node.id);
                }
            }
            Event::Prune(host) => self.prune(host),
            Event::RemoveVolume(host, name) => self.remove_volume(host, name),
            Event::Snapshot(host) => self.take_snapshot(host),
            Event::RollBack(host) => self.roll_back(host),
            Event::SnapshotThenRollBack(host) => self.snapshot_then_roll_back(host),
            Event::RestoreVolumesThenSwarm(host) => self.restore_volumes_then_swarm(host),
            Event::StartWithoutDisk(host) => self.start_without_disk(host),
            Event::StartWithoutData(host) => self.start_without_data(host),
            Event::StartOnOlderFiles(host) => self.start_on_older_files(host),
            Event::SaveSwarm => self.saved_state = Some(self.world.state.clone()),
            Event::RestoreSwarm => self.restore_swarm(),
            Event::FollowAdvice(candidate) => drop(self.follow_advice(candidate)),
        }
    }

    fn protect(&mut self, has_backups: bool, has_copies: bool) {
        let target = has_backups.then(|| BackupRepository {
            schedule: "@every 24h".to_string(),
            ..BackupRepository::default()
        });
        self.apply(Change::SetBackupRepository(Box::new(SetBackupRepository {
            repository: target,
            expected: None,
        })));
        let every = if has_copies { 60 * SECOND } else { 0 };
        self.apply(Change::SetReplicationInterval(SetReplicationInterval {
            interval: every,
        }));
    }

    fn deploy(&mut self, service: usize) {
        let (name, volumes) = SERVICES[service];
        let mut spec = service_spec(name, 1);
        spec.task.restart.get_or_insert_default().delay = Some(0);
        spec.task.container.mounts = volumes.iter().map(|name| mount(name)).collect();
        let id = self.new_id("s");
        self.apply(Change::CreateService(CreateService { id: id.into(), spec }));
    }

    pub fn update(&mut self, service: usize, edit: impl FnOnce(&mut ServiceSpec)) {
        let Some(service) = self.world.state.service_named(SERVICES[service].0) else {
            return;
        };
        let mut update = UpdateService {
            id: service.id.clone(),
            version: service.meta.version,
            spec: service.spec.clone(),
            rollback: false,
        };
        edit(&mut update.spec);
        self.apply(Change::UpdateService(update));
        self.update_pins();
    }

    fn start_move(&mut self, name: &str, from: &str, to: &str) {
        let id = self.new_id("m");
        let Ok(Change::StartMoves(moves)) = start(&self.world, &id, name, from, to) else {
            return;
        };
        let names = moves.moves[0].volumes.clone();
        if self.apply(Change::StartMoves(moves)) {
            self.replace_colliding_volumes(to, &names);
        }
    }

    /// A person has sent data to a node that has other volumes of these names.
    fn replace_colliding_volumes(&mut self, node_id: &str, names: &[String]) {
        for record in names
            .iter()
            .filter_map(|name| local_volumes::record(&self.world.state, &node_id.into(), name))
        {
            self.oracle.give_up(&record.users, &record.name);
        }
    }

    /// A person has chosen these contents for the node's volumes.
    pub fn accept(&mut self, node_id: &str, contents: Contents) {
        for (name, data) in contents {
            let users = match local_volumes::record(&self.world.state, &node_id.into(), &name) {
                Some(record) => record.users.clone(),
                None => SERVICES.map(|(service, _)| format!("{service}.1")).to_vec(),
            };
            self.oracle.accept(&users, &name, data);
        }
    }

    fn start_jobs(&mut self, host: usize, kind: VolumeJobKind) {
        let state = self.world.state.clone();
        let node_id = self.hosts[host].node_id.clone();
        for unit in Policy::for_node(&state, &node_id.as_str().into())
            .groups
            .iter()
            .filter(|_| state.may_run(&node_id.as_str().into()))
        {
            let mut job = VolumeJob {
                id: self.new_id("j").into(),
                kind: kind.into(),
                node_id: node_id.clone().into(),
                volumes: unit.volumes.iter().cloned().collect(),
                ..VolumeJob::default()
            };
            if kind == VolumeJobKind::Restore {
                let record = local_volumes::record(&state, &node_id.as_str().into(), &job.volumes[0]);
                let mut snapshots = self.repository.iter();
                let Some(snapshot) =
                    snapshots.find(|one| record.is_some_and(|record| one.volume_ids.contains(&record.id)))
                else {
                    continue;
                };
                job.volumes.retain(|name| snapshot.contents.contains_key(name));
                (job.backup, job.backup_at) = (snapshot.reference.id.clone(), snapshot.reference.at);
            }
            self.apply(Change::StartVolumeJob(job));
        }
    }

    fn fail_over(&mut self, node_id: &str) -> bool {
        let state = self.world.state.clone();
        let node = NodeId::from(node_id);
        let units = policy::groups_on_node(&state, &node)
            .into_iter()
            .map(|unit| unit.volumes);
        let copies = state
            .volume_replications
            .values()
            .filter(|copy| copy.from == node_id);
        let mut is_started = false;
        for names in units.chain(copies.map(|copy| copy.volumes.clone())) {
            if let Ok(of) = failover::propose(&state, &node_id.into(), &names) {
                let id = self.new_id("m");
                is_started |= self.start_failover(VolumeMove { id: id.into(), ..of });
            }
        }
        is_started
    }

    fn start_failover(&mut self, of: VolumeMove) -> bool {
        let moves = vec![of.clone()];
        let is_started = self.apply(Change::StartMoves(StartMoves { moves }));
        let contents = of
            .recovery_point
            .and_then(|instant| self.copy_contents(&instant.replication_id));
        if let Some(contents) = contents.filter(|_| is_started) {
            self.accept(&of.from, contents);
            self.replace_colliding_volumes(&of.to, &of.volumes);
        }
        is_started
    }

    /// A host that is no longer a member joins again.
    fn power_on(&mut self, host: usize) {
        self.hosts[host].is_off = false;
        if !self.is_member(host) {
            self.join(host);
            // People are slower than the first report of an agent.
            self.run_host(host);
        }
    }

    /// Only `docker node rm` and the removal of a volume make data count as lost.
    pub fn note_losses(&mut self) {
        let members = (0..HOSTS).filter(|host| self.is_member(*host));
        let on_nodes = members.flat_map(|host| {
            let Host { node_id, disk, .. } = &self.hosts[host];
            let valid = disk
                .iter()
                .filter(|(name, _)| !self.has_moved_away(node_id, name));
            valid.filter_map(|(_, dir)| dir.data)
        });
        let state = &self.world.state;
        let copies = state.volume_replications.values().filter(|copy| {
            state.nodes.contains_key(&copy.to) && !self.declined_copies.contains(copy.id.as_str())
        });
        let in_copies = copies
            .filter_map(|copy| self.copy_contents(&copy.id))
            .flat_map(Contents::into_values);
        self.oracle
            .note_losses(&Vec::from_iter(on_nodes), &Vec::from_iter(in_copies.flatten()));
    }

    /// Whether a person has moved the volume or failed it over, so that the node will only retain its data.
    fn has_moved_away(&self, node_id: &str, name: &String) -> bool {
        self.world.state.volume_moves.values().any(|of| {
            of.from == node_id
                && of.phase() == MovePhase::Moved
                && !of.source.is_done
                && of.volumes.contains(name)
        })
    }

    fn remove_node(&mut self, id: &str) -> bool {
        let remove = RemoveNode {
            id: id.into(),
            force: false,
        };
        let known = self.oracle.users_with_data();
        let is_removed = self.apply(Change::RemoveNode(remove));
        self.note_losses();
        self.note_node_removal(known);
        is_removed
    }

    fn prune(&mut self, host: usize) {
        let Host { disk, running, .. } = &mut self.hosts[host];
        disk.retain(|name, _| running.values().any(|names| names.contains(name)));
        self.note_losses();
    }

    fn restore_swarm(&mut self) {
        let Some(mut state) = self.saved_state.clone() else {
            return;
        };
        state.index = self.world.state.index + 1000;
        self.world.state = state;
        self.world.rest = Default::default();
        self.rule.was_restored = true;
        self.losses = Default::default();
        self.apply(Change::ForceNewCluster(ForceNewCluster {
            node_id: "m1".into(),
            manager_address: "m1:2377".to_string(),
            ..ForceNewCluster::default()
        }));
        for id in self.world.state.nodes.clone().keys() {
            if self.host_of(id).is_none_or(|host| self.hosts[host].is_off) && id != "m1" {
                self.world.set_state(id, NodeState::Down);
            }
        }
        // The manager has no volumes.
        let scan = self.world.state.volume_scans.get("m1").copied().unwrap_or(0);
        let node_id = "m1".to_string();
        self.apply(Change::ReportVolumes(ReportVolumes {
            node_id: node_id.into(),
            scan,
            ..ReportVolumes::default()
        }));
        self.forget_unknown_data();
    }

    /// After a restore of the swarm, the rule covers only data that is known: the volume has a record, and a
    /// member that is on has its newest data.
    fn forget_unknown_data(&mut self) {
        let is_known = |user: &str, name: &str, lineage: u64| {
            let record = local_volumes::used_by(&self.world.state, user).find(|record| record.name == name);
            let members = (0..HOSTS).filter(|host| !self.hosts[*host].is_off && self.is_member(*host));
            members
                .filter_map(|host| self.hosts[host].disk.get(name))
                .any(|dir| {
                    let is_recorded =
                        |marker: &VolumeMarker| record.is_some_and(|record| record.id == marker.id);
                    dir.data
                        .is_some_and(|data| data.lineage == lineage && self.oracle.is_newest(data))
                        && (!self.has_rule || dir.marker.as_ref().is_some_and(is_recorded))
                })
        };
        let known = self.oracle.users_where(is_known);
        self.oracle.keep_users(known);
    }

    /// Runs the first command of `skep status` that works. Returns false if there is none.
    pub fn follow_advice(&mut self, candidate: usize) -> bool {
        let evidence = Evidence {
            now: self.world.now / SECOND,
            ..Evidence::default()
        };
        let conditions = evaluate(&self.world.state, &evidence);
        let mut findings = Vec::from_iter(issues(&conditions).into_iter().map(|fault| fault.finding));
        findings.retain(|finding| {
            ["volume-data", "volume-duplicate", "volume-failover", "service"].contains(&finding.id.as_str())
        });
        for finding in &findings {
            // If there is a last resort, the first command only shows facts.
            let last_resort = finding
                .advice
                .last_resort
                .as_ref()
                .map(|last| last.command.clone());
            if self.run_command(
                &last_resort.unwrap_or_else(|| finding.advice.to_string()),
                candidate,
            ) {
                return true;
            }
        }
        // The person also starts a host if no advice has worked, or if all hosts are off.
        let is_waiting = conditions
            .iter()
            .any(|condition| condition.kind == "service" && condition.state.as_str() == "starting");
        let may_start = !findings.is_empty() || is_waiting || self.hosts.iter().all(|host| host.is_off);
        let off = (0..HOSTS).find(|host| self.hosts[*host].is_off || !self.is_member(*host));
        off.filter(|_| may_start)
            .map(|host| self.power_on(host))
            .is_some()
    }

    fn run_command(&mut self, remedy: &str, candidate: usize) -> bool {
        let state = self.world.state.clone();
        let node_id = |name: &str| {
            let node = state
                .nodes
                .values()
                .find(|node| node.id == name || node_name(node) == name);
            node.map(|node| node.id.clone()).unwrap()
        };
        let start = remedy
            .find("skep volume ")
            .or(remedy.find("docker node rm "))
            .or(remedy.find("docker service rm "))
            .unwrap_or(0);
        match Vec::from_iter(remedy[start..].split(' '))[..] {
            ["docker", "node", "rm", node] => self.remove_node(&node_id(node)),
            ["docker", "service", "rm", name] => {
                let id = state.service_named(name).unwrap().id.clone();
                self.apply(Change::RemoveService(RemoveService { id }))
            }
            ["skep", "volume", "failover", "--from", node] => self.fail_over(&node_id(node)),
            ["skep", "volume", "move", name, "--from", from, "--to", to] => {
                let count = state.volume_moves.len();
                self.start_move(name, &node_id(from), &node_id(to));
                self.world.state.volume_moves.len() > count
            }
            ["skep", "volume", "choose", volume, candidate] => self.choose(volume, candidate),
            ["skep", "volume", "choose", volume, ..] => {
                let list = remedy.split_once("one of: ").unwrap().1;
                let mut names = Vec::from_iter(list.split("; ").filter_map(|text| text.split(' ').next()));
                let first = candidate % names.len();
                names.rotate_left(first);
                names.into_iter().any(|name| self.choose(volume, name))
            }
            _ => false,
        }
    }

    pub fn choose(&mut self, volume: &str, candidate: &str) -> bool {
        let state = self.world.state.clone();
        let record = data_choice::find(&state, volume).unwrap();
        self.losses = Default::default();
        let mut snapshots = self.repository.iter().rev();
        let snapshot =
            snapshots.find(
                |one| match record.backup.as_ref().filter(|_| !record.has_unrecorded_backups) {
                    Some(backup) => one.reference.id == backup.id,
                    None => one.volume_ids.contains(&record.id),
                },
            );
        let (choice, contents) = match (candidate.strip_prefix("node:"), candidate, snapshot) {
            (Some(node), ..) => (Choice::Node(node.to_string()), Contents::new()),
            (_, "copy", _) => (Choice::Copy, Contents::new()),
            (_, "empty", _) => (Choice::Empty, Contents::new()),
            (_, _, Some(one)) => {
                let names = one.contents.keys().cloned().collect();
                (Choice::Backup(one.reference.clone(), names), one.contents.clone())
            }
            (_, _, None) => return false,
        };
        let chosen = match data_choice::change(&state, record, choice, self.new_id("j")) {
            Ok(restore @ Change::StartVolumeJob(_)) => return self.apply(restore),
            Ok(Change::StartMoves(mut moves)) => return self.start_failover(moves.moves.remove(0)),
            Ok(Change::ChooseVolume(chosen)) => chosen,
            _ => return false,
        };
        if !self.apply(Change::ChooseVolume(chosen.clone())) {
            return false;
        }
        let group = VolumeGroup::for_volume(&state, record);
        if chosen.source() == VolumeSource::Existing {
            let name = std::slice::from_ref(&record.name);
            let copies = self.world.state.volume_replications.values();
            let left =
                copies.filter(|copy| copy.from != chosen.node_id && copy.covers(&record.node_id, name));
            self.declined_copies.extend(left.map(|copy| copy.id.to_string()));
            // The person was told that these start empty, even if their disk has returned since the last report.
            for missing in missing_on(&group, &chosen.node_id) {
                self.oracle.accept(&missing.users, &missing.name, None);
            }
        }
        for VolumeRecord { id, name, users, .. } in group.volumes {
            let on_node = self
                .host_of(&chosen.node_id)
                .and_then(|host| self.hosts[host].data(name));
            let other = local_volumes::record(&state, &chosen.node_id, name).filter(|other| other.id != *id);
            other.inspect(|other| self.oracle.give_up(&other.users, name));
            match contents.get(name).copied().flatten().or(on_node) {
                Some(data) => self.oracle.accept(users, name, Some(data)),
                None => self.oracle.give_up(users, name),
            }
        }
        true
    }
}
