//! The part of the step `Tables` that applies the rules of ufw.

use skep_ebpf_loader::Tables;
use skep_host::options::MeshFirewall;

use crate::closures::core::spared::Closure;
use crate::firewall::core::ufw::plan::Plan;
use crate::firewall::core::ufw::targets;
use crate::host_ports::core::docker_settings::Access;
use crate::reconciler::core::step_run::StepRun;
use crate::reconciler::io::node::NetworkReconciler;

impl NetworkReconciler {
    /// Restricts the ports in `tables`, and writes the plan for the firewall's step.
    pub(super) fn apply_ufw(&mut self, run: &mut StepRun, tables: &mut Tables) {
        let values = &self.values;
        let Some(rules) = values.ufw_rules.read(run).clone() else {
            return;
        };
        let mut ports = Vec::new();
        if rules.known.iter().any(|rule| rule.refuses()) {
            if self.config.mesh_firewall != MeshFirewall::Off {
                ports.extend(targets::in_mesh(tables));
            }
            // The clients of the proxy pass ufw's own chains.
            if Access::ipv4(values.bridge_owners.read(run), true).is_forwarded() {
                let (assignments, locals) = (values.assignments.read(run), values.endpoints.read(run));
                ports.extend(targets::on_host(assignments, locals, tables));
            }
        }
        let mut plan = Plan::new(rules, &ports);
        let affected = plan.affected().into_keys().collect();
        plan.spare(
            &self
                .features
                .closures
                .spare(Closure::Ufw, &affected, &mut run.problems),
        );
        run.problems.extend(plan.problems(&tables.node_addresses));
        run.problems.extend(targets::restrict_mesh(tables, &plan));
        run.write(&mut self.values.ufw_plan, plan);
    }
}
