//! Tests the service, task and node names that `skep flows` shows for packets.

use skep_ebpf_loader::DropReason;
use skep_model::{
    Address, EndpointAssignment, PeerAssignment, PortConfig, PublishedServiceAssignment, ServiceAssignment,
    SwarmAssignment,
};

use super::*;

fn address(text: &str) -> Address {
    text.parse().unwrap()
}

fn items() -> Assignments {
    let mut items = Assignments::single(SwarmAssignment {
        self_index: 1,
        self_node_id: "node1".into(),
        ..SwarmAssignment::default()
    });
    for (index, name) in [(1, "n1"), (2, "n2")] {
        items.put(PeerAssignment {
            node_id: format!("node{index}").into(),
            index,
            hostname: name.to_string(),
            underlay: format!("192.0.2.{index}"),
            ..PeerAssignment::default()
        });
    }
    for (network_id, name, vni, ingress) in [
        ("net", "app", 4097, false),
        ("other", "front", 4098, false),
        ("mesh", "ingress", 4096, true),
    ] {
        items.put(NetworkAssignment {
            network_id: network_id.into(),
            name: name.to_string(),
            vni,
            ingress,
            ..NetworkAssignment::default()
        });
    }
    items.put(ServiceAssignment {
        service_id: "s".into(),
        network_id: "net".into(),
        name: "db".to_string(),
        vips: vec![address("10.0.1.2/24")],
        ..ServiceAssignment::default()
    });
    for (id, address_of, name, service_id) in [
        ("t1", "10.0.1.10/24", "db.1.t1", "s"),
        ("a1", "10.0.1.11/24", "tool", ""),
    ] {
        items.put(EndpointAssignment {
            sources: Vec::new(),
            id: id.to_string(),
            network_id: "net".into(),
            service_id: service_id.into(),
            addresses: vec![address(address_of)],
            node_index: 2,
            names: vec![name.to_string()],
            draining: false,
            ..Default::default()
        });
    }
    items.put(PublishedServiceAssignment {
        service_id: "w".into(),
        service_name: "web".to_string(),
        ports: vec![PortConfig {
            target_port: 80,
            published_port: 8080,
            ..PortConfig::default()
        }],
        ..PublishedServiceAssignment::default()
    });
    items
}

fn flow_sample(source: &str, destination: &str, network: u32) -> FlowSample {
    FlowSample {
        endpoints: Some((source.parse().unwrap(), destination.parse().unwrap())),
        task: None,
        network,
        ifindex: 0,
        entry: 0,
        protocol: 6,
        dropped: None,
        refuses: false,
        opens: false,
        is_reply: None,
        audited: None,
        packets: 1,
        bytes: 60,
    }
}

fn one(seen: FlowSample) -> Flow {
    let mut sums = FlowAggregator::default();
    sums.add(seen.clone());
    sums.add(seen);
    let excerpt = sums.excerpt(&[&items()], &BTreeMap::new());
    let mut copy = FlowAggregator {
        samples: sums.samples.clone(),
        ..FlowAggregator::default()
    };
    let mut flows = sums.take_flows(&items(), &BTreeMap::new(), 7);
    assert_eq!(copy.take_flows(&excerpt, &BTreeMap::new(), 7), flows);
    assert!(sums.is_empty());
    assert_eq!(flows.len(), 1, "{flows:?}");
    flows.remove(0)
}

#[test]
fn a_container_calls_a_service() {
    let flow = one(FlowSample {
        task: Some("10.0.1.10:5432".parse().unwrap()),
        ..flow_sample("10.0.1.11:4000", "10.0.1.2:5432", 4097)
    });
    assert_eq!((flow.node.as_str(), flow.network.as_str()), ("n1", "app"));
    assert_eq!((flow.packets, flow.bytes, flow.at), (2, 120, 7));
    assert_eq!(
        (flow.from.task.as_str(), flow.from.service.as_str()),
        ("tool", "")
    );
    let to = flow.to;
    assert_eq!(
        (to.service.as_str(), to.task.as_str(), to.node.as_str(), to.port),
        ("db", "db.1", "n2", 5432)
    );
}

