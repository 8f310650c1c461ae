//! The model's events that decide where tasks may run: services of all modes, constraints, host ports, labels,
//! renames and drains.

use proptest::prelude::*;
use skep_model::*;

use super::super::world::service_spec;
use super::events::{Event, SERVICES, mount};
use super::rule::{has_opted_out, is_waiting, replicas, volume_name};
use super::{HOSTS, Model};

pub type Label = Option<(&'static str, &'static str)>;
pub const PIN_ALL: Label = Some(("skep.volume.affinity", "true"));
pub const OPT_OUT: Label = Some(("skep.volume.affinity", "false"));
const BACK_UP: Label = Some(("skep.volume.backup", "true"));

#[derive(Clone, Copy, Debug)]
pub enum Mode {
    Replicas(u64),
    Job,
    Global,
}

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub mode: Mode,
    pub volume: &'static str,
    /// The only host that the constraints allow.
    pub host: Option<usize>,
    pub has_host_port: bool,
    pub label: Label,
}

impl Shape {
    pub const fn new(mode: Mode, volume: &'static str) -> Shape {
        Shape {
            mode,
            volume,
            host: None,
            has_host_port: false,
            label: None,
        }
    }
}

/// Services and hosts are given by their numbers.
#[derive(Clone, Debug)]
pub enum ServiceEvent {
    Create(usize, Shape),
    /// Removes the first service, and creates its spec under the name of the second, which may be the same.
    Rename(usize, usize),
    /// Like `Rename`, but keeps the first service, as `docker stack deploy` does.
    Duplicate(usize, usize),
    /// Like `Rename`, while the host is cut off and its containers keep running.
    RenameWhileAway(usize, usize, usize),
    Relabel(usize, Label),
    Constrain(usize, Option<usize>),
    Drain(usize),
    Activate(usize),
}

/// The events of a history that is about scheduling. It has fewer kinds of faults than `events::event`.
pub fn event() -> impl Strategy<Value = Event> {
    use ServiceEvent::*;
    let host = || prop_oneof![2 => 0..2usize, 1 => 0..HOSTS];
    let service = || prop_oneof![1 => Just(0usize), 1 => 0..SERVICES.len()];
    let label = || prop::sample::select(vec![None, None, None, PIN_ALL, OPT_OUT, BACK_UP]);
    let of_services = prop_oneof![
        4 => (0..SERVICES.len(), shape()).prop_map(|(service, shape)| Create(service, shape)),
        2 => (service(), 0..SERVICES.len()).prop_map(|(from, to)| Rename(from, to)),
        2 => (service(), label()).prop_map(|(service, label)| Relabel(service, label)),
        1 => (service(), prop::option::of(host())).prop_map(|(service, host)| Constrain(service, host)),
        2 => host().prop_map(Drain),
        1 => host().prop_map(Activate),
    ];
    prop_oneof![
        12 => Just(Event::Settle),
        2 => Just(Event::Round),
        12 => of_services.prop_map(Event::Service),
        6 => (service(), prop_oneof![1 => Just(1u64), 1 => 0..4u64]).prop_map(|(service, count)| Event::Scale(service, count)),
        2 => service().prop_map(Event::Restart),
        1 => service().prop_map(Event::Remove),
        1 => host().prop_map(Event::Backup),
        4 => host().prop_map(Event::PowerOff),
        2 => host().prop_map(Event::PowerOn),
        1 => host().prop_map(Event::RemoveNode),
        1 => host().prop_map(Event::Prune),
    ]
}

pub fn shape() -> impl Strategy<Value = Shape> {
    let mode = prop_oneof![
        3 => Just(Mode::Replicas(1)),
        3 => (2..4u64).prop_map(Mode::Replicas),
        1 => Just(Mode::Job),
        1 => Just(Mode::Global),
    ];
    let volume = prop::sample::select(vec!["a", "a", "a", "c", "s{{.Task.Slot}}"]);
    let host = prop::option::weighted(0.2, 0..HOSTS);
    let label = prop_oneof![6 => Just(None), 1 => prop::sample::select(vec![PIN_ALL, OPT_OUT, BACK_UP])];
    (mode, volume, host, prop::bool::weighted(0.2), label).prop_map(
        |(mode, volume, host, has_host_port, label)| Shape {
            mode,
            // Only the slots of a replicated service have stable numbers.
            volume: if matches!(mode, Mode::Replicas(_)) || volume == "c" {
                volume
            } else {
                "a"
            },
            host,
            has_host_port,
            label,
        },
    )
}

fn constrain(spec: &mut ServiceSpec, host: Option<usize>) {
    let constraints = host.map(|host| format!("node.hostname==h{host}"));
    spec.task.placement.get_or_insert_default().constraints = Vec::from_iter(constraints);
}

fn relabel(spec: &mut ServiceSpec, label: Label) {
    spec.labels.clear();
    if let Some((key, value)) = label {
        spec.labels.insert(key.to_string(), value.to_string());
    }
}

