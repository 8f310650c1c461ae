//! Tests of the driver's records.

use skep_model::{AttachmentAssignment, NetworkAssignment, TaskAssignment};

use super::*;
use crate::links::core::interfaces::Link;

const RESOLVER: Ipv4Addr = Ipv4Addr::new(169, 254, 1, 53);

fn create_network(id: &str, vni: &str, internal: bool) -> driver_protocol::CreateNetwork {
    serde_json::from_value(serde_json::json!({
        "NetworkID": id,
        "Options": {
            "com.docker.network.generic": { NETWORK_ID_OPTION: format!("swarm-{id}"), VNI_OPTION: vni },
            "com.docker.network.internal": internal,
        },
        "IPv4Data": [{ "Pool": "10.0.1.0/24", "Gateway": "10.0.1.1/24" }],
    }))
    .unwrap()
}

fn create_endpoint(network: &str, endpoint: &str, address: &str) -> driver_protocol::CreateEndpoint {
    driver_protocol::CreateEndpoint {
        options: None,
        network_id: network.to_string(),
        endpoint_id: endpoint.to_string(),
        interface: Some(driver_protocol::Interface {
            address: address.to_string(),
            ..Default::default()
        }),
    }
}

fn join(network: &str, endpoint: &str, sandbox: &str) -> driver_protocol::Join {
    driver_protocol::Join {
        network_id: network.to_string(),
        endpoint_id: endpoint.to_string(),
        sandbox_key: sandbox.to_string(),
    }
}

/// Returns a task that has one address on each of two networks, and an attachment for a standalone container.
fn items() -> Assignments {
    let on = |network: &str, address: &str| NetworkAttachment {
        network_id: network.into(),
        addresses: vec![address.parse().unwrap()],
        aliases: Vec::new(),
    };
    let task = TaskAssignment {
        id: "t1".into(),
        networks: vec![on("swarm-n1", "10.0.1.3/24"), on("swarm-n2", "10.0.1.4/24")],
        ..Default::default()
    };
    let attachment = AttachmentAssignment {
        id: "a1".into(),
        network: on("swarm-n1", "10.0.1.9/24"),
        container_id: String::new(),
        ..Default::default()
    };
    Assignments::from_iter([Assignments::single(task), Assignments::single(attachment)])
}

fn records() -> DriverRecords {
    let mut records = DriverRecords::default();
    records
        .create_network(&create_network("n1", "4097", false))
        .unwrap();
    records
        .create_network(&create_network("n2", "4098", true))
        .unwrap();
    records
}

#[test]
fn only_local_networks_become_networks() {
    let mut request = create_network("n1", "4097", false);
    request.options = None;
    assert_eq!(
        DriverRecords::default().create_network(&request),
        Err(RequestError::NotAnOverlay)
    );
    let refused = DriverRecords::default().create_network(&create_network("n1", "x", false));
    assert!(matches!(
        refused,
        Err(RequestError::BadOption { what: "VNI", .. })
    ));
}

#[test]
fn only_assigned_addresses_become_endpoints() {
    let mut records = records();
    let created = records
        .create_endpoint(&items(), &create_endpoint("n1", "e1", "10.0.1.3/24"))
        .unwrap();
    assert_eq!(created.interface.mac_address, "02:42:0a:00:01:03");
    assert_eq!(created.interface.address, "");
    records
        .create_endpoint(&items(), &create_endpoint("n1", "e2", "10.0.1.9/24"))
        .unwrap();
    for (network, address) in [("n1", "10.0.1.77/24"), ("n2", "10.0.1.3/24"), ("n1", "")] {
        let refused = records.create_endpoint(&items(), &create_endpoint(network, "e3", address));
        assert!(
            matches!(refused, Err(RequestError::NotAssigned { .. })),
            "{network} {address}: {refused:?}"
        );
    }
    let refused = records.create_endpoint(&items(), &create_endpoint("n9", "e3", "10.0.1.3/24"));
    assert_eq!(refused, Err(RequestError::UnknownNetwork("n9".to_string())));
}

