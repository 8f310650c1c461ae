//! Compares the migrated state with what Docker's API reported for the same swarm. No setting may be dropped
//! without a note to the user.

use prost::encoding::{bytes, uint64};
use serde_json::{Value, from_value, json};
use skep_model::*;

use super::*;
use crate::core::loss_notes::lines;
use crate::core::protobuf::Message;
use crate::core::swarmkit_store::Kind;
use crate::core::translate::TranslateError;
use crate::core::{firewall, plan_output};

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

#[test]
fn services_match_docker_api() {
    for recording in Recording::all() {
        let Translation { backup, notes, .. } = migrate_on(&recording.old(), "host1");
        let shown = recording.api("services");
        assert_eq!(
            backup.state.services.len(),
            list(&shown).len() - 1,
            "{recording:?}: {notes:?}"
        );
        assert_eq!(
            lines(&notes.left_behind),
            [
                "[services] service windows: Skep does not support the isolation of Windows containers; the entire service is left behind"
            ]
        );
        // No host was queried for the volume of this service, which has no tasks.
        let is_expected = |note: &String| note.starts_with("[data] service newer:");
        assert!(lines(&notes.uncertainties).iter().all(is_expected), "{notes:?}");
        for shown in list(&shown)
            .iter()
            .filter(|shown| shown["Spec"]["Name"] != "windows")
        {
            let mut service = Service::clone(&backup.state.services[text(&shown["ID"])]);
            let mut expected: ServiceSpec = from_value(shown["Spec"].clone()).unwrap();
            if expected.name == "everywhere" {
                expected.task.networks[0].target = predefined("host").unwrap().id;
            }
            let login = service.spec.task.container.registry_auth.take();
            assert_eq!(login.is_some(), expected.name == "shop_web", "{recording:?}");
            assert_eq!(service.spec, expected, "{recording:?}");
            let previous = service
                .previous_spec
                .map(|spec| serde_json::to_value(spec).unwrap());
            let expected: Option<ServiceSpec> = from_value(shown["PreviousSpec"].clone()).unwrap();
            assert_eq!(previous, expected.map(|spec| serde_json::to_value(spec).unwrap()));
            let ports: Option<Vec<PortConfig>> = from_value(shown["Endpoint"]["Ports"].clone()).unwrap();
            let mut ports = ports.unwrap_or_default();
            ports.sort();
            service.ports.sort();
            assert_eq!(service.ports, ports, "{recording:?}");
        }
    }
}

#[test]
fn a_name_server_that_is_no_address_does_not_cost_the_service() {
    let mut old = Recording::new("debian-12", "one").old();
    let service = old.services.iter_mut().find(|s| s.spec.name == "db").unwrap();
    service
        .spec
        .task
        .container
        .dns
        .get_or_insert_default()
        .nameservers = vec!["pihole".into(), "10.1.1.2".into()];
    service.previous_spec = Some(service.spec.clone());
    let Translation { backup, notes, .. } = migrate_on(&old, "host1");
    let service = backup.state.service_named("db").unwrap();
    for spec in [&service.spec, service.previous_spec.as_ref().unwrap()] {
        assert_eq!(
            spec.task.container.dns.as_ref().unwrap().nameservers,
            ["10.1.1.2"]
        );
    }
    let note = "service db: its name server \"pihole\" is removed, because it is not an IP address";
    assert!(notes.differences.contains(&note.to_string()), "{notes:?}");
}

#[test]
fn networks_keep_their_ids_subnets_and_options() {
    for recording in Recording::all() {
        let state = migrate_on(&recording.old(), "host1").backup.state;
        let shown = recording.api("networks");
        assert_eq!(state.networks.len(), list(&shown).len(), "{recording:?}");
        for shown in list(&shown) {
            let network = &state.networks[text(&shown["Id"])];
            let spec = &network.spec;
            let mut options = json!(network.spec.options);
            if let Some(vnis) = shown["Options"].get(VNI_OPTION) {
                options[VNI_OPTION] = vnis.clone();
            }
            let found = json!({
                "Name": spec.name, "Driver": spec.driver, "Labels": spec.labels, "Options": options, "EnableIPv6": spec.ipv6,
                "Internal": spec.internal, "Attachable": spec.attachable, "Ingress": spec.ingress,
            });
            for (key, value) in found.as_object().unwrap() {
                let is_empty = shown[key].is_null() && *value == json!({});
                assert!(is_empty || shown[key] == *value, "{key} of {shown}: {value}");
            }
            let subnets: Option<Vec<IpamConfig>> = from_value(shown["IPAM"]["Config"].clone()).unwrap();
            let mut subnets = subnets.unwrap_or_default();
            let mut found = network.ipam.clone();
            subnets.sort();
            found.sort();
            assert_eq!(found, subnets, "{recording:?}");
        }
    }
}

