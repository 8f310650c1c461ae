//! Finds the hosts with the volumes of a service that has no task history, such as a service with 0 replicas.
//! Docker Swarm deletes the tasks of such a service, so only the hosts' lists of volumes show where its data
//! is.

use skep_migrate_common::loss::Loss;
use skep_model::*;
use skep_orchestrator::constraint::allows_node;
use skep_orchestrator::state::{is_global, is_job, node_name};
use skep_template::{TemplateValues, expand};

use super::builder::Builder;
use crate::core::service_requirements::{has_variable_source, host_data};
use crate::core::swarmkit::OldService;

impl Builder<'_> {
    /// Pins each slot of a service without task history to the host that has the slot's volumes. If several
    /// hosts have the volumes, all but one copy are stale. The user must then decide, unless `current_host`
    /// can tell which copy is current.
    pub(super) fn pin_idle_slots(&mut self, service: &OldService, pins: &mut Vec<ImportPin>) {
        let old = self.old;
        let spec = &service.spec;
        let has_history = self
            .state
            .tasks
            .values()
            .any(|task| task.service_id == service.id);
        if has_history || !pins.is_empty() || is_global(spec) || is_job(spec) {
            return;
        }
        for slot in 1.. {
            let volumes = volumes(service, slot);
            let has_volume = |node: &Node| {
                let node_volumes = self.options.volumes.get(&node.id)?;
                Some(volumes.iter().any(|volume| node_volumes.contains(volume)))
            };
            // A node whose volumes are unknown may have the data of slot 1, because every service has that
            // slot. For a higher slot, a node counts only if it lists one of the slot's volumes.
            let may_have =
                |node: &&Node| allows_node(&spec.task, node) && has_volume(node).unwrap_or(slot == 1);
            let hosts: Vec<&Node> = old.nodes.iter().filter(may_have).collect();
            if volumes.is_empty() || hosts.is_empty() {
                return;
            }
            match self.current_host(&hosts, &volumes) {
                Some(node_id) => pins.push(ImportPin {
                    slot,
                    node_id,
                    is_optional: false,
                }),
                None => self.note_ambiguous_host(service, &hosts, &volumes),
            }
            if volumes == self::volumes(service, slot + 1) {
                return;
            }
        }
    }

    /// Picks the host that has the current data. Among several `hosts`, picks the host where a running task
    /// uses one of the volumes. Returns `None` unless exactly one host qualifies.
    fn current_host(&self, hosts: &[&Node], volumes: &[String]) -> Option<NodeId> {
        let is_used_on = |node: &Node| {
            let tasks = self.old.tasks.iter();
            let mut running =
                tasks.filter(|task| task.node_id == node.id && task.is_desired() && task.has_run());
            running.any(|task| {
                let service = self
                    .old
                    .services
                    .iter()
                    .find(|service| service.id == task.service_id);
                service.is_some_and(|service| {
                    self::volumes(service, task.slot)
                        .iter()
                        .any(|name| volumes.contains(name))
                })
            })
        };
        let mut found = hosts.iter().filter(|node| hosts.len() == 1 || is_used_on(node));
        found
            .next()
            .filter(|_| found.next().is_none())
            .map(|node| node.id.clone())
    }

    fn note_ambiguous_host(&mut self, service: &OldService, hosts: &[&Node], volumes: &[String]) {
        let mut names: Vec<&str> = hosts.iter().map(|node| node_name(node)).collect();
        names.sort_unstable();
        let text = format!(
            "{}: no task shows which of {} has the current volume {}. Give the service a constraint for that host, or remove the \
             stale volumes",
            self.title(&service.id),
            names.join(", "),
            volumes.join(", ")
        );
        self.notes.add_uncertainty(Loss::Data, text);
    }
}

/// Returns the names of the slot's local volumes. Omits the names that depend on the node or on a task's id.
fn volumes(service: &OldService, slot: u64) -> Vec<String> {
    let values = TemplateValues {
        service_id: &service.id,
        service_name: &service.spec.name,
        service_labels: Some(&service.spec.labels),
        task_slot: slot.to_string(),
        ..TemplateValues::default()
    };
    let local =
        host_data(&service.spec).filter(|mount| mount.is_local_volume() && !has_variable_source(mount));
    // A task with an invalid template never runs, so it has no volume.
    local
        .filter_map(|mount| expand(&mount.source, &values).ok())
        .collect()
}
