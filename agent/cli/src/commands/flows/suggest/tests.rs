//! Tests the labels that are suggested for observed traffic.

use serde_json::json;
use skep_model::api::ingress::{AllowLists, ServiceAllowList};
use skep_model::policy_rules::parse_ingress;

use super::*;

fn end(service: &str, address: &str, port: u16) -> FlowEnd {
    FlowEnd {
        service: service.to_string(),
        address: address.to_string(),
        port,
        ..FlowEnd::default()
    }
}

/// `web` publishes the port 8080. `db` publishes the port 5432, with an allow list.
fn swarm(rules: Vec<PolicyEntry>) -> Swarm {
    let services = [("web", 8080), ("db", 5432)].map(|(name, port)| {
        json!({"Spec": {"Name": name}, "Endpoint": {"Ports": [{"Protocol": "tcp", "PublishedPort": port}]}})
    });
    let lists = AllowLists {
        allow: vec!["all".to_string()],
        services: vec![ServiceAllowList {
            service: "db".to_string(),
            allow: vec!["10.0.0.0/8".to_string()],
        }],
    };
    Swarm::new(rules, &services, &lists)
}

#[test]
fn an_enforced_label_stays_enforced() {
    let mut suggestions = Suggestions::default();
    suggestions.add(&Flow {
        from: end("web", "10.0.1.2", 40_000),
        to: end("db", "10.0.1.3", 5432),
        protocol: "tcp".to_string(),
        ..Flow::default()
    });
    let rule = |label: &str, allows: &str, audit| PolicyEntry {
        name: "db".to_string(),
        label: label.to_string(),
        allows: allows.to_string(),
        audit,
        ..PolicyEntry::default()
    };
    for (audits_from, audits_egress, expected) in [
        (false, false, ["web,backup", "internet", "false"]),
        (false, true, ["web,backup", "none", "egress"]),
        (true, false, ["backup,web:5432/tcp", "internet", "from"]),
        (true, true, ["backup,web:5432/tcp", "none", "true"]),
    ] {
        let current = vec![
            rule(INGRESS_LABEL, "web,\n backup", audits_from),
            rule(EGRESS_LABEL, "internet", audits_egress),
        ];
        let text = suggestions.format(Some("db"), &swarm(current));
        let values: Vec<&str> = text.split('"').skip(1).step_by(2).collect();
        assert_eq!(values, expected);
    }
}

#[test]
fn requests_become_valid_labels() {
    let web = end("web", "10.0.1.2", 40_000);
    let db = end("db", "10.0.1.3", 5432);
    let api = FlowEnd {
        name: "api.example.com".to_string(),
        ..end("", "203.0.113.7", 443)
    };
    let mut suggestions = Suggestions::default();
    for (from, to, dropped) in [
        (&web, &db, ""),
        (&db, &web, ""),
        (&web, &api, ""),
        (&web, &end("", "203.0.113.8", 80), ""),
        (&web, &end("", "fd00::7", 25), ""),
        (&web, &end("", "169.254.1.53", 53), ""),
        (&web, &end("", "239.255.255.250", 1900), ""),
        (&web, &end("", "255.255.255.255", 1900), ""),
        (&end("blog", "10.0.1.4", 40_000), &db, "ingress_rule"),
    ] {
        suggestions.add(&Flow {
            from: from.clone(),
            to: to.clone(),
            protocol: "tcp".to_string(),
            dropped: dropped.to_string(),
            ..Flow::default()
        });
    }
    let from = label_value(&suggestions.services["db"].clients);
    let out = label_value(&suggestions.services["web"].destinations);
    assert_eq!(from, "web:5432/tcp");
    assert_eq!(out, "203.0.113.8:80/tcp,api.example.com:443/tcp,[fd00::7]:25/tcp");
    assert!(parse_ingress(&from).is_ok() && parse_egress(&out).is_ok());
    assert!(
        suggestions
            .format(Some("web"), &swarm(Vec::new()))
            .contains("skep.network.from: \"none\"")
    );
}

fn from_web(protocol: &str, port: u16, to: FlowEnd) -> Flow {
    Flow {
        from: end("web", "10.0.1.2", port),
        to,
        protocol: protocol.to_string(),
        ..Flow::default()
    }
}

fn query(name: &str) -> Flow {
    let to = FlowEnd {
        name: name.to_string(),
        ..FlowEnd::default()
    };
    from_web("dns", 0, to)
}

fn suggest(flows: &[Flow]) -> Suggestions {
    let mut suggestions = Suggestions::default();
    for flow in flows {
        suggestions.add(flow);
    }
    suggestions
}