fn spec_of(name: &str, shape: Shape) -> ServiceSpec {
    let mut spec = service_spec(name, 1);
    spec.mode = match shape.mode {
        Mode::Replicas(count) => service_spec(name, count).mode,
        Mode::Global => Some(ServiceMode::Global(GlobalMode {})),
        Mode::Job => Some(ServiceMode::ReplicatedJob(ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        })),
    };
    spec.task.restart.get_or_insert_default().delay = Some(0);
    spec.task.container.mounts = vec![mount(shape.volume)];
    constrain(&mut spec, shape.host);
    relabel(&mut spec, shape.label);
    if shape.has_host_port {
        spec.endpoint.get_or_insert_default().ports.push(PortConfig {
            published_port: 80,
            target_port: 80,
            publish_mode: PublishMode::Host.into(),
            ..PortConfig::default()
        });
    }
    spec
}

impl Model {
    pub fn handle_service_event(&mut self, event: &ServiceEvent) {
        match *event {
            ServiceEvent::Create(service, shape) => {
                let mut spec = spec_of(SERVICES[service].0, shape);
                spec.task.container.args = vec![self.new_id("program")];
                self.settle();
                self.create(spec);
            }
            ServiceEvent::Duplicate(from, to) => {
                if let Some(mut spec) = self.spec(from) {
                    spec.name = SERVICES[to].0.to_string();
                    self.settle();
                    self.create(spec);
                }
            }
            ServiceEvent::RenameWhileAway(host, from, to) => self.rename_while_away(host, from, to),
            ServiceEvent::Rename(from, to) => {
                let Some(mut spec) = self.spec(from).filter(|_| from == to || self.spec(to).is_none()) else {
                    return;
                };
                self.settle();
                self.handle(&Event::Remove(from));
                if self.stop_rounds == 0 {
                    self.settle();
                }
                spec.name = SERVICES[to].0.to_string();
                self.create(spec);
            }
            ServiceEvent::Relabel(service, label) => {
                self.settle();
                if self.spec(service).is_some_and(|spec| has_opted_out(&spec)) {
                    self.oracle.forget_lost(SERVICES[service].0);
                }
                self.update(service, |spec| relabel(spec, label));
            }
            ServiceEvent::Constrain(service, host) => self.update(service, |spec| constrain(spec, host)),
            ServiceEvent::Drain(host) => self.set_availability(host, Availability::Drain),
            ServiceEvent::Activate(host) => self.set_availability(host, Availability::Active),
        }
    }

    pub fn spec(&self, service: usize) -> Option<ServiceSpec> {
        let service = self.world.state.service_named(SERVICES[service].0);
        service.map(|service| service.spec.clone())
    }

    fn set_availability(&mut self, host: usize, availability: Availability) {
        if self.is_member(host) {
            self.world
                .set_availability(&self.hosts[host].node_id, availability);
        }
    }

    /// Creates the service, and notes which pinned data it has to run with.
    pub fn create(&mut self, spec: ServiceSpec) {
        let id = self.new_id("s");
        if !self.apply(Change::CreateService(CreateService {
            id: id.into(),
            spec: spec.clone(),
        })) {
            return;
        }
        if replicas(&spec).is_some_and(|count| count > 1) {
            self.release_lost_names(&spec.name);
        }
        let is_free = spec.task.constraints().is_empty() && spec.endpoint.is_none() && !has_opted_out(&spec);
        let Some(mount) = spec.task.container.mounts.first().filter(|_| is_free) else {
            return;
        };
        let slots = match mount.source.contains("{{") {
            true => replicas(&spec).unwrap_or(0),
            false => replicas(&spec).unwrap_or(0).min(1),
        };
        for slot in 1..=slots {
            let name = volume_name(mount, slot);
            if let Some(lineage) = self.shared_lineage(&name) {
                self.expect_sharing(&spec.name, slot, &name, lineage);
            }
        }
        // A job looks for the data again at each run, so only its first run is checked.
        let is_job = matches!(spec.mode, Some(ServiceMode::ReplicatedJob(_))) && spec.labels.is_empty();
        self.job_lineage = self
            .shared_lineage(&mount.source)
            .filter(|_| is_job)
            .map(|lineage| (spec.name.clone(), lineage));
        self.settle();
        self.job_lineage = None;
    }

    /// Takes back what keeps tasks from running in Swarm too: drains, constraints and host ports.
    pub fn lift_restrictions(&mut self) {
        if !self.world.state.tasks.values().any(|task| is_waiting(task)) {
            return;
        }
        for host in 0..HOSTS {
            let node = self.world.state.nodes.get(self.hosts[host].node_id.as_str());
            if node.is_some_and(|node| node.spec.availability() == Availability::Drain) {
                self.set_availability(host, Availability::Active);
            }
        }
        for service in 0..SERVICES.len() {
            if self
                .spec(service)
                .is_some_and(|spec| spec.endpoint.is_some() || !spec.task.constraints().is_empty())
            {
                self.update(service, |spec| {
                    constrain(spec, None);
                    spec.endpoint = None;
                });
            }
        }
        self.settle();
    }
}
