//! Lists the node's published ports for `plan.rs`, and applies a plan to the routing mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{IpNet, Ipv6Net};
use skep_ebpf_loader::{PublishedEntry, PublishedFlags, Tables};
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;
use skep_model::{Assignments, address_ports};

use crate::access::core::address_set::AddressSet;
use crate::access::core::allow_lists::AddressScope;
use crate::core::endpoint::Endpoints;
use crate::core::ports::{Port, describe};
use crate::core::problems::Problem;
use crate::firewall::core::docker_user::ingress_address;
use crate::firewall::core::ufw::plan::{Check, Plan, Target, needs_only_source};

/// The max length of an allow list that stands for rules. Each banned address can add 128 networks.
const MAX_NETWORKS: usize = 4096;

/// Returns `None` for a host port, and for the entry of a floating IP in the other family's list.
fn mesh_target(entry: &PublishedEntry, family: AddressScope, ingress: IpAddr) -> Option<Target> {
    let target = Target {
        port: Port {
            protocol: entry.protocol,
            number: entry.published_port,
        },
        scope: entry.floating_ip.map_or(family, AddressScope::Address),
        is_in_mesh: true,
        forwarded_address: Some(ingress),
        forwarded_port: entry.published_port,
    };
    let has_family = target.is_ipv6() == (family == AddressScope::V6);
    (has_family && !entry.flags.contains(PublishedFlags::HOST)).then_some(target)
}

fn ingress(tables: &Tables) -> IpAddr {
    ingress_address(tables.gwbridge.as_ref().map(|bridge| bridge.address)).into()
}

pub fn in_mesh(tables: &Tables) -> Vec<Target> {
    let ingress = ingress(tables);
    let v4 = tables.published.iter().map(|entry| (entry, AddressScope::V4));
    let v6 = tables.published_v6.iter().map(|entry| (entry, AddressScope::V6));
    let entries = v4.chain(v6);
    entries
        .filter_map(|(entry, family)| mesh_target(entry, family, ingress))
        .collect()
}

/// Returns the host ports of containers on overlays, and those of the other tasks.
pub fn on_host(assignments: &Assignments, locals: &Endpoints, tables: &Tables) -> Vec<Target> {
    let mut targets = Vec::new();
    let mut known = BTreeSet::new();
    for local in locals.values() {
        let alias = tables
            .gwbridge
            .as_ref()
            .and_then(|bridge| bridge.alias(local.address.into()));
        known.extend(local.ports.iter().map(|record| record.port()));
        let records = local.ports.iter().filter(|record| !record.host_ip.is_loopback());
        targets.extend(records.map(|record| Target {
            port: record.port(),
            scope: match record.host_ip {
                address if !address.is_unspecified() => AddressScope::Address(address),
                IpAddr::V4(_) => AddressScope::V4,
                IpAddr::V6(_) => AddressScope::V6,
            },
            is_in_mesh: false,
            forwarded_address: Some(alias.unwrap_or(local.address).into()),
            forwarded_port: record.container_port,
        }));
    }
    for task in assignments.tasks.values() {
        let bound = address_ports::external(&task.spec.container);
        for target in task.ports.iter().chain(&bound).filter_map(Target::of_service) {
            if !target.is_in_mesh && !known.contains(&target.port) {
                targets.extend([AddressScope::V4, AddressScope::V6].map(|scope| Target { scope, ..target }));
            }
        }
    }
    targets
}

/// Makes the IPv4 clients of the plan's ports pass the firewall. IPv6 clients cannot, so their ports get an allow
/// list. Returns a warning if such a list refuses more clients than ufw does.
pub fn restrict_mesh(tables: &mut Tables, plan: &Plan) -> Option<Problem> {
    let ingress = ingress(tables);
    let mut inexact = BTreeSet::new();
    for (check, targets) in &plan.checks {
        let targets = BTreeSet::from_iter(targets);
        let find = |entry: &PublishedEntry, family| {
            mesh_target(entry, family, ingress).filter(|target| targets.contains(target))
        };
        for entry in &mut tables.published {
            if find(entry, AddressScope::V4).is_some() {
                entry.flags |= PublishedFlags::DOCKER_USER;
            }
        }
        let mut lists: BTreeMap<Arc<[IpNet]>, Arc<[IpNet]>> = BTreeMap::new();
        for entry in &mut tables.published_v6 {
            let Some(target) = find(entry, AddressScope::V6) else {
                continue;
            };
            let list = lists.entry(entry.allowed.clone()).or_insert_with(|| {
                let allowed = AddressSet::from_allow_list(&entry.allowed);
                allowed
                    .intersection(&admitted_ipv6(plan, check))
                    .networks()
                    .into()
            });
            match list.len() {
                1..=MAX_NETWORKS => entry.allowed = list.clone(),
                _ => entry.flags |= PublishedFlags::DOCKER_USER,
            }
            if list.len() > MAX_NETWORKS || !plan.rules(check).all(needs_only_source) {
                inexact.insert(target.port);
            }
        }
    }
    let text = format!(
        "port {} may refuse IPv6 clients that ufw allows, because the routing mesh applies only short lists of addresses to them",
        describe(&inexact)?
    );
    let remedy =
        "in the IPv6 rules for the port, name no interface, destination or source port. See the rules";
    let advice = Advice::new(remedy, "ufw status numbered");
    Some(Problem::warning(FindingId::UfwRule, text, advice))
}

/// The IPv6 clients that pass the check, whatever interface, destination and source port they use.
fn admitted_ipv6(plan: &Plan, check: &Check) -> AddressSet {
    let all = IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 0));
    let mut admitted = AddressSet::from_networks([all]);
    for rule in plan.rules(check).rev() {
        let clients = AddressSet::from_networks([rule.source.unwrap_or(all)]);
        if rule.refuses() {
            admitted = admitted.difference(&clients);
        } else if needs_only_source(rule) {
            admitted = admitted.union(&clients);
        }
    }
    admitted
}