#[test]
fn address_in_use_is_refused_and_released_one_is_reused() {
    let mut records = records();
    records
        .create_endpoint(&items(), &create_endpoint("n1", "e1", "10.0.1.3/24"))
        .unwrap();
    records.join(&join("n1", "e1", "/s1"), RESOLVER).unwrap();
    records.set_ifindex("e1", 7);
    let again = create_endpoint("n1", "e2", "10.0.1.3/24");
    assert!(matches!(
        records.create_endpoint(&items(), &again),
        Err(RequestError::InUse { .. })
    ));
    assert!(records.prune(|_, index| index != 7));
    records.create_endpoint(&items(), &again).unwrap();
    assert!(!records.endpoints.contains_key("e1"));
}

#[test]
fn a_veth_is_abandoned_only_inside_an_unmounted_namespace() {
    let mut records = records();
    records
        .create_endpoint(&items(), &create_endpoint("n1", "e1", "10.0.1.3/24"))
        .unwrap();
    let plan = records.join(&join("n1", "e1", "/s1"), RESOLVER).unwrap();
    let (host, container) = (plan.host_name.as_str(), plan.container_name.as_str());
    for (on_host, had_carrier, up, is_unmounted, is_abandoned) in [
        (&[host][..], true, true, true, true),
        (&[host], true, true, false, false),
        (&[host, container], false, false, true, false),
        (&[host, container], false, false, false, false),
        (&[host, container], true, true, true, false),
        (&[host, container], true, false, false, false),
        (&[host, container], true, false, true, true),
        (&[], true, false, true, false),
    ] {
        let link = |name: &&str| Link {
            name: name.to_string(),
            had_carrier,
            up,
            ..Link::default()
        };
        let snapshot = Snapshot {
            links: on_host.iter().map(link).collect(),
            ..Snapshot::default()
        };
        let found = records.abandoned_veths(&snapshot, |path| path == "/s1" && is_unmounted);
        assert_eq!(found == [host], is_abandoned, "{on_host:?} {is_unmounted}");
    }
}

#[test]
fn endpoints_share_container_number_and_route_to_resolver() {
    let mut records = records();
    records
        .create_endpoint(&items(), &create_endpoint("n1", "e1", "10.0.1.3/24"))
        .unwrap();
    records
        .create_endpoint(&items(), &create_endpoint("n2", "e2", "10.0.1.4/24"))
        .unwrap();
    records
        .create_endpoint(&items(), &create_endpoint("n1", "e3", "10.0.1.9/24"))
        .unwrap();
    let first = records.join(&join("n1", "e1", "/s1"), RESOLVER).unwrap();
    let second = records.join(&join("n2", "e2", "/s1"), RESOLVER).unwrap();
    records.join(&join("n1", "e3", "/s2"), RESOLVER).unwrap();
    let route = |plan: &JoinPlan| plan.response.static_routes[0].destination.clone();
    // The two routes to the resolver differ, so one remains when the container leaves either network.
    assert_eq!(
        (&*route(&first), &*route(&second)),
        ("169.254.1.53/32", "169.254.1.52/31")
    );
    assert_eq!(first.response.gateway, "10.0.1.1");
    assert!(second.response.gateway.is_empty() && second.response.disable_gateway_service);
    assert!(records.connected_endpoints().is_empty(), "no veth yet");
    for (index, id) in ["e1", "e2", "e3"].into_iter().enumerate() {
        records.set_ifindex(id, 10 + index as u32);
    }
    let locals = records.connected_endpoints();
    assert_eq!(locals["e1"].container, locals["e2"].container);
    assert_ne!(locals["e1"].container, locals["e3"].container);
    assert_eq!((locals["e2"].vni, locals["e2"].ifindex), (4098, 11));
}