#[test]
fn a_link_local_address_has_the_name_of_its_container() {
    let items = items();
    let mut names = NameIndex::new(&items, &BTreeMap::new());
    names.interfaces.insert(7, (IpAddr::from([10, 0, 1, 11]), 4097));
    names.add_link_local_addresses();
    let flow = names.flow(&flow_sample(
        "[fe80::42:aff:fe00:10b]:5353",
        "[ff02::fb]:5353",
        4097,
    ));
    assert_eq!(flow.from.task, "tool");
}

#[test]
fn drop_names_service_and_reason() {
    let flow = one(FlowSample {
        dropped: Some(DropReason::NoBackend),
        ..flow_sample("10.0.1.10:4000", "10.0.1.2:80", 4097)
    });
    assert_eq!(
        (flow.from.task.as_str(), flow.to.service.as_str()),
        ("db.1", "db")
    );
    assert_eq!(flow.dropped, "no_backend");
}

#[test]
fn closed_port_is_reported_as_the_original_flow() {
    let flow = one(FlowSample {
        refuses: true,
        ..flow_sample("10.0.1.10:5433", "10.0.1.11:4000", 4097)
    });
    assert_eq!((flow.from.task.as_str(), flow.from.port), ("tool", 4000));
    assert_eq!((flow.to.task.as_str(), flow.to.port), ("db.1", 5433));
    assert!(flow.refused);
}

#[test]
fn resolves_names_in_other_networks() {
    let to_db = |dropped| {
        let flow = one(FlowSample {
            dropped,
            ..flow_sample("10.0.2.9:4000", "10.0.1.10:5432", 4098)
        });
        (flow.network, flow.to.task)
    };
    let named = |network: &str, task: &str| (network.to_string(), task.to_string());
    assert_eq!(to_db(Some(DropReason::OtherNetwork)), named("front", "db.1"));
    // This packet has the same destination address, but was not dropped. So it went to a host outside the
    // swarm, which has no name.
    assert_eq!(to_db(None), named("front", ""));
}

#[test]
fn published_port_clients_are_external_or_nodes() {
    let flow = one(flow_sample("198.51.100.7:4000", "192.0.2.1:8080", 4096));
    assert_eq!((flow.to.service.as_str(), flow.to.node.as_str()), ("web", "n1"));
    assert_eq!((flow.from.node.as_str(), flow.network.as_str()), ("", ""));
    let own = one(FlowSample {
        entry: 2,
        ..flow_sample("169.254.1.1:4000", "169.254.1.1:8080", 4096)
    });
    assert_eq!(own.from.node, "n2");
}

#[test]
fn neighbour_requests_are_hidden() {
    let arp = |dropped| FlowSample {
        endpoints: None,
        dropped,
        ..flow_sample("10.0.1.10:0", "10.0.1.2:0", 4097)
    };
    let mut sums = FlowAggregator::default();
    sums.add(arp(None));
    assert!(sums.is_empty());
    sums.add(arp(Some(DropReason::SpoofedArp)));
    assert!(!sums.is_empty());
}

#[test]
fn only_an_isolated_network_is_named_as_the_rule() {
    let mut network = NetworkAssignment {
        name: "back".into(),
        ..NetworkAssignment::default()
    };
    let end = FlowEnd::default();
    let text = |network: &NetworkAssignment| rule_text(DropReason::Isolated, &end, &end, Some(network));
    assert_eq!(text(&network), "skep.network.isolate");
    network
        .labels
        .insert("skep.network.isolate".into(), "true".into());
    assert_eq!(text(&network), "skep.network.isolate of back");
}

#[test]
fn a_router_solicitation_is_not_shown() {
    for (destination, is_hidden) in [("[ff02::2]:0", true), ("[ff02::1]:0", false)] {
        let mut sums = FlowAggregator::default();
        sums.add(FlowSample {
            protocol: ICMPV6,
            dropped: Some(DropReason::UnsupportedProtocol),
            ..flow_sample("[fe80::1]:0", destination, 4097)
        });
        assert_eq!(sums.is_empty(), is_hidden, "{destination}");
    }
}
