//! The step that connects the node's containers to `docker_gwbridge`.

use skep_common::watch_channel::publish;

use crate::access::core::confined_bridges;
use crate::bridges::core::gwbridge;
use crate::bridges::io::{aliases, interfaces};
use crate::firewall::core::docker_user;
use crate::reconciler::core::step_run::{StepResult, StepRun};
use crate::reconciler::io::node::NetworkReconciler;

impl NetworkReconciler {
    pub(super) async fn bridges(&mut self, run: &mut StepRun) -> StepResult {
        let links = self.driver.links();
        let snapshot = self.values.snapshot.read(run);
        let bridges = self.values.bridge_owners.read(run);
        let locals = self.values.driver_endpoints.read(run);
        let mtu = *self.values.mtu.read(run);
        let open = bridges.reachable(snapshot, &self.values.uplinks.read(run).entries);
        run.write(&mut self.values.open_bridges, open);
        run.write(&mut self.values.switching_bridges, bridges.switching(snapshot));
        let ports = confined_bridges::find_ports(snapshot, locals);
        run.write(&mut self.values.bridge_ports, ports);

        let mut result = Ok(());
        let mut entry = None;
        if let Some(bridge) = bridges.usable_gwbridge(snapshot) {
            match interfaces::ensure_port(links, snapshot, bridge.0, mtu).await {
                Ok(port) => entry = gwbridge::entry(bridge, port, locals),
                Err(error) => result = Err(error),
            }
        }
        if let Some(entry) = &entry {
            result = result.and(aliases::route(links, entry, mtu).await);
        }
        if self.features.gwbridge_outage.keeps_aliases(entry.is_some()) {
            entry.clone_from(self.values.gwbridge.peek());
        }
        result = result.and(aliases::route_unaliased(links, snapshot, entry.as_ref(), locals).await);

        run.problems
            .extend(gwbridge::missing_aliases(entry.as_ref(), locals));
        let aliases = entry.as_ref().map(|entry| entry.aliases.clone());
        self.driver.set_aliases(aliases.unwrap_or_default());
        let name = entry.as_ref().map(|_| bridges.gwbridge_name().to_string());
        publish(&self.sinks.gwbridge, name);
        let subnet = entry.as_ref().map(|entry| entry.address);
        publish(
            &self.sinks.ingress_address,
            Some(docker_user::ingress_address(subnet)),
        );
        run.write(&mut self.values.gwbridge, entry);
        Ok(result?)
    }
}
