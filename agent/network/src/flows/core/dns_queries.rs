//! Turns the DNS queries of containers into flows, and remembers which names each service has resolved to an
//! external address. `summary.rs` uses both.

use std::collections::BTreeMap;
use std::mem::take;
use std::net::IpAddr;

use skep_dns::{Rule, Violation};
use skep_ebpf_loader::DropReason;
use skep_model::policy::ISOLATE_LABEL;
use skep_model::{EGRESS_LABEL, Flow, FlowEnd};

use crate::policy::core::dns_event::DnsEvent;

/// The maximum number of different queries in one batch. Further queries are not counted.
const MAX_QUERIES_PER_BATCH: usize = 8192;
/// The maximum number of external addresses whose names are remembered.
const MAX_ADDRESSES: usize = 8192;
/// The maximum number of names for one address. The oldest are forgotten.
const MAX_NAMES_PER_ADDRESS: usize = 8;

#[derive(Debug, Default)]
pub struct DnsQueries {
    /// The number of equal queries since the last batch.
    pending: BTreeMap<DnsEvent, u64>,
    /// The names by client and address, newest last. As in egress rules, a name counts only for the service
    /// that resolved it.
    names: BTreeMap<(String, IpAddr), Vec<String>>,
}

impl DnsQueries {
    pub fn add(&mut self, query: DnsEvent) {
        let is_relevant = query.addresses.is_some() || !query.violations.is_empty();
        if is_relevant && (self.pending.len() < MAX_QUERIES_PER_BATCH || self.pending.contains_key(&query)) {
            *self.pending.entry(query).or_default() += 1;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The addresses that isolation has hidden from the pending queries.
    pub fn hidden_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let violations = self.pending.keys().flat_map(|query| &query.violations);
        violations.filter_map(|violation| match &violation.rule {
            Rule::Egress => None,
            Rule::Isolation { address, .. } => Some(*address),
        })
    }

    /// Returns a flow for each allowed query and for each violation since the last call. `client` describes
    /// the local container with an address. `service` names the owner of an address in a network.
    pub fn take_flows(
        &mut self,
        client: impl Fn(IpAddr) -> FlowEnd,
        service: impl Fn(&str, IpAddr) -> String,
    ) -> Vec<Flow> {
        let mut flows = Vec::new();
        for (query, packets) in take(&mut self.pending) {
            let from = client(query.client);
            for address in query.addresses.iter().flatten() {
                self.remember(&from, *address, &query.name);
            }
            let flow = Flow {
                from,
                to: FlowEnd {
                    name: query.name,
                    ..FlowEnd::default()
                },
                protocol: "dns".to_string(),
                unresolved: query.addresses.is_none(),
                packets,
                ..Flow::default()
            };
            for violation in &query.violations {
                flows.push(with_violation(flow.clone(), violation, &service));
            }
            if query.violations.is_empty() {
                flows.push(flow);
            }
        }
        flows
    }

    fn remember(&mut self, client: &FlowEnd, address: IpAddr, name: &str) {
        if self.names.len() >= MAX_ADDRESSES {
            self.names.clear();
        }
        let names = self.names.entry((owner(client), address)).or_default();
        names.retain(|known| known != name);
        if names.len() == MAX_NAMES_PER_ADDRESS {
            names.remove(0);
        }
        names.push(name.to_string());
    }

    /// Sets the names that the flow's sender has resolved to the flow's destination.
    pub fn name_destination(&self, flow: &mut Flow) {
        let address = flow.to.address.parse::<IpAddr>().ok();
        let names = address.and_then(|address| self.names.get(&(owner(&flow.from), address)));
        if let Some((newest, older)) = names.and_then(|names| names.split_last()) {
            flow.to.name.clone_from(newest);
            flow.to.other_names = older.to_vec();
        }
    }
}

/// The name of the end's service or plain container.
fn owner(end: &FlowEnd) -> String {
    match end.service.as_str() {
        "" => format!("container/{}", end.task),
        service => service.to_string(),
    }
}

fn with_violation(mut flow: Flow, violation: &Violation, service: &impl Fn(&str, IpAddr) -> String) -> Flow {
    let reason = match &violation.rule {
        Rule::Egress => {
            flow.rule = format!("{EGRESS_LABEL} of {}", flow.from.service);
            DropReason::EgressRule
        }
        Rule::Isolation { network, address } => {
            flow.rule = format!("{ISOLATE_LABEL} of {network}");
            flow.network.clone_from(network);
            flow.to.service = service(network, *address);
            DropReason::Isolated
        }
    };
    if !violation.is_audited {
        flow.dropped = reason.name().to_string();
    }
    flow
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(service: &str, address: &str) -> FlowEnd {
        FlowEnd {
            service: service.to_string(),
            address: address.to_string(),
            ..FlowEnd::default()
        }
    }

    fn query(name: &str, addresses: Option<Vec<IpAddr>>, violations: Vec<Violation>) -> DnsEvent {
        DnsEvent {
            client: [10, 0, 1, 3].into(),
            name: name.to_string(),
            addresses,
            violations,
        }
    }

    fn take_flows(queries: &mut DnsQueries) -> Vec<Flow> {
        queries.take_flows(|_| end("web", ""), |_, _| "shop_db".to_string())
    }

    #[test]
    fn a_hidden_name_is_shown_with_its_rule() {
        for (is_audited, dropped) in [(false, "isolated"), (true, "")] {
            let rule = Rule::Isolation {
                network: "shared".to_string(),
                address: [10, 0, 1, 2].into(),
            };
            let mut queries = DnsQueries::default();
            queries.add(query("db", None, vec![Violation { rule, is_audited }]));
            queries.add(query("typo.test", None, Vec::new()));
            let flows = take_flows(&mut queries);
            let [flow] = &flows[..] else { panic!("{flows:?}") };
            assert_eq!(
                [&flow.to.name, &flow.to.service, &flow.rule, &flow.dropped].map(String::as_str),
                ["db", "shop_db", "skep.network.isolate of shared", dropped]
            );
        }
    }

    #[test]
    fn an_address_has_all_names_that_the_sender_resolved() {
        let mut queries = DnsQueries::default();
        for name in ["a.test", "b.test"] {
            queries.add(query(name, Some(vec![[203, 0, 113, 7].into()]), Vec::new()));
        }
        assert_eq!(take_flows(&mut queries).len(), 2);
        let named = |service| {
            let mut flow = Flow {
                from: end(service, "10.0.1.3"),
                to: end("", "203.0.113.7"),
                ..Flow::default()
            };
            queries.name_destination(&mut flow);
            (flow.to.name, flow.to.other_names)
        };
        assert_eq!(named("web"), ("b.test".to_string(), vec!["a.test".to_string()]));
        assert_eq!(named("blog"), (String::new(), Vec::new()));
    }
}
