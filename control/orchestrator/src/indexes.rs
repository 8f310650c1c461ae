//! Defines the secondary index keys of tasks, services, networks, attachments, volumes and directory pins
//! (`indexed_table.rs`). A key may depend only on its own object.

use std::borrow::Cow;

use skep_model::*;

use crate::gateway::{self, name_bindings};
use crate::indexed_table::{By, Indexed, pair};
use crate::network::policy;
use crate::placement_labels;
use crate::state::{has_ended, is_global, is_live, networks_of, should_run};

type Key<'a> = (By, Cow<'a, str>);

fn key(by: By, text: &str) -> Key<'_> {
    (by, text.into())
}

fn mark(by: By, is_marked: bool) -> Option<Key<'static>> {
    is_marked.then(|| key(by, ""))
}

fn name_key(name: &str) -> Key<'static> {
    (By::Name, name.to_ascii_lowercase().into())
}

impl Indexed for Task {
    fn keys(&self) -> Vec<Key<'_>> {
        let mut keys = vec![key(By::Service, &self.service_id), key(By::Node, &self.node_id)];
        let is_running =
            self.status.state() == TaskState::Running && should_run(self) && self.job_iteration.is_none();
        keys.extend(is_running.then(|| key(By::RunsFor, &self.service_id)));
        keys.extend(is_live(self).then(|| key(By::LiveOn, &self.node_id)));
        if !has_ended(self) {
            keys.extend(
                self.networks
                    .iter()
                    .map(|network| key(By::Network, &network.network_id)),
            );
            keys.extend(
                self.spec
                    .container
                    .references()
                    .map(|(_, used)| key(By::SecretOrConfig, &used.id)),
            );
        }
        keys.extend(mark(By::Gateway, gateway::is_gateway_task(self)));
        keys.extend(mark(
            By::Waiting,
            self.status.state <= TaskState::Pending && should_run(self),
        ));
        keys
    }
}

impl Indexed for Service {
    fn keys(&self) -> Vec<Key<'_>> {
        let mut keys = vec![name_key(&self.spec.name)];
        keys.extend(
            networks_of(&self.spec)
                .iter()
                .map(|network| key(By::Network, &network.target)),
        );
        keys.extend(self.vips.iter().map(|vip| key(By::Network, &vip.network_id)));
        keys.extend(mark(By::Gateway, gateway::is_gateway(&self.spec)));
        keys.extend(
            name_bindings::defined_keys(&self.spec)
                .into_iter()
                .map(|name| (By::Defines, name.into())),
        );
        keys.extend(
            name_bindings::referenced_keys(&self.spec)
                .into_iter()
                .map(|name| (By::RefersTo, name.into())),
        );
        keys.extend(mark(By::Global, is_global(&self.spec)));
        if let Some(group) = placement_labels::group(&self.spec) {
            keys.extend([key(By::Group, group), key(By::Group, "")]);
        }
        let specs = [&self.spec].into_iter().chain(&self.previous_spec);
        let mounts = specs.flat_map(|spec| &spec.task.container.mounts);
        let written = mounts.filter(|mount| !mount.read_only && !mount.source.is_empty());
        keys.extend(written.map(|mount| key(By::Writes, &mount.source)));
        keys.extend(mark(By::Policy, policy::count_rules(&self.spec) > 0));
        keys.extend(mark(By::Rebalanced, placement_labels::is_rebalanced(self)));
        keys
    }
}

impl Indexed for Network {
    fn keys(&self) -> Vec<Key<'_>> {
        mark(By::Ingress, self.spec.ingress)
            .into_iter()
            .chain(mark(
                By::Policy,
                skep_model::policy::isolation(&self.spec.labels).is_some(),
            ))
            .chain([name_key(&self.spec.name), (By::Vni, self.vni.to_string().into())])
            .collect()
    }
}

impl Indexed for Attachment {
    fn keys(&self) -> Vec<Key<'_>> {
        vec![
            key(By::Node, &self.node_id),
            key(By::Network, &self.network.network_id),
        ]
    }
}

impl Indexed for DirectoryPin {
    fn keys(&self) -> Vec<Key<'_>> {
        vec![key(By::Name, &self.directory), key(By::Service, &self.service)]
    }
}

impl Indexed for VolumeRecord {
    fn keys(&self) -> Vec<Key<'_>> {
        let replicas = self.replicas.iter().map(|replica| &replica.node_id);
        let nodes = [&self.node_id]
            .into_iter()
            .chain(&self.previous_nodes)
            .chain(replicas);
        let mut keys = vec![key(By::Name, &self.name)];
        keys.extend(nodes.map(|id| key(By::Node, id)));
        keys.extend(self.users.iter().map(|user| key(By::Service, user)));
        keys.push((By::NodeAndName, pair(&self.node_id, &self.name).into()));
        keys.extend(
            self.users
                .iter()
                .map(|user| (By::UserAndName, pair(user, &self.name).into())),
        );
        let is_missing = self.state() == VolumeState::Missing;
        let presence = if is_missing { By::MissingOn } else { By::PresentOn };
        keys.extend(
            [&self.node_id]
                .into_iter()
                .chain(&self.previous_nodes)
                .map(|id| key(presence, id)),
        );
        keys.extend(mark(By::Missing, is_missing));
        keys.extend(mark(By::Invalid, !is_missing && self.state().is_unavailable()));
        let has_nothing = (is_missing || self.state() == VolumeState::External)
            && self.backup.is_none()
            && !self.has_unrecorded_backups;
        keys.extend(mark(By::Collectable, has_nothing));
        let is_notable = self.restored.is_some()
            || self.earlier_host.is_some()
            || self.is_unverified && !self.replicas.is_empty();
        keys.extend(mark(By::Notable, is_notable));
        keys.extend(mark(By::Moved, !self.previous_nodes.is_empty()));
        keys
    }
}
