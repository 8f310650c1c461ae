//! Holds the partly built state during a migration. Each command is checked and then applied to that state.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail};
use skep_migrate_common::allow_rule::AllowRule;
use skep_migrate_common::loss::Loss;
use skep_model::allow_list;
use skep_model::*;
use skep_orchestrator::check;
use skep_orchestrator::state::ClusterState;

use crate::core::firewall::HostRules;
use crate::core::inventory::{HostVolumes, Inventories};
use crate::core::loss_notes::Notes;
use crate::core::swarmkit::OldSwarm;

/// The inputs of the translation that do not come from the old swarm.
#[derive(Clone, Debug, Default)]
pub struct TranslateOptions {
    /// A cluster object with the new swarm's root certificate, tokens and keys.
    pub keys: Cluster,
    /// This host's node id: its id in the old swarm, or a new one.
    pub node_id: NodeId,
    /// The user's `--allow` options.
    pub allowed: Vec<AllowRule>,
    /// The names in the user's `--no-affinity` options.
    pub no_affinity: Vec<String>,
    /// The firewalls of the old swarm's hosts.
    pub firewalls: Vec<HostRules>,
    /// The local volumes of each node, by node id. A node without an entry may have any volume.
    pub volumes: HostVolumes,
    /// The task containers and images of the hosts, as far as they are known.
    pub inventories: Inventories,
    /// The services whose tasks start on their old nodes although they have no data. A multi-host migration
    /// determines them once, because its own drains make the swarm look full. `None` determines them now.
    pub needing_old_nodes: Option<BTreeSet<ServiceId>>,
    pub now: Timestamp,
}

/// The state that is being built, and the notes so far.
pub struct Builder<'a> {
    pub old: &'a OldSwarm,
    pub options: &'a TranslateOptions,
    /// The old tasks whose successors start on the same node.
    pub pinned_tasks: BTreeSet<TaskId>,
    pub state: ClusterState,
    /// The timestamp for the next command. It increases by one with each command, because the tasks of a slot
    /// are ordered by timestamp, and so need distinct timestamps.
    pub now: Timestamp,
    pub notes: Notes,
}

impl Builder<'_> {
    /// Validates and applies a change. The error is the reason why it was rejected.
    pub fn apply(&mut self, change: Change) -> anyhow::Result<()> {
        check::validate_change(&change).map_err(|refused| anyhow!(refused.message))?;
        self.now += 1;
        let command = Command {
            now: self.now,
            change: Some(change),
            request_id: None,
        };
        let applied = self.state.apply(self.state.index + 1, &command);
        applied.rejection.map_or(Ok(()), |refused| bail!(refused.message))
    }

    pub fn title(&self, id: &str) -> String {
        self.old.titles.get(id).cloned().unwrap_or_else(|| id.to_string())
    }

    pub fn add_loss(&mut self, kind: Loss, id: &str, reason: &str) {
        self.notes.add_loss(kind, format!("{}: {reason}", self.title(id)));
    }

    /// Sets the allow list label for the published ports of `service`, or the swarm's default if `service` is
    /// `None`.
    pub fn set_allow_label(&self, service: Option<&str>, labels: &mut Labels) {
        let mut all = self.options.allowed.iter();
        if let Some(allowed) = all.rfind(|allowed| allowed.service.as_deref() == service) {
            labels.insert(allow_list::LABEL.to_string(), allowed.networks.clone());
            // Mark a service's allow list label to be kept. The service's stack file does not have that
            // label, so the next deployment would otherwise remove it.
            labels.extend(service.map(|_| (allow_list::KEEP_LABEL.to_string(), "true".to_string())));
        }
    }
}

/// Returns Skep's predefined network for Docker's `host` or `bridge`, whose ids differ in each Docker swarm.
pub fn builtin(network: &Network) -> Option<Network> {
    predefined(&network.spec.name).filter(|_| network.spec.labels.contains_key(PREDEFINED_LABEL))
}
