//! Converts the old swarm's objects to Skep's types. Decides what happens to an object with an unknown or unsupported setting.
//!
//! The readers in the submodules use the field numbers from swarmkit's api/objects.proto, specs.proto and types.proto. They produce the same values as Docker's API (moby daemon/cluster/convert), so that the next `docker stack deploy` changes nothing.

mod cluster;
mod container;
mod network;
mod node;
mod parts;
mod service;
mod task;

use std::collections::BTreeMap;

use skep_model::*;

pub use self::service::OldService;
pub use self::task::OldTask;
use super::notes::{Loss, Notes};
use super::store::{Kind, Store, title};
use super::wire::{self, Message, Remark};

/// The parts of a Docker swarm that Skep can use. Nothing is allocated or validated yet.
#[derive(Clone, Default)]
pub struct OldSwarm {
    /// The cluster object. It has the unlock key, but no other keys, certificates or tokens.
    pub cluster: Cluster,
    /// The id of the manager whose files were read; empty if unknown.
    pub read_from: String,
    /// The time of the newest change in the files.
    pub newest: Timestamp,
    pub nodes: Vec<Node>,
    /// The networks. Their specs include the subnets that the old swarm allocated.
    pub networks: Vec<Network>,
    pub payloads: Vec<(PayloadKind, Payload)>,
    pub services: Vec<OldService>,
    pub tasks: Vec<OldTask>,
    /// The titles of all objects by id, including those that are not migrated.
    pub titles: BTreeMap<String, String>,
    pub notes: Notes,
}

impl OldSwarm {
    pub fn read(store: &Store) -> OldSwarm {
        let mut old = OldSwarm {
            read_from: store.node_id.clone(),
            ..OldSwarm::default()
        };
        for text in &store.doubts {
            old.notes.doubt(Loss::Changes, text);
        }
        for ((kind, id), object) in &store.objects {
            old.titles.insert(id.clone(), title(*kind, object));
            let meta = Message::parse(object).map(|mut object| parts::meta(&mut object));
            old.newest = old.newest.max(meta.unwrap_or_default().updated_at);
            old.add(*kind, object);
        }
        old
    }

    fn add(&mut self, kind: Kind, object: &[u8]) {
        let mut reading = Reading {
            kind,
            object,
            notes: &mut self.notes,
        };
        match kind {
            Kind::Cluster => self.cluster = reading.always(cluster::cluster),
            Kind::Node => self.nodes.push(reading.always(node::node)),
            Kind::Network => self.networks.extend(reading.whole(network::network)),
            Kind::Secret => self.payloads.extend(reading.whole(parts::secret)),
            Kind::Config => self.payloads.extend(reading.whole(parts::config)),
            Kind::Service => self.services.extend(reading.whole(service::service)),
            Kind::Task => self.tasks.push(reading.always(task::task)),
            Kind::Volume | Kind::Resource | Kind::Extension => {
                let text = format!("{}: Skep has no such objects", title(kind, object));
                self.notes.leave_behind(Loss::Objects, text);
            }
        }
    }
}

/// Reads one object, and adds its problems to the notes.
struct Reading<'a> {
    kind: Kind,
    object: &'a [u8],
    notes: &'a mut Notes,
}

impl<'a> Reading<'a> {
    /// Reads an object that is migrated even if some of its settings are lost.
    fn always<T>(&mut self, reader: impl FnOnce(&mut Message<'a>) -> T) -> T {
        let (value, remarks) = wire::read(self.object, reader);
        for remark in &remarks {
            self.note(Loss::Settings, remark, "only this setting is left behind");
        }
        value
    }

    /// Reads an object, or returns `None` if it has an unsupported or unreadable setting. Unknown settings are only noted.
    fn whole<T>(&mut self, reader: impl FnOnce(&mut Message<'a>) -> T) -> Option<T> {
        let (value, remarks) = wire::read(self.object, reader);
        let is_whole = remarks.iter().all(|remark| matches!(remark, Remark::Unknown(_)));
        let whole = format!("the whole {} is left behind", self.kind.word());
        let (loss, outcome) = match (is_whole, self.kind) {
            (true, _) => (Loss::Settings, "only this setting is left behind"),
            (false, Kind::Service) => (Loss::Services, whole.as_str()),
            (false, _) => (Loss::Objects, whole.as_str()),
        };
        for remark in &remarks {
            self.note(loss, remark, outcome);
        }
        is_whole.then_some(value)
    }

    fn note(&mut self, loss: Loss, remark: &Remark, outcome: &str) {
        let reason = match remark {
            Remark::Unknown(path) => {
                format!("this version of Skep does not know one of its settings ({path})")
            }
            Remark::Unreadable(path) => format!("Skep cannot read one of its settings ({path})"),
            Remark::Unsupported(feature) => format!("Skep does not support {feature}"),
        };
        let title = title(self.kind, self.object);
        self.notes
            .leave_behind(loss, format!("{title}: {reason}; {outcome}"));
    }
}
