//! Tests the syntax of rules, and the labels of isolated networks.

use skep_model::policy_rules::*;

use super::*;

#[test]
fn rules_have_optional_ports() {
    let range = |first, last, tcp, udp| {
        Some(PortRange {
            first,
            last,
            tcp,
            udp,
        })
    };
    let ingress = parse_ingress("web, stack/shop:5432,stack/self:53/udp").unwrap();
    let ingress: Vec<_> = ingress.into_iter().map(|rule| (rule.peer, rule.ports)).collect();
    let expected = [
        (Source::Service("web".into()), None),
        (Source::Stack("shop".into()), range(5432, 5432, true, true)),
        (Source::OwnStack, range(53, 53, false, true)),
    ];
    assert_eq!(ingress, expected);
    let egress =
        parse_egress("internet:80-443/tcp,10.0.0.0/8:53/udp,fd00::/8,[::1]:1,*.Example.com.").unwrap();
    let egress: Vec<_> = egress.into_iter().map(|rule| (rule.peer, rule.ports)).collect();
    let network = |text: &str| Destination::Network(text.parse().unwrap());
    let expected = [
        (Destination::Internet, range(80, 443, true, false)),
        (network("10.0.0.0/8"), range(53, 53, false, true)),
        (network("fd00::/8"), None),
        (network("::1/128"), range(1, 1, true, true)),
        (Destination::Name("*.example.com".into()), None),
    ];
    assert_eq!(egress, expected);
    assert_eq!(parse_egress("none"), Ok(Vec::new()));
}

#[test]
fn errors_name_the_entry() {
    for (text, expected) in [
        ("", "write none"),
        ("web,none", "must stand alone"),
        ("web:0", "'0' is not a port"),
        ("web:90-80", "'90-80' is not a port"),
        ("web:80/sctp", "'80/sctp' is not a port"),
        ("10.0.0.1", "skep.ingress.allow"),
        ("shop_*", "stack/NAME"),
        ("web:80,443", "write web:80,web:443"),
        ("db, web:80, 53/udp", "write web:80,web:53/udp"),
        ("all", "remove this label"),
        ("web,internet:443", "remove this label"),
    ] {
        let error = parse_ingress(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
    let many_ports: Vec<String> = (1..=17).map(|port| format!("internet:{port}")).collect();
    for (text, expected) in [
        ("internt", "'internt' is not internet"),
        ("*", "is not a DNS name"),
        ("[fd00::1]:80,8000-8100", "write [fd00::1]:80,[fd00::1]:8000-8100"),
        ("api.*.com", "is not a DNS name"),
        ("10.1.2.3/8", "write 10.0.0.0/8"),
        ("10.1.2", "'10.1.2' is not a network"),
        ("https://example.com", "'https' is not internet"),
        (&many_ports.join(","), "the limit is 16"),
    ] {
        let error = parse_egress(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn isolation_is_stored_in_labels() {
    let mut labels = Labels::new();
    let audited = NetworkIsolation {
        proxies: vec!["a".into(), "b".into()],
        audit: true,
    };
    for wanted in [Some(audited), Some(NetworkIsolation::default()), None] {
        set_isolation(&mut labels, wanted.as_ref());
        assert_eq!(isolation(&labels), wanted);
    }
    assert!(labels.is_empty());
}

#[test]
fn proxies_are_kept_while_isolation_is_off() {
    let mut spec = NetworkSpec::default();
    let isolated = NetworkIsolation {
        proxies: vec!["a".into()],
        audit: false,
    };
    set_isolation(&mut spec.labels, Some(&isolated));
    set_isolation(&mut spec.labels, None);
    assert_eq!(isolation(&spec.labels), None);
    assert_eq!(skep_model::policy::proxies(&spec.labels), ["a"]);
    assert_eq!(check_network(&spec), Ok(()));
}

#[test]
fn a_privileged_service_cannot_have_rules() {
    let mut spec = ServiceSpec::default();
    let labels = &mut spec.task.container.labels;
    labels.insert(PRIVILEGED_LABEL.into(), "true".into());
    assert_eq!(check_service(&ClusterState::default(), &spec), Ok(()));
    for label in [INGRESS_LABEL, EGRESS_LABEL] {
        spec.labels = [(label.to_string(), "none".to_string())].into();
        let rejection = check_service(&ClusterState::default(), &spec).unwrap_err();
        assert!(rejection.message.contains(PRIVILEGED_LABEL), "{rejection:?}");
    }
}

#[test]
fn each_direction_has_its_own_audit_mode() {
    for (value, expected) in [
        ("true", (true, true)),
        ("from", (true, false)),
        ("egress", (false, true)),
        ("false", (false, false)),
    ] {
        let spec = ServiceSpec {
            labels: [(AUDIT_LABEL.to_string(), value.to_string())].into(),
            ..ServiceSpec::default()
        };
        for entry in labels::entries(labels::Scope::Service, &spec.labels) {
            assert_eq!(entry.check_value(), Ok(()));
        }
        let workload = local_workload(&spec);
        assert_eq!(
            (workload.audits_ingress, workload.audits_egress),
            expected,
            "{value}"
        );
    }
}
