//! Defines which part of a swarm is migrated back to Docker: everything, or some stacks and nodes.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::state::ClusterState;

use super::normalized::stack_of;

/// The objects to migrate back.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub services: Services,
    /// Whether to remove objects in the scope that only Docker has. Objects that could not be migrated to
    /// Skep are always kept.
    pub prune: bool,
    /// The ids of the Skep nodes whose labels and availability are copied back. Roles are never copied.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the swarm's settings and its ingress network are copied back.
    pub settings: bool,
    /// Whether Docker's tasks were interrupted. Docker does not replace such tasks unless their restart
    /// condition is `any`.
    pub after_restart: bool,
}

#[derive(Clone, Debug, Default)]
pub enum Services {
    /// All services, networks, secrets and configs.
    #[default]
    All,
    /// Only the named stacks and services, with the networks, secrets and configs that they use.
    Only {
        stacks: BTreeSet<String>,
        services: BTreeSet<String>,
    },
}

impl Scope {
    pub fn everything(skep: &ClusterState) -> Scope {
        Scope {
            services: Services::All,
            prune: true,
            nodes: skep.nodes.keys().cloned().collect(),
            settings: true,
            after_restart: false,
        }
    }

    pub(super) fn has_stack_of(&self, labels: &Labels) -> bool {
        match &self.services {
            Services::All => true,
            Services::Only { stacks, .. } => stack_of(labels).is_some_and(|stack| stacks.contains(stack)),
        }
    }

    pub(super) fn has_service(&self, spec: &ServiceSpec) -> bool {
        let is_named =
            matches!(&self.services, Services::Only { services, .. } if services.contains(&spec.name));
        is_named || self.has_stack_of(&spec.labels)
    }

    pub(super) fn has_network(&self, spec: &NetworkSpec) -> bool {
        match spec.ingress {
            true => self.settings,
            false => self.has_stack_of(&spec.labels),
        }
    }
}
