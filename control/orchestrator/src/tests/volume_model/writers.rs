//! The model's containers, which may stop slowly, and its check that no service writes beside its predecessor.
//! A service's arguments identify its program, which a rename keeps.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use skep_model::volume_writer::Writer;
use skep_model::*;

use super::Model;
use super::events::{Event, SERVICES};
use super::rule::{has_opted_out, replicas};
use super::services::Mode::Replicas;
use super::services::ServiceEvent::*;
use super::services::{self, Shape};
use crate::volume_data::predecessors::{self, Neighbors};

#[derive(Default)]
pub struct Containers {
    /// By task id. A container runs only while the host's `running` lists it.
    all: BTreeMap<String, Container>,
    neighbors: Neighbors,
}

struct Container {
    writer: Writer,
    program: Vec<String>,
    /// The rounds since the stop signal.
    stopping_for: u32,
    /// The services that have run on the host at the same time.
    beside: BTreeSet<ServiceId>,
}

pub fn event() -> impl Strategy<Value = Event> {
    let service = || prop_oneof![1 => Just(0usize), 1 => 0..SERVICES.len()];
    let any = || 0..SERVICES.len();
    prop_oneof![
        4 => Just(Event::Settle),
        4 => Just(Event::Round),
        2 => (any(), services::shape()).prop_map(|(service, shape)| Event::Service(Create(service, shape))),
        3 => (service(), any()).prop_map(|(from, to)| Event::Service(Rename(from, to))),
        3 => (service(), any()).prop_map(|(from, to)| Event::Service(Duplicate(from, to))),
        2 => (0..2usize, service(), any()).prop_map(|(host, from, to)| Event::Service(RenameWhileAway(host, from, to))),
        4 => (service(), 0..3u64).prop_map(|(service, count)| Event::Scale(service, count)),
        1 => service().prop_map(Event::Restart),
        1 => service().prop_map(Event::Remove),
    ]
}

impl Model {
    pub fn with_slow_stops() -> Model {
        Model {
            stop_rounds: 5,
            ..Model::new(true)
        }
    }

    /// Services with several unpinned replicas may share their volumes, also after they are scaled down.
    pub fn note_peers(&mut self) {
        let is_unpinned = |service: &Service| {
            let spec = &service.spec;
            (replicas(spec) > Some(1) || service.had_several_replicas)
                && (spec.labels.is_empty() || has_opted_out(spec))
                && spec
                    .task
                    .container
                    .mounts
                    .iter()
                    .all(|mount| !mount.source.contains("{{"))
        };
        let state = &self.world.state;
        let services = state.services.values().filter(|service| is_unpinned(service));
        let ids = Vec::from_iter(services.map(|service| &service.id));
        for task in state
            .tasks
            .values()
            .filter(|task| ids.contains(&&task.service_id))
        {
            self.peers
                .extend(ids.iter().map(|&id| (task.id.clone(), id.clone())));
        }
    }

    pub fn has_stopping_container(&self) -> bool {
        self.hosts.iter().any(|host| {
            let mut running = host.running.keys().map(|id| &host.containers.all[id]);
            running.any(|container| container.stopping_for > 0)
        })
    }

    /// Lets the containers that should stop take one step towards their end.
    pub fn stop_containers(&mut self, host: usize, items: &Assignments) {
        let host = &mut self.hosts[host];
        let Containers { all, neighbors } = &mut host.containers;
        all.retain(|id, container| {
            let task = items.tasks.get(id.as_str());
            container.stopping_for += u32::from(task.is_none_or(TaskAssignment::should_stop));
            host.running.contains_key(id) && container.stopping_for <= self.stop_rounds
        });
        host.running.retain(|id, _| all.contains_key(id));
        neighbors.observe(
            items,
            &Vec::from_iter(all.values().map(|container| &container.writer)),
        );
    }

    /// Starts the task's container, and checks the start. Returns false if the container has to wait.
    pub fn start_container(
        &mut self,
        host: usize,
        items: &Assignments,
        task: &TaskAssignment,
        names: &[String],
    ) -> bool {
        let host = &mut self.hosts[host];
        let mut new = Container {
            writer: Writer {
                task_id: task.id.clone(),
                service_id: task.service_id.clone(),
                slot: format!("{}.{}", task.service.name, task.slot),
                sources: names.to_vec(),
            },
            program: task.spec.container.args.clone(),
            stopping_for: 0,
            beside: BTreeSet::new(),
        };
        let Containers { all, neighbors } = &mut host.containers;
        all.retain(|id, _| host.running.contains_key(id));
        let active = Vec::from_iter(all.values().map(|container| &container.writer));
        if self.awaits_predecessors
            && predecessors::wait_reason(items, &new.writer, &active, neighbors).is_some()
        {
            return false;
        }
        for old in all.values_mut() {
            let is_removed = !self.world.state.services.contains_key(&old.writer.service_id);
            let is_peer = self
                .peers
                .contains(&(task.id.clone(), old.writer.service_id.clone()))
                || old.stopping_for > 0 && old.beside.contains(&task.service_id);
            let is_predecessor = old.writer.slot == new.writer.slot
                || old.program == new.program && old.writer.service_id != task.service_id && !is_peer
                || is_removed && !old.beside.contains(&task.service_id);
            if is_predecessor && old.writer.sources.iter().any(|name| names.contains(name)) {
                let text = format!("{} writes beside {}", new.writer.slot, old.writer.slot);
                self.oracle.violations.push(text);
            }
            old.beside.insert(task.service_id.clone());
            new.beside.insert(old.writer.service_id.clone());
        }
        all.insert(task.id.to_string(), new);
        true
    }

    pub fn rename_while_away(&mut self, host: usize, from: usize, to: usize) {
        self.settle();
        let running = self.hosts[host].running.clone();
        self.handle(&Event::PowerOff(host));
        self.handle(&Event::Service(Rename(from, to)));
        self.hosts[host].running = running;
        self.handle(&Event::PowerOn(host));
    }
}

const DB: Event = Event::Service(Create(0, Shape::new(Replicas(1), "a")));

#[test]
fn the_model_finds_a_successor_that_does_not_wait() {
    for history in [
        &[Event::Service(Rename(0, 1))][..],
        &[Event::Service(Rename(0, 0))],
        &[Event::Service(RenameWhileAway(0, 0, 1))],
        &[Event::Service(Duplicate(0, 1)), Event::Scale(0, 0)],
    ] {
        let history = [&[DB], history].concat();
        assert_eq!(Model::with_slow_stops().play(&history), [""; 0], "{history:?}");
        let hasty = Model {
            awaits_predecessors: false,
            ..Model::with_slow_stops()
        };
        assert!(
            hasty.play(&history).concat().contains("writes beside db.1"),
            "{history:?}"
        );
    }
}

#[test]
fn the_model_finds_a_duplicate_that_the_managers_miss() {
    let mut model = Model::with_slow_stops();
    model.handle(&DB);
    let mut spec = model.spec(0).unwrap();
    spec.name = SERVICES[1].0.to_string();
    spec.task.container.env.push("DISGUISE=1".to_string());
    model.create(spec);
    assert_eq!(model.oracle.violations, ["dump.1 writes beside db.1"]);
}
