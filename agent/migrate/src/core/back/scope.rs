//! Says which part of a swarm goes back to Docker: everything, or some stacks and nodes.

use std::collections::BTreeSet;

use skep_model::*;
use skep_orchestrator::state::ClusterState;

use super::named::stack_of;

/// What goes back.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub services: Services,
    /// Whether objects in the scope that only Docker has are removed. Objects that could not move to Skep always stay.
    pub removes: bool,
    /// The ids of Skep's nodes whose labels and availability go back. Roles never go back.
    pub nodes: BTreeSet<String>,
    /// Whether the swarm's settings and its ingress network go back.
    pub settings: bool,
    /// Set if Docker's tasks were cut off. Docker does not replace such tasks unless their restart condition is `any`.
    pub after_restart: bool,
}

#[derive(Clone, Debug, Default)]
pub enum Services {
    /// All services, networks, secrets and configs.
    #[default]
    All,
    /// These stacks and these single services, by name, with the networks, secrets and configs that they use.
    Only {
        stacks: BTreeSet<String>,
        services: BTreeSet<String>,
    },
}

impl Scope {
    pub fn everything(skep: &ClusterState) -> Scope {
        Scope {
            services: Services::All,
            removes: true,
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