#[test]
fn secrets_and_configs_are_the_same_byte_by_byte() {
    for recording in Recording::all() {
        let state = migrate_on(&recording.old(), "host1").backup.state;
        for (page, stored) in [("secrets", &state.secrets), ("configs", &state.configs)] {
            let shown = recording.api(page);
            assert_eq!(stored.len(), list(&shown).len(), "{recording:?}");
            for shown in list(&shown) {
                let mut expected: SecretOrConfigSpec = from_value(shown["Spec"].clone()).unwrap();
                match expected.name.as_str() {
                    "bytes" => expected.data = (0..=255).collect(),
                    "later" => expected.data = "after the snapshot".into(),
                    _ => {}
                }
                assert!(
                    stored[text(&shown["ID"])].spec == expected,
                    "{recording:?}: {expected:?}"
                );
            }
        }
    }
}

#[test]
fn the_swarm_and_its_nodes_keep_their_ids_and_settings() {
    for recording in Recording::all() {
        let state = migrate_on(&recording.old(), "host1").backup.state;
        let cluster = state.cluster.as_ref().unwrap();
        let shown = recording.api("swarm");
        assert_eq!(cluster.id, text(&shown["ID"]));
        assert_eq!(cluster.spec, from_value(shown["Spec"].clone()).unwrap());
        assert_eq!(
            json!([
                cluster.default_address_pools,
                cluster.subnet_size,
                cluster.data_path_port
            ]),
            json!([
                shown["DefaultAddrPool"],
                shown["SubnetSize"],
                shown["DataPathPort"]
            ])
        );
        assert_eq!(
            cluster.unlock_key,
            recording.unlock_key().unwrap_or_default().trim()
        );
        let shown = recording.api("nodes");
        assert_eq!(state.nodes.len(), list(&shown).len());
        for shown in list(&shown) {
            let node = &state.nodes[text(&shown["ID"])];
            let spec = NodeSpec {
                role: node.imported_role.unwrap().convert(),
                ..node.spec.clone()
            };
            assert_eq!(spec, from_value(shown["Spec"].clone()).unwrap());
            let name = text(&shown["Description"]["Hostname"]);
            assert_eq!(node.address, name.replace("host", "192.168.90."));
            assert_eq!(node.state() == NodeState::Down, name != "host1");
        }
    }
}

/// Adds `extra` to the message at `path` inside of `message`.
fn with_extra(message: &[u8], path: &[u32], extra: &[u8]) -> Vec<u8> {
    let Some((tag, rest)) = path.split_first() else {
        return [message, extra].concat();
    };
    let inner = Message::parse(message).unwrap().bytes((*tag).into());
    let mut changed = message.to_vec();
    // Of two fields with one number, the last counts.
    bytes::encode(*tag, &with_extra(inner, rest, extra), &mut changed);
    changed
}

/// The translation after the object with this title got a number in a field of the message at `path`.
fn with_field(kind: Kind, title: &str, path: &[u32], tag: u32, number: u64) -> Translation {
    let recording = Recording::new("debian-12", "one");
    let mut store = recording.open(&recording.files()).unwrap();
    let mut extra = Vec::new();
    uint64::encode(tag, &number, &mut extra);
    for object in store.objects.values_mut() {
        if crate::core::swarmkit_store::title(kind, object) == title {
            **object = with_extra(object, path, &extra);
        }
    }
    let mut translated = migrate_on(&OldSwarm::read(&store), "host1");
    translated
        .notes
        .left_behind
        .retain(|note| !note.text.starts_with("service windows"));
    translated
}

#[test]
fn a_setting_of_a_newer_engine_is_named() {
    let newer = with_field(Kind::Service, "service db", &[3, 2, 1], 99, 1);
    assert_eq!(
        lines(&newer.notes.left_behind),
        [
            "[settings] service db: this version of Skep does not know one of its settings (Spec, TaskTemplate, ContainerSpec, field 99); \
          only this setting is left behind"
        ]
    );
    assert!(newer.backup.state.service_named("db").is_some());
    let unset = with_field(Kind::Service, "service db", &[3, 2, 1], 99, 0);
    assert_eq!(unset.notes.check(&[]), Ok(()));
    let other_condition = with_field(Kind::Service, "service db", &[3, 2, 4], 1, 7);
    assert!(
        other_condition.notes.left_behind[0]
            .text
            .ends_with("RestartPolicy, field 1); the entire service is left behind")
    );
    assert!(other_condition.backup.state.service_named("db").is_none());
}

#[test]
fn a_service_is_left_behind_with_its_secret() {
    assert_eq!(
        lines(
            &with_field(Kind::Secret, "secret bytes", &[3], 4, 1)
                .notes
                .left_behind
        ),
        [
            "[objects] secret bytes: Skep does not support secret drivers; the entire secret is left behind",
            "[services] service shop_web: it needs secret bytes, which is left behind"
        ]
    );
}

fn firewalls() -> Vec<firewall::HostRules> {
    let saved = "-A DOCKER-USER -s 10.0.0.0/8 -j RETURN\n-A DOCKER-USER -s 192.0.2.7/32 -p tcp -j RETURN\n\
                 -A DOCKER-USER -i eth0 -j DROP\n";
    vec![firewall::HostRules {
        host: "host1".to_string(),
        filters: vec![saved.to_string()],
        ..Default::default()
    }]
}

