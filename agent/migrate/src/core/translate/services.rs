//! Creates the migrated services. Each service keeps its published ports, and its previous spec for
//! rollbacks. A task with local data starts on the node that has the data.

use anyhow::bail;
use skep_migrate_common::loss::Loss;
use skep_model::kept_labels::KEEP_AFFINITY_LABEL;
use skep_model::*;
use skep_orchestrator::check;
use skep_orchestrator::placement_labels::AFFINITY_LABEL;

use super::builder::{Builder, builtin};
use crate::core::import::dependency_ids;
use crate::core::swarmkit::OldService;

impl Builder<'_> {
    pub(super) fn create_services(&mut self) {
        let mut services: Vec<&OldService> = self.old.services.iter().collect();
        services.sort_by_key(|service| &service.spec.name);
        for service in services {
            if let Err(reason) = self.create_service(service) {
                self.add_loss(Loss::Services, &service.id, &reason.to_string());
                continue;
            }
            let title = self.title(&service.id);
            let dns = service.spec.task.container.dns.iter();
            for server in dns.flat_map(|dns| &dns.nameservers) {
                if !netip::is_addr(server) {
                    self.notes.differences.push(format!(
                        "{title}: its name server {server:?} is removed, because it is not an IP address"
                    ));
                }
            }
            let mut import = ServiceImport::default();
            if let Err(reason) = self.import_history(service, &mut import.pins) {
                let text = format!("{title}: Skep cannot remember where its tasks ran: {reason}");
                self.notes.add_uncertainty(Loss::Data, text);
            }
            self.pin_idle_slots(service, &mut import.pins);
            // Replace what the task history has left in `import`. The service's start-up period, in which its
            // tasks may fail, must begin with the first task that Skep assigns.
            if let Some(mut created) = self.state.services.edit(&service.id) {
                created.import = Some(import);
            }
        }
    }

    fn create_service(&mut self, old: &OldService) -> anyhow::Result<()> {
        let id = old.id.clone();
        let spec = self.translate_spec(&old.spec);
        if let Some(missing) = dependency_ids(&spec).find(|id| !self.exists(id)) {
            bail!("it needs {}, which is left behind", self.title(missing));
        }
        // Create the service with its old port numbers, then update it to the real spec. The update keeps an
        // allocated port number if the spec does not specify one.
        let create = CreateService {
            id: id.clone(),
            spec: with_allocated_ports(&spec, &old.ports),
        };
        let has_allocated_ports = create.spec != spec;
        self.apply(Change::CreateService(create))?;
        if has_allocated_ports {
            self.apply(Change::UpdateService(UpdateService {
                id: id.clone(),
                version: self.state.index,
                spec,
                rollback: false,
            }))?;
        }
        // Validate the previous spec now. A later rollback to that spec does not validate it, and checks only
        // that it fits the swarm's state.
        let is_valid = |spec: &ServiceSpec| {
            let id = id.clone();
            let spec = spec.clone();
            check::validate_change(&Change::CreateService(CreateService { id, spec })).is_ok()
        };
        let previous_spec = old
            .previous_spec
            .as_ref()
            .map(|spec| self.translate_spec(spec))
            .filter(is_valid);
        if let Some(mut service) = self.state.services.edit(&id) {
            service.meta.created_at = old.created_at;
            service.previous_spec = previous_spec;
        }
        Ok(())
    }

    fn exists(&self, id: &str) -> bool {
        let state = &self.state;
        let is_payload = state.secrets.contains_key(id) || state.configs.contains_key(id);
        is_payload || state.networks.contains_key(id) || predefined_name(&id.into()).is_some()
    }

    fn translate_spec(&self, old: &ServiceSpec) -> ServiceSpec {
        let mut spec = old.clone();
        for attachment in spec.networks.iter_mut().chain(&mut spec.task.networks) {
            let network = self
                .old
                .networks
                .iter()
                .find(|network| network.id == attachment.target);
            if let Some(builtin) = network.and_then(builtin) {
                attachment.target = builtin.id;
            }
        }
        // Docker accepted any text as a name server before version 29. Skep would refuse the entire service.
        if let Some(dns) = &mut spec.task.container.dns {
            dns.nameservers.retain(|server| netip::is_addr(server));
        }
        self.set_allow_label(Some(&old.name), &mut spec.labels);
        if self.options.no_affinity.contains(&old.name) {
            let labels = [(AFFINITY_LABEL, "false"), (KEEP_AFFINITY_LABEL, "true")];
            spec.labels
                .extend(labels.map(|(key, value)| (key.to_string(), value.to_string())));
        }
        spec
    }
}

/// Returns the spec with its unspecified published ports filled in from `allocated`.
pub fn with_allocated_ports(spec: &ServiceSpec, allocated: &[PortConfig]) -> ServiceSpec {
    let mut spec = spec.clone();
    let Some(endpoint) = &mut spec.endpoint else {
        return spec;
    };
    let mut chosen = allocated.to_vec();
    chosen.retain(|port| !endpoint.ports.contains(port));
    for port in &mut endpoint.ports {
        let is_for = |candidate: &PortConfig| {
            *port
                == PortConfig {
                    published_port: 0,
                    ..candidate.clone()
                }
        };
        if let Some(at) = chosen.iter().position(is_for) {
            *port = chosen.remove(at);
        }
    }
    spec
}