#[test]
fn every_kind_of_outgoing_request_gets_an_entry() {
    let outside = |port| end("", "192.168.7.1", port);
    let two_names = FlowEnd {
        name: "b.test".to_string(),
        other_names: vec!["a.test".to_string()],
        ..outside(443)
    };
    let floating = FlowEnd {
        is_swarm_address: true,
        ..end("", "203.0.113.9", 443)
    };
    let tracked = |is_reply, flow: Flow| Flow {
        is_reply: Some(is_reply),
        ..flow
    };
    let ping = from_web("icmp", 0, outside(0));
    for (flows, expected) in [
        (
            vec![query("a.test"), from_web("tcp", 40_000, two_names)],
            "a.test:443/tcp,b.test:443/tcp",
        ),
        (vec![query("a.test")], "a.test:53/udp"),
        (
            vec![Flow {
                unresolved: true,
                ..query("a.test")
            }],
            "none",
        ),
        (vec![from_web("tcp", 40_000, floating)], "203.0.113.9:443/tcp"),
        (vec![from_web("udp", 123, outside(123))], "192.168.7.1:123/udp"),
        (vec![from_web("udp", 53, outside(5000))], "none"),
        (
            vec![tracked(false, from_web("udp", 53, outside(51_820)))],
            "192.168.7.1:51820/udp",
        ),
        (vec![tracked(true, from_web("udp", 51_820, outside(53)))], "none"),
        (
            vec![Flow {
                opens: true,
                ..ping.clone()
            }],
            "192.168.7.1",
        ),
        (vec![ping], "none"),
    ] {
        let suggestions = suggest(&flows);
        let observed = suggestions.services.get("web");
        let label = observed.map_or_else(|| NONE.to_string(), |web| label_value(&web.destinations));
        assert_eq!(label, expected, "{flows:?}");
    }
}

#[test]
fn a_hidden_name_needs_an_entry_but_a_ping_to_a_virtual_ip_does_not() {
    let mut hidden = query("db");
    hidden.to.service = "db".to_string();
    let ping = Flow {
        opens: true,
        ..from_web("icmp", 0, end("db", "10.0.1.3", 0))
    };
    let suggestions = suggest(&[hidden, ping]);
    assert_eq!(label_value(&suggestions.services["db"].clients), "web:53/udp");
}

#[test]
fn traffic_without_an_entry_is_listed() {
    let restricted = Flow {
        rule: format!("{} of db", allow_list::LABEL),
        ..from_web("tcp", 40_000, end("db", "192.168.7.1", 5432))
    };
    let ipv6 = Flow {
        rule: IPV4_ONLY_RULE.to_string(),
        ..from_web("tcp", 40_000, end("", "2001:db8::1", 8080))
    };
    let isolated = |mut flow: Flow| {
        flow.rule = format!("{ISOLATE_LABEL} of proxy");
        flow
    };
    let mut to_plain = from_web("tcp", 40_000, end("", "10.0.1.9", 80));
    to_plain.to.task = "plain".to_string();
    let others = [
        restricted,
        ipv6,
        isolated(to_plain),
        isolated(query("plain.test")),
    ];
    let names = [
        "*.example.com",
        "10.0.0.1",
        "internet",
        "a.test:22",
        "1.0.0.10.in-addr.arpa",
    ];
    for flow in names.map(query).into_iter().chain(others) {
        let text = suggest(&[flow]).format(Some("web"), &swarm(Vec::new()));
        assert!(text.contains("# no entry is suggested"), "{text}");
        assert!(text.contains("skep.network.egress: \"none\""), "{text}");
    }
}

fn text_for(flows: &[Flow]) -> String {
    suggest(flows).format(None, &swarm(Vec::new()))
}

#[test]
fn an_entry_that_differs_from_the_traffic_has_a_comment() {
    let to = |last: u16, port| from_web("tcp", 40_000, end("", &format!("203.0.113.{last}"), port));
    for (flows, label, comment) in [
        (
            vec![to(1, 53)],
            "203.0.113.1:53/tcp",
            "no name is known for 203.0.113.1",
        ),
        (
            Vec::from_iter((1..=33).map(|last| to(last, 443))),
            "internet:443/tcp",
            "for 33 public",
        ),
        (
            Vec::from_iter((1..=17).map(|port| to(1, port))),
            "none",
            "omits 203.0.113.1, because over 16 ports",
        ),
    ] {
        let text = text_for(&flows);
        assert!(text.contains(&format!("egress: \"{label}\"")), "{text}");
        assert!(text.contains(comment), "{text}");
    }
}

#[test]
fn a_live_flow_gets_its_name_from_the_history() {
    let live = from_web("tcp", 40_000, end("", "203.0.113.7", 443));
    let mut recorded = live.clone();
    recorded.to.name = "api.test".to_string();
    let mut suggestions = Suggestions::default();
    suggestions.learn_names(vec![recorded]);
    suggestions.add(&live);
    assert_eq!(
        label_value(&suggestions.services["web"].destinations),
        "api.test:443/tcp"
    );
}

#[test]
fn a_removed_service_gets_no_labels() {
    let text = text_for(&[from_web("tcp", 40_000, end("removed", "10.0.1.9", 80))]);
    assert!(text.contains("# web") && !text.contains("removed"), "{text}");
}