#[test]
fn a_port_that_ufw_denies_needs_consent() {
    let old = Recording::new("debian-12", "one").old();
    let web = old
        .services
        .iter()
        .find(|service| service.spec.name == "shop_web");
    let port = web.unwrap().ports[0].published_port;
    let deny = format!("-A ufw-user-input -p tcp -m tcp --dport {port} -j DROP\n");
    for (saved, is_lost) in [
        (deny.clone(), true),
        (deny.replace("tcp", "esp"), false),
        (deny.replace(&port.to_string(), "23"), false),
        (deny.replace("DROP", "ACCEPT") + &deny, false),
        (
            deny.replace("input", "forward").replace("DROP", "ACCEPT") + &deny,
            false,
        ),
        (":INPUT DROP [0:0]\n:ufw-user-input - [0:0]".to_string(), false),
    ] {
        let mut start = start(&old, "host1");
        start.firewalls = firewalls();
        start.firewalls[0].filters = vec![saved.clone()];
        let losses = translate(&old, &start).unwrap().notes.left_behind;
        let expected = format!("[ports] service shop_web: on host1, port {port}/tcp will refuse");
        let found = losses.iter().any(|note| note.to_string().starts_with(&expected));
        assert_eq!(found, is_lost, "{saved}: {losses:?}");
    }
}

#[test]
fn docker_user_rules_require_allow_options() {
    let old = Recording::new("debian-12", "one").old();
    let with = |options: &[&str]| {
        let start = TranslateOptions {
            allowed: options.iter().map(|text| text.parse().unwrap()).collect(),
            firewalls: firewalls(),
            ..start(&old, "host1")
        };
        translate(&old, &start)
    };
    for (options, expected, is_resolved) in [
        (&[][..], [None, None], false),
        (&["shop_web=all"], [None, Some("all")], true),
        (&["10.2.0.0/16"], [Some("10.2.0.0/16"), None], true),
        (
            &["10.2.0.0/16", "shop_web=all"],
            [Some("10.2.0.0/16"), Some("all")],
            true,
        ),
    ] {
        let Translation { backup, firewall, .. } = with(options).unwrap();
        let of_swarm = &backup.state.cluster.as_ref().unwrap().spec.labels;
        let of_web = &backup.state.service_named("shop_web").unwrap().spec.labels;
        assert_eq!(
            [of_swarm, of_web].map(|labels| labels.get("skep.ingress.allow").map(String::as_str)),
            expected
        );
        assert_eq!(firewall.unresolved.is_empty(), is_resolved);
    }
    assert!(migrate_on(&old, "host1").firewall.unresolved.is_empty());
    assert_eq!(
        with(&["shop=all"]).err(),
        Some(TranslateError::NoService {
            option: "--allow",
            name: "shop".to_string()
        })
    );
    assert!(
        "web=everybody"
            .parse::<skep_migrate_common::allow_rule::AllowRule>()
            .is_err()
    );
}

#[test]
fn plan_lists_migrated_objects() {
    let mut old = Recording::new("debian-12", "three").old();
    (old.cluster.id, old.last_changed_at) = ("ID".into(), 0);
    let start = TranslateOptions {
        firewalls: firewalls(),
        ..start(&old, "host1")
    };
    insta::assert_snapshot!(plan_output::render(&old, &translate(&old, &start).unwrap()));
}

#[test]
fn a_service_with_an_unknown_label_is_migrated_with_a_warning() {
    for recording in Recording::all() {
        let mut old = recording.old();
        let service = old
            .services
            .iter_mut()
            .find(|service| service.spec.name == "shop_web")
            .unwrap();
        service
            .spec
            .labels
            .insert("skep.ingres.allow".into(), "all".into());
        let Translation { backup, notes, .. } = migrate_on(&old, "host1");
        assert!(backup.state.service_named("shop_web").is_some());
        assert!(
            notes
                .differences
                .iter()
                .any(|note| note.starts_with("service shop_web: unknown label"))
        );
    }
}

#[test]
fn subnet_conflict_keeps_network_in_use() {
    let mut old = Recording::new("debian-12", "one").old();
    let mut unused = old
        .networks
        .iter()
        .find(|network| network.spec.name == "shared")
        .unwrap()
        .clone();
    (unused.id, unused.spec.name) = ("0".into(), "unused".to_string());
    old.networks.insert(0, unused);
    let state = migrate_on(&old, "host1").backup.state;
    assert!(state.network_named("shared").is_some() && state.network_named("unused").is_none());
    assert!(state.service_named("shop_web").is_some());
}

#[test]
fn a_migrated_swarm_is_recognized() {
    use crate::core::translate::has_migrated_objects;

    let old = Recording::new("debian-12", "one").old();
    let mut state = migrate_on(&old, "host1").backup.state;
    state.nodes.clear();
    assert!(has_migrated_objects(&state));
    state.services.retain(|_, service| service.import.is_none());
    assert!(!has_migrated_objects(&state));
}