#[test]
fn subnets_of_a_network_are_neighbours() {
    let mut request = create_network("n1", "4097", false);
    let pool = |subnet: &str| driver_protocol::IpamData {
        pool: subnet.to_string(),
        gateway: String::new(),
    };
    let pools = request.ipv4_data.get_or_insert_default();
    pools.extend([pool("10.0.7.0/24"), pool("10.0.8.0/24")]);
    let mut records = DriverRecords::default();
    records.create_network(&request).unwrap();
    let task = TaskAssignment {
        networks: vec![NetworkAttachment {
            network_id: "swarm-n1".into(),
            addresses: vec!["10.0.7.3/24".parse().unwrap()],
            aliases: Vec::new(),
        }],
        ..Default::default()
    };
    let items = Assignments::single(task);
    records
        .create_endpoint(&items, &create_endpoint("n1", "e1", "10.0.7.3/24"))
        .unwrap();
    let response = records.join(&join("n1", "e1", "/s1"), RESOLVER).unwrap().response;
    let routes: Vec<&str> = response.static_routes.iter().map(|r| &*r.destination).collect();
    assert_eq!(routes, ["10.0.1.0/24", "10.0.8.0/24", "169.254.1.53/32"]);
    assert_eq!(response.gateway, "10.0.1.1");
}

#[test]
fn first_ipv6_subnet_is_a_neighbour_of_the_second() {
    let mut request = create_network("n1", "4097", true);
    let pool = |subnet: &str| driver_protocol::IpamData {
        pool: subnet.to_string(),
        gateway: String::new(),
    };
    request.ipv6_data = Some(vec![pool("fd00:1::/64"), pool("fd00:2::/64")]);
    let mut records = DriverRecords::default();
    records.create_network(&request).unwrap();
    let items = Assignments::single(TaskAssignment {
        networks: vec![NetworkAttachment {
            network_id: "swarm-n1".into(),
            addresses: vec!["10.0.1.3/24".parse().unwrap(), "fd00:2::3/64".parse().unwrap()],
            aliases: Vec::new(),
        }],
        ..Default::default()
    });
    let mut request = create_endpoint("n1", "e1", "10.0.1.3/24");
    request.interface.get_or_insert_default().address_ipv6 = "fd00:2::3/64".to_string();
    records.create_endpoint(&items, &request).unwrap();
    let response = records.join(&join("n1", "e1", "/s1"), RESOLVER).unwrap().response;
    let routes: Vec<&str> = response.static_routes.iter().map(|r| &*r.destination).collect();
    assert_eq!(routes, ["fd00:1::/64", "169.254.1.53/32"]);
}

#[test]
fn each_ipv6_endpoint_gets_a_default_route() {
    let mut records = DriverRecords::default();
    let mut items = Assignments::default();
    for (id, ingress) in [("n1", false), ("n2", true)] {
        let mut request = create_network(id, "4097", false);
        request.ipv6_data = Some(vec![driver_protocol::IpamData {
            pool: "fd00:1::/64".to_string(),
            gateway: "fd00:1::1/64".to_string(),
        }]);
        records.create_network(&request).unwrap();
        items.put(NetworkAssignment {
            network_id: format!("swarm-{id}").into(),
            ingress,
            ..Default::default()
        });
        items.put(TaskAssignment {
            id: id.into(),
            networks: vec![NetworkAttachment {
                network_id: format!("swarm-{id}").into(),
                addresses: ["10.0.1.3/24", "fd00:1::3/64"]
                    .map(|text| text.parse().unwrap())
                    .into(),
                aliases: Vec::new(),
            }],
            ..Default::default()
        });
    }
    let mut routes = Vec::new();
    for id in ["n1", "n2"] {
        let mut request = create_endpoint(id, id, "10.0.1.3/24");
        let interface = request.interface.get_or_insert_default();
        interface.address_ipv6 = "fd00:1::4/64".to_string();
        let refused = records.create_endpoint(&items, &request);
        assert!(
            matches!(refused, Err(RequestError::NotAssigned { .. })),
            "{refused:?}"
        );
        let interface = request.interface.get_or_insert_default();
        interface.address_ipv6 = "fd00:1::3/64".to_string();
        records.create_endpoint(&items, &request).unwrap();
        let plan = records.join(&join(id, id, "/s1"), RESOLVER).unwrap();
        assert!(plan.has_v6);
        records.set_ifindex(id, 7);
        assert_eq!(records.connected_endpoints()[id].addresses().count(), 2);
        let found = plan.response.static_routes.into_iter();
        routes.extend(found.map(|route| (id, route.destination, route.next_hop)));
    }
    let route = |id, destination: &str, next_hop: &str| (id, destination.to_string(), next_hop.to_string());
    assert_eq!(
        routes,
        [
            route("n1", "169.254.1.53/32", ""),
            route("n1", "100::736b:6570:a00:103/128", "fd00:1::1"),
            route("n2", "169.254.1.52/31", ""),
            route("n2", "100::736b:6570:a00:103/128", "fd00:1::1")
        ]
    );
}