#[test]
fn a_published_port_that_rules_would_close_has_a_comment() {
    let text = |address, port| {
        let to = FlowEnd {
            is_swarm_address: true,
            ..end("", address, port)
        };
        text_for(&[from_web("tcp", 40_000, to)])
    };
    assert!(text("192.168.7.1", 5432).contains("allow list of port 5432/tcp"));
    assert!(text("2001:db8::1", 8080).contains("only over IPv4"));
    assert!(text("192.168.7.1", 8080).starts_with("# web\ndeploy:"));
    assert!(text("2001:db8::1", 22).starts_with("# web\ndeploy:"));
}

#[test]
fn a_listed_name_that_is_still_audited_needs_a_restart() {
    let mut allowed = from_web("tcp", 40_000, end("", "203.0.113.7", 443));
    allowed.to.name = "api.x.test".to_string();
    allowed.at = 2;
    for (allows, audited_at, expected) in [
        ("api.x.test:443/tcp", 3, true),
        ("*.x.test", 3, true),
        ("*.x.test", 1, false),
        ("api.x.test:80", 3, false),
    ] {
        let audited = Flow {
            at: audited_at,
            rule: format!("{EGRESS_LABEL} of web"),
            ..allowed.clone()
        };
        let rule = PolicyEntry {
            name: "web".to_string(),
            label: EGRESS_LABEL.to_string(),
            allows: allows.to_string(),
            audit: true,
            ..PolicyEntry::default()
        };
        let text = suggest(&[audited, allowed.clone()]).format(None, &swarm(vec![rule]));
        assert_eq!(text.contains("restart web"), expected, "{allows}: {text}");
    }
}

#[test]
fn a_repeated_suggestion_keeps_the_entry_for_a_query() {
    let rule = PolicyEntry {
        name: "db".to_string(),
        label: INGRESS_LABEL.to_string(),
        allows: "blog:53/udp,web:53/udp".to_string(),
        audit: true,
        ..PolicyEntry::default()
    };
    let flow = from_web("tcp", 40_000, end("db", "10.0.1.3", 5432));
    let text = suggest(&[flow]).format(Some("db"), &swarm(vec![rule]));
    assert!(text.contains("from: \"blog:53/udp,web:5432/tcp\""), "{text}");
}

#[test]
fn a_port_scanner_gets_no_entry_and_widens_no_other() {
    let to_db = |client: &str, protocol: &str, port, refused: bool| Flow {
        from: end(client, "10.0.1.2", 40_000),
        to: FlowEnd {
            task: "db.1".to_string(),
            ..end("db", "10.0.1.3", port)
        },
        protocol: protocol.to_string(),
        opens: !refused,
        refused,
        ..Flow::default()
    };
    // Only TCP shows that a port is closed.
    for (protocol, ports, pings) in [
        ("tcp", 5, false),
        ("tcp", 5, true),
        ("udp", 16, false),
        ("udp", 1000, true),
    ] {
        // The database has refused its real client while it restarted.
        let mut flows = vec![to_db("web", "tcp", 5432, false), to_db("web", "tcp", 5432, true)];
        flows.extend(pings.then(|| to_db("scanner", "icmp", 0, false)));
        for port in 1..=ports {
            flows.push(to_db("scanner", protocol, port, false));
            flows.extend((protocol == "tcp").then(|| to_db("scanner", protocol, port, true)));
        }
        let text = suggest(&flows).format(Some("db"), &swarm(Vec::new()));
        assert!(text.contains("skep.network.from: \"web:5432/tcp\""), "{text}");
        assert!(text.contains(" scanner, "), "{text}");
    }
}

#[test]
fn neither_cloud_metadata_nor_the_targets_of_a_scanner_are_opened() {
    let from_web = |to, refused: bool| Flow {
        from: end("web", "10.0.1.2", 40_000),
        to,
        protocol: "tcp".to_string(),
        opens: !refused,
        refused,
        ..Flow::default()
    };
    let targets = [
        ("169.254.169.254", 80),
        ("fd00:ec2::254", 80),
        ("169.254.1.53", 7946),
    ];
    let mut flows = Vec::from_iter(targets.map(|(address, port)| from_web(end("", address, port), false)));
    let text = suggest(&flows).format(Some("web"), &swarm(Vec::new()));
    assert!(text.contains("egress: \"169.254.1.53:7946/tcp\""), "{text}");
    assert!(text.contains("for 169.254.169.254 (cloud metadata)"), "{text}");

    flows.extend((1..=5).map(|port| from_web(end("db", "10.0.1.3", port), true)));
    let text = suggest(&flows).format(Some("web"), &swarm(Vec::new()));
    assert!(
        text.contains("egress: \"none\"") && text.contains("scanned ports"),
        "{text}"
    );
}

#[test]
fn a_service_with_missing_history_gets_no_labels() {
    let mut suggestions = suggest(&[from_web("tcp", 40_000, end("db", "10.0.1.3", 5432))]);
    suggestions.exclude(vec!["db".to_string()]);
    let text = |service: &str| suggestions.format(Some(service), &swarm(Vec::new()));
    assert!(text("web").contains(EGRESS_LABEL));
    assert!(!text("db").contains(EGRESS_LABEL));
}
