//! Converts the old swarm's objects to Skep's types. Decides what happens to an object with an unknown or
//! unsupported setting.
//!
//! The readers in the submodules use the field numbers from swarmkit's api/objects.proto, specs.proto and
//! types.proto. They produce the same values as Docker's API (moby daemon/cluster/convert), so that the next
//! `docker stack deploy` changes nothing.

mod cluster;
mod container;
mod network;
mod node;
mod service;
mod shared_messages;
mod task;

use std::collections::BTreeMap;

use skep_migrate_common::loss::Loss;
use skep_model::*;

pub use self::service::OldService;
pub use self::task::OldTask;
use super::loss_notes::Notes;
use super::protobuf::{self, FieldIssue, Message};
use super::swarmkit_store::{Kind, Store, title};

/// The parts of a Docker swarm that Skep can use. Nothing is allocated or validated yet.
#[derive(Clone, Default)]
pub struct OldSwarm {
    /// The cluster object. It has the unlock key, but no other keys, certificates or tokens.
    pub cluster: Cluster,
    /// The id of the manager whose files were read; empty if unknown.
    pub read_from: NodeId,
    /// The time of the newest change in the files.
    pub last_changed_at: Timestamp,
    pub nodes: Vec<Node>,
    /// The networks. Their specs include the subnets that the old swarm allocated.
    pub networks: Vec<Network>,
    pub secrets_and_configs: Vec<(SecretOrConfigKind, SecretOrConfig)>,
    pub services: Vec<OldService>,
    pub tasks: Vec<OldTask>,
    /// The titles of all objects by id, including those that are not migrated.
    pub titles: BTreeMap<String, String>,
    pub notes: Notes,
}

impl OldSwarm {
    pub fn read(store: &Store) -> OldSwarm {
        let mut old = OldSwarm {
            read_from: store.node_id.clone().into(),
            ..OldSwarm::default()
        };
        for text in &store.warnings {
            old.notes.add_uncertainty(Loss::Changes, text);
        }
        for ((kind, id), object) in &store.objects {
            old.titles.insert(id.clone(), title(*kind, object));
            let meta = Message::parse(object).map(|mut object| shared_messages::meta(&mut object));
            old.last_changed_at = old.last_changed_at.max(meta.unwrap_or_default().updated_at);
            old.add(*kind, object);
        }
        old
    }

    pub fn tasks_of<'a>(&'a self, service_id: &'a ServiceId) -> impl Iterator<Item = &'a OldTask> {
        self.tasks
            .iter()
            .filter(move |task| task.service_id == *service_id)
    }

    fn add(&mut self, kind: Kind, object: &[u8]) {
        let mut reader = ObjectReader {
            kind,
            object,
            notes: &mut self.notes,
        };
        match kind {
            Kind::Cluster => self.cluster = reader.read_lossy(cluster::cluster),
            Kind::Node => self.nodes.push(reader.read_lossy(node::node)),
            Kind::Network => self.networks.extend(reader.read_strict(network::network)),
            Kind::Secret => self
                .secrets_and_configs
                .extend(reader.read_strict(shared_messages::secret)),
            Kind::Config => self
                .secrets_and_configs
                .extend(reader.read_strict(shared_messages::config)),
            Kind::Service => self.services.extend(reader.read_strict(service::service)),
            Kind::Task => self.tasks.push(reader.read_lossy(task::task)),
            Kind::Volume | Kind::Resource | Kind::Extension => {
                let text = format!("{}: Skep has no such objects", title(kind, object));
                self.notes.add_loss(Loss::Objects, text);
            }
        }
    }
}

/// Reads one object, and adds its problems to the notes.
struct ObjectReader<'a> {
    kind: Kind,
    object: &'a [u8],
    notes: &'a mut Notes,
}

impl<'a> ObjectReader<'a> {
    /// Reads an object that is migrated even if some of its settings are lost.
    fn read_lossy<T>(&mut self, reader: impl FnOnce(&mut Message<'a>) -> T) -> T {
        let (value, issues) = protobuf::read(self.object, reader);
        for issue in &issues {
            self.note(Loss::Settings, issue, "only this setting is left behind");
        }
        value
    }

    /// Reads an object, or returns `None` if it has an unsupported or unreadable setting. An unknown setting
    /// does not make the object unusable, and only adds a note for the user.
    fn read_strict<T>(&mut self, reader: impl FnOnce(&mut Message<'a>) -> T) -> Option<T> {
        let (value, issues) = protobuf::read(self.object, reader);
        let is_usable = issues.iter().all(|issue| matches!(issue, FieldIssue::Unknown(_)));
        let skipped = format!("the entire {} is left behind", self.kind.as_str());
        let (loss, outcome) = match (is_usable, self.kind) {
            (true, _) => (Loss::Settings, "only this setting is left behind"),
            (false, Kind::Service) => (Loss::Services, skipped.as_str()),
            (false, _) => (Loss::Objects, skipped.as_str()),
        };
        for issue in &issues {
            self.note(loss, issue, outcome);
        }
        is_usable.then_some(value)
    }

    fn note(&mut self, loss: Loss, issue: &FieldIssue, outcome: &str) {
        let reason = match issue {
            FieldIssue::Unknown(path) => {
                format!("this version of Skep does not know one of its settings ({path})")
            }
            FieldIssue::Unreadable(path) => format!("Skep cannot read one of its settings ({path})"),
            FieldIssue::Unsupported(feature) => format!("Skep does not support {feature}"),
        };
        let title = title(self.kind, self.object);
        self.notes.add_loss(loss, format!("{title}: {reason}; {outcome}"));
    }
}
