//! The step that writes the node's firewall rules.

use std::net::{IpAddr, Ipv4Addr};

use super::in_force;
use crate::access::core::{allow_lists, bridge_clients, confined_bridges};
use crate::closures::core::spared::Closure;
use crate::core::interface_names::InterfaceNames;
use crate::core::ports::published_ports;
use crate::firewall::core::ruleset::{self, FirewallInputs};
use crate::firewall::core::{confined_host_ports, docker_user, nft_events, stale_flows, ufw};
use crate::firewall::io::nftables;
use crate::host_ports::core::client_addresses::DirectPorts;
use crate::host_ports::core::docker_settings::{Access, Restrictions};
use crate::host_ports::core::ipv6 as host_ports_ipv6;
use crate::mesh::core::{ipv6_hairpin, source_port_remap};
use crate::peers::core::peer_addresses;
use crate::reconciler::core::order::Input;
use crate::reconciler::core::step_run::{StepResult, StepRun};
use crate::reconciler::io::node::NetworkReconciler;

impl NetworkReconciler {
    pub(super) async fn firewall(&mut self, run: &mut StepRun) -> StepResult {
        if run.has_changed(Input::FirewallLoss) {
            self.features.firewall.invalidate();
            self.features.conntrack.invalidate();
        }
        let values = &self.values;
        let assignments = values.assignments.read(run);
        let tables = values.tables.read(run);
        let locals = values.endpoints.read(run);
        let routed_ipv6 = values.routed_ipv6.read(run);
        let user_rules = *values.docker_user.read(run);
        let restrictions = Restrictions {
            bridges: values.bridge_owners.read(run),
            has_ipv6_rules: user_rules.has_ipv6_rules,
            filters_input: [user_rules.input.ipv4, user_rules.input.ipv6],
            tables,
        };
        let host_ports = Vec::from_iter(locals.values().flat_map(|local| &local.ports).copied());
        run.problems.extend(restrictions.problems(&host_ports));
        run.problems
            .extend(user_rules.problem(&restrictions.bridges.residents));
        let ipv6_servers = self.features.ipv6_servers.sync(locals, routed_ipv6);
        let mut ipv6_forwards = ipv6_servers.clone();
        ipv6_forwards.retain(|forward| restrictions.access(&forward.record).is_forwarded());
        let mut direct_ports = DirectPorts::new(&restrictions, locals, routed_ipv6);
        if let Some(ports) = direct_ports.reachable() {
            let closures = &mut self.features.closures;
            let closure = Closure::ProxiedIpv6 {
                bypasses_input: user_rules.input.ipv6,
            };
            direct_ports.exclude(&closures.spare(closure, &ports, &mut run.problems));
        }
        direct_ports.forward(&ipv6_servers, &mut ipv6_forwards);
        run.problems.extend(direct_ports.problems());
        let ipv6_ports = ipv6_hairpin::ports(tables, routed_ipv6);
        let links = values.snapshot.read(run).links.iter();
        let names = InterfaceNames(links.map(|link| (link.index, link.name.clone())).collect());
        let mut inputs = FirewallInputs {
            ports: &(&published_ports(assignments) - values.occupied_ports.read(run)),
            dedicated: ruleset::dedicated_ports(tables),
            locals: locals.values().collect(),
            forwarded_clients: Access::ipv4(restrictions.bridges, user_rules.input.ipv4),
            gwbridge: tables.gwbridge.as_ref(),
            open_bridges: values.open_bridges.read(run).clone(),
            switching_bridges: values.switching_bridges.read(run).clone(),
            node_address: values.uplinks.read(run).source.unwrap_or(Ipv4Addr::LOCALHOST),
            node_index: self.config.self_index,
            data_path_port: self.config.data_path_port,
            public_address: peer_addresses::translated_address(assignments, self.config.data_path_address),
            extra_chains: allow_lists::chain(tables, &names)
                + &bridge_clients::chains(tables, values.open_bridges.read(run), &names)
                + &source_port_remap::chains(tables, &names)
                + &host_ports_ipv6::chain(&ipv6_forwards, tables, &names)
                + &restrictions.chain(&host_ports)
                + &direct_ports.chain(&names)
                + &ipv6_hairpin::chains(&ipv6_ports, tables),
            names,
        };
        let confined = confined_host_ports::chains(&inputs, assignments, tables);
        inputs.extra_chains += &confined;
        let forwarders = values
            .forwarded_ports
            .read(run)
            .iter()
            .flat_map(|host| &host.table.hosts);
        let forwarders = Vec::from_iter(forwarders.copied().map(IpAddr::V4));
        let ufw = ufw::script::chains(values.ufw_plan.read(run), &inputs, &forwarders);
        inputs.extra_chains += &ufw;
        let senders = confined_bridges::confined_ports(values.bridge_ports.read(run), locals, tables);
        inputs.extra_chains += &confined_bridges::chain(&senders, tables, inputs.ports);
        let host = values.node_links.read(run).host;
        let mut script = ruleset::script(&inputs) + &docker_user::script(tables, user_rules, host);
        self.features.has_bridge_table |= !senders.is_empty();
        if self.features.has_bridge_table {
            script += &confined_bridges::script(&senders, &inputs.names);
        }
        in_force(
            self.features
                .firewall
                .sync(nft_events::mark_as_own(&script))
                .await,
        )?;
        let mut translations = stale_flows::translations(&inputs);
        translations.extend(stale_flows::ipv6_host_translations(&ipv6_forwards));
        translations.extend(stale_flows::ipv6_mesh_translations(&ipv6_ports));
        self.features
            .conntrack
            .sync(translations, tables, &mut run.problems);
        if !locals.is_empty() {
            nftables::check_forwarding(&mut run.problems)?;
        }
        Ok(())
    }
}
