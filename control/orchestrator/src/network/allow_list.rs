//! Decides who may connect to published ports from outside, based on each service's label
//! `skep.ingress.allow`. `skep ingress allow` puts the same label on the swarm, where it sets the default.
//! This module refuses a list if it is too long or has an invalid network. The data plane enforces the lists
//! in `ebpf/programs/src/bin/datapath/allow_list.rs`.

use ipnet::IpNet;
use skep_model::allow_list::{LABEL, parse};
use skep_model::*;

use crate::errors::{failed_precondition, invalid, refuse};
use crate::state::{ClusterState, uses_ingress};

/// The maximum number of networks in all labels together. The data plane can hold twice as many.
const MAX_NETWORKS: usize = 65_536;
/// The max number of networks in all copies of the default list together. A node gets one copy for each
/// service that uses the list. At this limit, the message to a node is 20 MB, well below the max message size
/// of 64 MB.
const MAX_DEFAULT_ENTRIES: usize = 1_000_000;

pub fn check_service(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let networks = check(state, &spec.labels, Some(&spec.name))?;
    let existing = state.service_named(&spec.name);
    if uses_default(spec) && !existing.is_some_and(|existing| uses_default(&existing.spec)) {
        check_defaults(state, default_networks(state).len(), 1)?;
    }
    let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    match ports.find(|port| port.protocol() == Protocol::Sctp) {
        Some(port) if !networks.is_empty() => Err(refuse(
            Code::Unimplemented,
            format!(
                "label {LABEL} has no effect on port {}/sctp: only TCP and UDP ports can be limited",
                port.target_port
            ),
        )),
        _ => Ok(()),
    }
}

pub fn check_swarm(state: &ClusterState, spec: &ClusterSpec) -> Result<(), Rejection> {
    let networks = check(state, &spec.labels, None)?.len();
    if networks > default_networks(state).len() {
        check_defaults(state, networks, 0)?;
    }
    Ok(())
}

fn uses_default(spec: &ServiceSpec) -> bool {
    let publishes = spec.endpoint.as_ref().is_some_and(|e| uses_ingress(&e.ports));
    publishes && !spec.labels.contains_key(LABEL)
}

/// Checks that the swarm's default allow list fits into a message to a node, which has one copy for each
/// service that uses the list. `networks` is the list's length. `added` is the number of services that are
/// about to start using it.
fn check_defaults(state: &ClusterState, networks: usize, added: usize) -> Result<(), Rejection> {
    if networks == 0 {
        return Ok(());
    }
    let services = added + state.services.values().filter(|s| uses_default(&s.spec)).count();
    if networks * services <= MAX_DEFAULT_ENTRIES {
        return Ok(());
    }
    let max_networks = MAX_DEFAULT_ENTRIES / services;
    Err(failed_precondition(format!(
        "the default of 'skep ingress allow set' would have {networks} networks for {services} services, the limit is {max_networks} networks: name fewer, or give services the label {LABEL}"
    )))
}

/// Checks the allow label and returns its networks. `service` is the name of the labelled service, or `None`
/// for the swarm's label.
fn check(state: &ClusterState, labels: &Labels, service: Option<&str>) -> Result<Vec<IpNet>, Rejection> {
    let Some(text) = labels.get(LABEL) else {
        return Ok(Vec::new());
    };
    let networks =
        parse(text).map_err(|reason| invalid(format!("invalid label {LABEL}={text}: {reason}")))?;
    if networks.is_empty() {
        return Ok(networks);
    }
    let others = state.services.values().map(|service| &service.spec);
    let others = others.filter(|spec| Some(spec.name.as_str()) != service);
    let others = others.filter_map(|spec| parse_label(&spec.labels)?.ok());
    let default_count = service.map_or(0, |_| default_networks(state).len());
    let count = networks.len() + default_count + others.map(|networks| networks.len()).sum::<usize>();
    if count > MAX_NETWORKS {
        return Err(failed_precondition(format!(
            "the labels {LABEL} of the swarm would name {count} networks, the limit is {MAX_NETWORKS}"
        )));
    }
    Ok(networks)
}

/// Parses the value of [`LABEL`]. Returns `None` if the label is absent.
fn parse_label(labels: &Labels) -> Option<Result<Vec<IpNet>, InvalidValue>> {
    labels.get(LABEL).map(|text| parse(text))
}

/// The client networks that may connect to a service that has no allow label. An empty list means that
/// everybody may connect.
pub fn default_networks(state: &ClusterState) -> Vec<IpNet> {
    let cluster = state.cluster.as_ref();
    let limit = cluster.and_then(|cluster| parse_label(&cluster.spec.labels));
    limit.and_then(Result::ok).unwrap_or_default()
}

/// A service whose own allow label overrides the swarm's default.
pub struct ServiceAllowList<'a> {
    pub service: &'a str,
    /// An empty list means that everybody may connect.
    pub networks: Vec<IpNet>,
}

/// Lists all services that have their own allow label, sorted by name.
pub fn service_overrides(state: &ClusterState) -> Vec<ServiceAllowList<'_>> {
    let services = state.services.values().filter_map(|service| {
        Some(ServiceAllowList {
            service: &service.spec.name,
            // Parsing cannot fail, because `apply` refuses an invalid label.
            networks: parse_label(&service.spec.labels)?.ok()?,
        })
    });
    let mut services: Vec<ServiceAllowList> = services.collect();
    services.sort_by_key(|list| list.service);
    services
}

/// Looks up who may connect to each service. Caches the swarm's default list, so that the list is parsed only
/// once.
pub struct AllowLists {
    default: Vec<Address>,
}

impl AllowLists {
    pub fn from_state(state: &ClusterState) -> Self {
        Self {
            default: addresses(default_networks(state)),
        }
    }

    /// The client networks that may connect to a service with these labels. An empty list means that
    /// everybody may connect.
    pub fn for_labels(&self, labels: &Labels) -> Vec<Address> {
        match parse_label(labels) {
            Some(Ok(networks)) => addresses(networks),
            _ => self.default.clone(),
        }
    }
}

fn addresses(networks: Vec<IpNet>) -> Vec<Address> {
    networks.into_iter().map(Address::from).collect()
}