#[test]
fn interface_names_fit_length_limit() {
    let mut records = records();
    let id = "f".repeat(64);
    records
        .create_endpoint(&items(), &create_endpoint("n1", &id, "10.0.1.3/24"))
        .unwrap();
    let plan = records.join(&join("n1", &id, "/s1"), RESOLVER).unwrap();
    // An interface name has at most 15 bytes, because IFNAMSIZ (16) includes the NUL.
    assert!(plan.host_name.len() < 16 && plan.container_name.len() < 16);
    assert_ne!(plan.host_name, plan.container_name);
}

#[test]
fn leave_and_delete_remove_records() {
    let mut records = records();
    records
        .create_endpoint(&items(), &create_endpoint("n1", "e1", "10.0.1.3/24"))
        .unwrap();
    let plan = records.join(&join("n1", "e1", "/s1"), RESOLVER).unwrap();
    records.set_ifindex("e1", 7);
    assert!(records.is_joined("/s1"));
    let left = records.leave("e1").unwrap();
    assert_eq!(
        (left.host_name, left.sandbox_key.as_str()),
        (plan.host_name, "/s1")
    );
    assert!(!records.is_joined("/s1"));
    assert_eq!(records.leave("e1"), None);
    assert!(records.connected_endpoints().is_empty());
    assert_eq!(records.delete_endpoint("e1"), None);
    records.delete_network("n1");
    assert_eq!(
        records.local_network_ids().into_keys().collect::<Vec<_>>(),
        ["n2"]
    );
}

#[test]
fn a_running_container_keeps_its_default_route_until_it_restarts() {
    for (option, namespace, has_gateway) in [
        ("/ns/a", "/ns/a", false),
        ("/ns/a", "/ns/b", true),
        ("true", "/ns/b", false),
    ] {
        let mut records = records();
        let mut request = create_endpoint("n1", "e1", "10.0.1.9/24");
        request.options = Some(
            [(NO_GATEWAY_OPTION.to_string(), option.into())]
                .into_iter()
                .collect(),
        );
        records.create_endpoint(&items(), &request).unwrap();
        let plan = records.join(&join("n1", "e1", namespace), RESOLVER).unwrap();
        assert_eq!(
            !plan.response.gateway.is_empty(),
            has_gateway,
            "{option} {namespace}"
        );
    }
}

#[test]
fn a_revoked_port_is_forwarded_until_another_endpoint_publishes_it() {
    let mut records = records();
    for (id, address) in [("e1", "10.0.1.3/24"), ("e2", "10.0.1.9/24")] {
        records
            .create_endpoint(&items(), &create_endpoint("n1", id, address))
            .unwrap();
        records.join(&join("n1", id, id), RESOLVER).unwrap();
        records.set_ifindex(id, 7);
    }
    let port = PortRecord {
        protocol: 6,
        host_ip: Ipv4Addr::UNSPECIFIED.into(),
        host_port: 8080,
        container_port: 80,
    };
    records.set_revoked_ports("e1", vec![port]);
    assert_eq!(records.connected_endpoints()["e1"].ports, [port]);
    assert_eq!(
        records.host_ports().count(),
        0,
        "the other driver must be able to bind it"
    );
    records.endpoints.get_mut("e2").unwrap().ports = vec![port];
    assert_eq!(records.connected_endpoints()["e1"].ports, []);
}
